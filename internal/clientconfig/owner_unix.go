//go:build unix

package clientconfig

import (
	"os"
	"syscall"
)

// owns reports whether the file belongs to this process's user. If root replaced another user's config, that user could not read it.
func owns(path string) bool {
	var info syscall.Stat_t
	return syscall.Stat(path, &info) == nil && int(info.Uid) == os.Geteuid()
}
