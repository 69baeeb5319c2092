package atomicfile

import "golang.org/x/sys/unix"

func swap(from, to string) error {
	return unix.RenamexNp(from, to, unix.RENAME_SWAP)
}

func renameExclusive(from, to string) error {
	return unix.RenamexNp(from, to, unix.RENAME_EXCL)
}
