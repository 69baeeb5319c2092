// Package netdump repeats netlink listings that a concurrent change has interrupted.
package netdump

import (
	"errors"
	"time"

	"github.com/vishvananda/netlink"
)

// Complete calls the function list, and repeats the call while it fails with
// netlink.ErrDumpInterrupted. That error means that a concurrent change has made the listing
// inconsistent. Complete gives up after about 0.1 s. It returns the result of the last call.
func Complete[T any](list func() (T, error)) (T, error) {
	for pause := time.Millisecond; ; pause *= 2 {
		result, err := list()
		if !errors.Is(err, netlink.ErrDumpInterrupted) || pause > 100*time.Millisecond {
			return result, err
		}
		time.Sleep(pause)
	}
}
