// Package exitnote lets the kernel write a small number to a file when the process dies, even by
// SIGKILL. Changing the number costs no system call and no write to the disk. A loss of power
// leaves no number.
//
// It uses a robust futex (see set_robust_list(2)). A thread tells the kernel the address of a lock
// that has the thread's ID. When the thread dies, the kernel marks that lock as abandoned. The file
// is mapped into memory, and has one such lock for each number. So the position of the mark is the
// number.
package exitnote

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"runtime"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// Max is the largest number. Its lock is the last one in a file of 4 KiB.
	Max = 1023

	lockBytes = 4
	fileBytes = (Max + 1) * lockBytes
	// ownerDied is FUTEX_OWNER_DIED, the value of an abandoned lock.
	ownerDied = 0x40000000
)

// robustList is the kernel's struct robust_list_head.
type robustList struct {
	// first points to the list itself, because the list is empty.
	first uintptr
	_     uintptr // futex_offset
	// pending is the address of the lock that the kernel marks.
	pending atomic.Uintptr
}

// Note is a number that the kernel writes when the process dies. It occupies one thread.
type Note struct {
	path  string
	locks []byte
	list  robustList
	// closing ends the thread's work. done is closed when the kernel no longer uses the list.
	closing, done chan struct{}
}

// Create replaces the file at path, and returns a Note with the number 0. It fails if the file
// can't be written or mapped, or if the kernel has no robust futexes. It then leaves no file.
func Create(path string) (*Note, error) {
	n := &Note{path: path, closing: make(chan struct{}), done: make(chan struct{})}
	started := make(chan error)
	go func() {
		defer close(n.done)
		// The thread is never unlocked, so it ends with this goroutine. Its own list, which a C
		// library may have set, is lost.
		runtime.LockOSThread()
		err := n.register()
		started <- err
		if err == nil {
			<-n.closing
			_ = setRobustList(nil) // the same call has succeeded before
		}
	}()
	if err := <-started; err != nil {
		_ = n.Close() // the file may not exist
		return nil, err
	}
	return n, nil
}

// register fills the file with locks that belong to the calling thread, and passes the list to the
// kernel.
func (n *Note) register() error {
	file, err := os.OpenFile(n.path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	lock := binary.NativeEndian.AppendUint32(nil, uint32(unix.Gettid()))
	if _, err := file.Write(bytes.Repeat(lock, Max+1)); err != nil {
		return err
	}
	// Only the kernel accesses this memory, so an error of the disk can't raise SIGBUS.
	if n.locks, err = unix.Mmap(int(file.Fd()), 0, fileBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return os.NewSyscallError("mmap "+n.path, err)
	}
	n.list.first = uintptr(unsafe.Pointer(&n.list))
	n.Set(0)
	return setRobustList(&n.list)
}

func setRobustList(list *robustList) error {
	if _, _, errno := unix.Syscall(unix.SYS_SET_ROBUST_LIST, uintptr(unsafe.Pointer(list)), unsafe.Sizeof(*list), 0); errno != 0 {
		return os.NewSyscallError("set_robust_list", errno)
	}
	return nil
}

// Set changes the number. It limits the number to the range from 0 to Max.
func (n *Note) Set(number int) {
	number = min(max(0, number), Max)
	n.list.pending.Store(uintptr(unsafe.Pointer(&n.locks[number*lockBytes])))
}

// Close deletes the file, and releases the thread. The Note must not be used afterwards.
func (n *Note) Close() error {
	close(n.closing)
	<-n.done
	err := os.Remove(n.path)
	if n.locks != nil {
		err = errors.Join(err, unix.Munmap(n.locks))
	}
	return err
}

// ErrBlank means that the file has no number. Its process still runs, or the machine has stopped
// before the number reached the disk.
var ErrBlank = errors.New("the exit note is blank")

// Read returns the number that a dead process has left at path. It fails with fs.ErrNotExist if the
// process has closed its Note, and with ErrBlank if the file has no number.
func Read(path string) (int, error) {
	file, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	locks, err := io.ReadAll(io.LimitReader(file, fileBytes))
	if err != nil {
		return 0, err
	}
	for number := range len(locks) / lockBytes {
		if binary.NativeEndian.Uint32(locks[number*lockBytes:]) == ownerDied {
			return number, nil
		}
	}
	return 0, ErrBlank
}
