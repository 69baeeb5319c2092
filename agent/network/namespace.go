package network

import (
	"fmt"
	"runtime"

	"github.com/vishvananda/netns"
)

// InNamespace runs f on a thread that has temporarily entered the network namespace ns. Sockets
// that f creates stay in that namespace. Goroutines that f starts run outside it.
func InNamespace(ns netns.NsHandle, f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		was, err := netns.Get()
		if err == nil {
			defer was.Close()
			err = netns.Set(ns)
		}
		if err != nil {
			runtime.UnlockOSThread()
			done <- fmt.Errorf("enter network namespace: %w", err)
			return
		}
		err = f()
		if back := netns.Set(was); back == nil {
			// Unlock the thread only if it is back in its original namespace. Otherwise it stays
			// locked, and Go terminates it when the goroutine exits.
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}
