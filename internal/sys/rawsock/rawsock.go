// Package rawsock has the system calls that probes and traces share. Both use sockets without
// package net.
package rawsock

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// OpenEpoll returns a new epoll instance as a file that Go's network poller watches, and its
// descriptor.
func OpenEpoll() (*os.File, int, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, 0, os.NewSyscallError("epoll_create1", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		_ = unix.Close(fd)
		return nil, 0, os.NewSyscallError("fcntl", err)
	}
	return os.NewFile(uintptr(fd), "epoll"), fd, nil
}

// Disconnect ends the connection of a non-blocking socket, and makes the socket reusable. A TCP
// peer receives a reset, unless both sides have sent FIN.
func Disconnect(fd int) error {
	nowhere := unix.RawSockaddr{Family: unix.AF_UNSPEC}
	_, _, errno := unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&nowhere)), unsafe.Sizeof(nowhere))
	if errno != 0 {
		return errno
	}
	return nil
}
