package unpack

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

const (
	// childName is argv[0] of the child process that unpacks layers. The child gets no other
	// arguments.
	childName = "muster-image-unpack"
	// maxAccountsBytes limits the size of an image's /etc/passwd and /etc/group. The agent reads
	// them each time it starts a container.
	maxAccountsBytes = 1 << 20
	// maxPaddingBytes limits the data after the end of an archive. tar pads to 10 KiB by default.
	maxPaddingBytes = 64 << 20
)

// init checks whether this process was started to unpack layers. If so, it does that work and
// exits, and main never runs. Go initializes this package early because the package has few
// imports. The process thus avoids the slow initialization of other packages.
func init() {
	if len(os.Args) != 1 || os.Args[0] != childName {
		return
	}
	// Do the work on a new goroutine. The goroutine that runs init is locked to the main thread,
	// which makes switching between it and other goroutines slow.
	go func() {
		resp, err := serve()
		if err != nil {
			resp = response{Error: err.Error(), DiskFull: errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT)}
		}
		if json.NewEncoder(os.Stdout).Encode(resp) != nil {
			unix.Exit(1)
		}
		// Do not call os.Exit. In a build with -cover or -race it runs exit hooks, and these must
		// not run inside the chroot.
		unix.Exit(0)
	}()
	select {}
}

func serve() (resp response, err error) {
	var req request
	if err := json.NewDecoder(os.Stdin).Decode(&req); err != nil {
		return resp, err
	}
	unix.Umask(0)
	if req.Layer != nil {
		if err := createDirs(req.Layer, req.Lower); err != nil {
			return resp, err
		}
	}
	if err := enterImage(req); err != nil {
		return resp, err
	}
	if req.FindOwner {
		err = filepath.WalkDir("/", resp.checkOwner)
	} else if req.Layer != nil {
		resp.SizeBytes, err = applyLayer(req.Layer, req.Rootless)
	} else if resp.Passwd, err = readAccounts("/etc/passwd"); err == nil {
		resp.Group, err = readAccounts("/etc/group")
	}
	return resp, err
}

// checkOwner is an fs.WalkDirFunc. A pod's user namespace has only the IDs 0 to 65535. If the
// file's user or group ID is higher, checkOwner sets HighOwner and ends the walk.
func (r *response) checkOwner(name string, _ os.DirEntry, _ error) error {
	var st unix.Stat_t
	if unix.Lstat(name, &st) != nil || max(st.Uid, st.Gid) <= math.MaxUint16 {
		return nil
	}
	r.HighOwner = fmt.Sprintf("%.200q belongs to %d:%d", name, st.Uid, st.Gid)
	return filepath.SkipAll
}

// createDirs creates a layer's directories. It copies the owner and mode of the layer's root
// directory from the layer below. overlayfs shows the attributes of the top layer, so without this
// copy each new layer would reset the owner and mode of "/" in the image.
func createDirs(layer *Layer, lower []string) error {
	root := unix.Stat_t{Mode: 0o755}
	if len(lower) > 0 {
		if err := unix.Stat(lower[0], &root); err != nil {
			return fmt.Errorf("read the layer below: %w", err)
		}
	}
	return errors.Join(os.Mkdir(layer.Work, 0o700), os.Mkdir(layer.Name, 0o700),
		os.Chown(layer.Name, int(root.Uid), int(root.Gid)), unix.Chmod(layer.Name, root.Mode&0o7777))
}

// enterImage mounts the layers as one file system, and makes that mount the root directory of this
// process.
func enterImage(req request) error {
	// Turn off overlayfs features that some kernels enable by default. A layer that was written
	// with these features could later be used only with matching mount options.
	options := "index=off,metacopy=off,redirect_dir=nofollow,lowerdir=" + strings.Join(req.Lower, ":")
	if req.Rootless {
		options += ",userxattr"
	}
	layers := req.Lower
	if l := req.Layer; l != nil {
		// The option "volatile" saves time. Without it, each unmount flushes the whole underlying
		// file system.
		options += ",volatile,upperdir=" + l.Name + ",workdir=" + l.Work
		layers = append([]string{l.Name}, layers...)
	}
	if len(layers) > 1 {
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return fmt.Errorf("make mounts private: %w", err)
		}
		if err := unix.Mount("overlay", layers[0], "overlay", unix.MS_NODEV|unix.MS_NOSUID|unix.MS_NOEXEC, options); err != nil {
			return fmt.Errorf("mount overlayfs (needs Linux 5.11 and a data directory on a local file system): %w", err)
		}
	}
	if err := unix.Chroot(layers[0]); err != nil {
		return fmt.Errorf("chroot: %w", err)
	}
	return os.Chdir("/")
}

func applyLayer(layer *Layer, rootless bool) (sizeBytes int64, err error) {
	layer.Blob.File = os.NewFile(3, "layer")
	plain, err := Decompress(layer.Blob.Reader())
	if err != nil {
		return 0, err
	}
	defer plain.Close()
	hash := sha256.New()
	archive := io.TeeReader(plain, hash)
	if sizeBytes, err = extract(archive, rootless); err != nil {
		return 0, err
	}
	if _, err := io.Copy(io.Discard, io.LimitReader(archive, maxPaddingBytes)); err != nil {
		return 0, err
	}
	if got := fmt.Sprintf("sha256:%x", hash.Sum(nil)); got != layer.DiffID {
		return 0, fmt.Errorf("digest mismatch: the content is %s, but the image's configuration lists %s", got, layer.DiffID)
	}
	return sizeBytes, nil
}

func readAccounts(path string) ([]byte, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR), err == nil && !info.Mode().IsRegular():
		return nil, nil
	case err != nil:
		return nil, err
	case info.Size() > maxAccountsBytes:
		return nil, fmt.Errorf("the image's %s is larger than %d MiB", path, maxAccountsBytes>>20)
	}
	return os.ReadFile(path)
}
