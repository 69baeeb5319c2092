package probe

import (
	"encoding/binary"
	"net/netip"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file has the system calls that quick attempts are made of. None of them waits, so the scheduler is not told of them: it would
// prepare to go on without this thread, and wakes another one for that each time that the agent has slept.

// connect begins a connection.
func connect(fd int, to netip.AddrPort) error {
	var port [2]byte
	binary.BigEndian.PutUint16(port[:], to.Port())
	if ip := to.Addr(); ip.Is4() {
		at := unix.RawSockaddrInet4{Family: unix.AF_INET, Port: binary.NativeEndian.Uint16(port[:]), Addr: ip.As4()}
		return errnoErr(unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&at)), unsafe.Sizeof(at)))
	}
	at := unix.RawSockaddrInet6{Family: unix.AF_INET6, Port: binary.NativeEndian.Uint16(port[:]), Addr: to.Addr().As16()}
	return errnoErr(unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&at)), unsafe.Sizeof(at)))
}

// disconnect closes a connection in order, and leaves the socket as if it had just been opened. The peer must have closed its side:
// otherwise it gets a reset.
func disconnect(fd int) error {
	if err := errnoErr(unix.RawSyscall(unix.SYS_SHUTDOWN, uintptr(fd), unix.SHUT_WR, 0)); err != nil {
		return err
	}
	at := unix.RawSockaddrInet4{Family: unix.AF_UNSPEC}
	return errnoErr(unix.RawSyscall(unix.SYS_CONNECT, uintptr(fd), uintptr(unsafe.Pointer(&at)), unsafe.Sizeof(at)))
}

func read(fd int, b []byte) (int, error) {
	n, _, err := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	return int(n), errnoErr(0, 0, err)
}

func write(fd int, b []byte) (int, error) {
	n, _, err := unix.RawSyscall(unix.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b)))
	return int(n), errnoErr(0, 0, err)
}

func closeSocket(fd int) { _, _, _ = unix.RawSyscall(unix.SYS_CLOSE, uintptr(fd), 0, 0) }

// pollConnect is what there is to say of a connection that was begun; 0 while there is nothing.
func pollConnect(fd int) int16 {
	var now unix.Timespec
	at := unix.PollFd{Fd: int32(fd), Events: unix.POLLOUT}
	if n, _, err := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&at)), 1, uintptr(unsafe.Pointer(&now)), 0, 0, 0); err != 0 || n == 0 {
		return 0
	}
	return at.Revents
}

// ready takes the events that an epoll instance has by now.
func ready(epoll int, events []unix.EpollEvent) int {
	n, _, err := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(epoll), uintptr(unsafe.Pointer(unsafe.SliceData(events))), uintptr(len(events)), 0, 0, 0)
	if err != 0 {
		return 0
	}
	return int(n)
}

// errnoErr is a system call's error.
func errnoErr(_, _ uintptr, err syscall.Errno) error {
	if err != 0 {
		return err
	}
	return nil
}
