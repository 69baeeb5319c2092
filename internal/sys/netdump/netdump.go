// Package netdump repeats netlink listings that a concurrent change has interrupted.
package netdump

import (
	"errors"
	"time"

	"github.com/vishvananda/netlink"
)

// Complete calls list until its result is consistent, for at most about 0.1 s. It returns the last result.
func Complete[T any](list func() (T, error)) (T, error) {
	for pause := time.Millisecond; ; pause *= 2 {
		result, err := list()
		if !errors.Is(err, netlink.ErrDumpInterrupted) || pause > 100*time.Millisecond {
			return result, err
		}
		time.Sleep(pause)
	}
}
