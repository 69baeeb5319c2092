//go:build unix

package clientconfig

import (
	"os"
	"syscall"
)

// owns reports whether the file belongs to this process's user. Config.Save replaces the file with
// a new one that only its owner can read.
// So if the root user saved another user's config, that user would lose access to it.
func owns(path string) bool {
	var info syscall.Stat_t
	return syscall.Stat(path, &info) == nil && int(info.Uid) == os.Geteuid()
}
