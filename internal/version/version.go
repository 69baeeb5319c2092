// Package version provides the version of this build.
package version

import "errors"

// build is the suffix of the version. "make build" sets it through the linker to "+COMMIT", or to "+COMMIT.dirty" if there are
// uncommitted changes. It is empty in other builds.
var build string

// release is the version without the suffix. "make release VERSION=…" replaces it through the linker.
var release = "0.1.0"

// Version is a semantic version without a leading v, such as "0.1.0+1a2b3c4d". An agent and its coordinator may differ by one minor
// version.
var Version = release + build

// ErrTooOld means that a data directory, a store or a snapshot has format 1. No release has used that format, and none reads it.
var ErrTooOld = errors.New(`written by an earlier, incompatible build of muster, and is left unchanged: ` +
	`use that build to export your objects with "muster get KIND -A -o yaml", and apply them to a new cluster`)
