// Package embedded embeds the small supervisor binary in the muster binary. This requires the build tag supervisor_embedded and a
// prebuilt file "supervisor" in this directory; "make build" provides both. Without the tag, muster runs its own executable as
// the supervisor.
package embedded
