// Package unpack extracts layer archives into directories for overlayfs.
//
// A child process mounts the lower layers with the new directory on top. It then changes its root
// to that mount and extracts the archive. As a result, the kernel itself creates the whiteouts (the
// markers for deleted files), symlinks resolve as they do in the image, and no path can lead
// outside the image. The child runs the same executable as its parent, and does its work from this
// package's init function.
package unpack

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

// Blob is a section of an open file. Reading it does not move the file's offset, so several readers
// can share the file.
type Blob struct {
	File         *os.File `json:"-"`
	Offset, Size int64
}

// Reader returns a new reader of the blob.
func (b Blob) Reader() *io.SectionReader { return io.NewSectionReader(b.File, b.Offset, b.Size) }

// Layer describes a layer to unpack.
type Layer struct {
	// Name is the directory for the unpacked layer. Apply creates it, and the caller is responsible
	// for deleting it.
	Name string
	// Work is the work directory for overlayfs. Apply creates it, and the caller is responsible for
	// deleting it.
	Work string
	// Blob is a tar archive, plain or compressed.
	Blob Blob
	// DiffID is the digest that the uncompressed archive must have.
	DiffID string
}

// request is the input of the child process. If Layer is nil, the child reads the image's
// /etc/passwd and /etc/group instead of unpacking a layer.
type request struct {
	Lower    []string
	Layer    *Layer
	Rootless bool
	// FindOwner is true if the child must only search for a file whose user or group ID is
	// above 65535. The result is in response.HighOwner.
	FindOwner bool
}

// response is the output of the child process.
type response struct {
	SizeBytes     int64
	Passwd, Group []byte
	HighOwner     string
	Error         string
	DiskFull      bool
}

// Apply unpacks a layer on top of the lower layers, and returns an estimate of its disk space.
// Layer names are relative to dir, and the lower layers are listed from top to bottom. Apply does
// not flush the files to disk. A full disk is reported as syscall.ENOSPC.
func Apply(ctx context.Context, dir string, lower []string, layer Layer) (sizeBytes int64, err error) {
	resp, err := runChild(ctx, dir, request{Lower: lower, Layer: &layer}, layer.Blob.File)
	return resp.SizeBytes, err
}

// ReadAccounts returns /etc/passwd and /etc/group of the image with these layers. It returns "" for
// a missing file, and fails if a file exceeds 1 MiB.
func ReadAccounts(ctx context.Context, dir string, layers []string) (passwd, group string, err error) {
	resp, err := runChild(ctx, dir, request{Lower: layers})
	return string(resp.Passwd), string(resp.Group), err
}

// FindHighOwner describes the image's first file whose user or group is above 65535. It returns ""
// if there is none.
func FindHighOwner(ctx context.Context, dir string, layers []string) (string, error) {
	resp, err := runChild(ctx, dir, request{Lower: layers, FindOwner: true})
	return resp.HighOwner, err
}

func runChild(ctx context.Context, dir string, req request, files ...*os.File) (resp response, err error) {
	req.Rootless = os.Geteuid() != 0
	input, err := json.Marshal(req)
	if err != nil {
		return resp, err
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "/proc/self/exe")
	cmd.Args = []string{childName}
	cmd.Env = []string{"GOMAXPROCS=1"}
	cmd.Dir = dir
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stderr = &stderr
	cmd.ExtraFiles = files
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if req.Rootless {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: os.Geteuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getegid(), Size: 1}}
	}
	// The kernel sends Pdeathsig (SIGKILL) to the child when the thread that started the child
	// exits. Lock this goroutine to its thread, so that no other goroutine can make the thread exit
	// while the child runs.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	output, err := cmd.Output()
	if ctx.Err() != nil {
		return resp, ctx.Err()
	}
	if err != nil {
		// Do not wrap the error. clone(2) returns ENOSPC if there are too many namespaces, which
		// callers would mistake for a full disk.
		return resp, fmt.Errorf("run %s in new namespaces: %s %.200s", childName, err.Error(), stderr.Bytes())
	}
	if err := json.Unmarshal(output, &resp); err != nil {
		return resp, fmt.Errorf("read the result of %s: %w", childName, err)
	}
	switch {
	case resp.DiskFull:
		return resp, syscall.ENOSPC
	case resp.Error != "":
		return resp, fmt.Errorf("%.1000s", resp.Error)
	}
	return resp, nil
}
