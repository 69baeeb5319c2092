// Package embedded embeds the small binaries of the supervisor and the DNS server in the muster
// binary. This requires the build tag supervisor_embedded and the prebuilt files "supervisor" and
// "dns" in this directory; "make build" provides them. Without the tag, muster runs its own
// executable instead.
package embedded
