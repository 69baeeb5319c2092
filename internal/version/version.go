// Package version provides the version of this build.
package version

import (
	"errors"
	"fmt"
)

// build is the suffix of the version. "make build" sets it through the linker to "+COMMIT", or to
// "+COMMIT.dirty" if there are uncommitted changes. It is empty in other builds.
var build string

// release is the version without the suffix. "make release VERSION=…" replaces it through the
// linker.
var release = "0.1.0"

// Version is a semantic version without a leading v, such as "0.1.0+1a2b3c4d". An agent and its
// coordinator may differ by one minor version.
var Version = release + build

// ErrFormat means that this version can't read the format of a data directory, a store or a
// snapshot.
var ErrFormat = errors.New("written by another version of muster")

// CheckFormat compares the format number of stored data (the parameter found) with the number that
// this version can read (the parameter known). If they differ, it returns an error that wraps
// ErrFormat. The parameter subject names the data, such as "the store".
func CheckFormat(subject string, found, known int) error {
	if found != known {
		return fmt.Errorf("%s was %w (format %d, this one knows %d)", subject, ErrFormat, found, known)
	}
	return nil
}
