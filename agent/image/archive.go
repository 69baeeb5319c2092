package image

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"

	"github.com/musterhq/muster/agent/image/unpack"
)

const (
	// maxArchiveFiles limits the number of files in an image archive, because all their names are
	// kept in memory.
	maxArchiveFiles = 50_000
	// maxArchiveName limits the combined length of a file's name and link target. Files above the
	// limit are skipped.
	maxArchiveName = 512
	// maxArchiveLinks limits how many links in a row are followed to open a file in an archive.
	// "docker save" stores a duplicate layer as a link, and such a link points directly to the
	// file.
	maxArchiveLinks = 8
)

var errNotArchive = errors.New(`not an image archive: want the output of "docker save" or an OCI layout, as tar, tar.gz or tar.zst`)

// archive gives random access to the files of a tar file or a directory. It is not safe for
// concurrent use.
type archive struct {
	files map[string]unpack.Blob
	links map[string]string
	// dir is set if the archive is a directory instead of a tar file. The files in the directory
	// are opened on demand.
	dir *os.Root
}

// scanTar reads the table of contents of an uncompressed tar file.
func scanTar(f *os.File) (*archive, error) {
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, err
	}
	a := &archive{files: map[string]unpack.Blob{}, links: map[string]string{}}
	r := tar.NewReader(f)
	for n := range maxArchiveFiles {
		h, err := r.Next()
		switch {
		case err != nil && n == 0:
			return nil, errNotArchive
		case err == io.EOF:
			return a, nil
		case err != nil:
			return nil, fmt.Errorf("the archive is incomplete or damaged: %w", err)
		case len(h.Name)+len(h.Linkname) > maxArchiveName:
			continue
		}
		switch name := path.Join("/", h.Name); h.Typeflag {
		case tar.TypeReg:
			offset, err := f.Seek(0, io.SeekCurrent)
			if err != nil {
				return nil, err
			}
			a.files[name] = unpack.Blob{File: f, Offset: offset, Size: h.Size}
		case tar.TypeSymlink:
			a.links[name] = path.Join(path.Dir(name), h.Linkname)
		case tar.TypeLink:
			a.links[name] = path.Join("/", h.Linkname)
		}
	}
	return nil, fmt.Errorf("the archive has too many files; the limit is %d", maxArchiveFiles)
}

// openDir opens an extracted archive.
func openDir(dir string) (a *archive, closeAll func(), err error) {
	a = &archive{files: map[string]unpack.Blob{}}
	a.dir, err = os.OpenRoot(dir)
	return a, func() {
		for _, blob := range a.files {
			blob.File.Close()
		}
		a.dir.Close()
	}, err
}

// open returns the named file of the archive. It fails with fs.ErrNotExist if the file is missing.
func (a *archive) open(name string) (unpack.Blob, error) {
	name = path.Join("/", name)
	for n := 0; n < maxArchiveLinks && a.links[name] != ""; n++ {
		name = a.links[name]
	}
	if blob, ok := a.files[name]; ok {
		return blob, nil
	}
	if a.dir == nil {
		return unpack.Blob{}, fmt.Errorf("%.200q in the archive: %w", name[1:], fs.ErrNotExist)
	}
	// The file may be a named pipe. O_NONBLOCK prevents the open from blocking in that case.
	f, err := a.dir.OpenFile(name[1:], os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return unpack.Blob{}, err
	}
	size, err := f.Seek(0, io.SeekEnd)
	a.files[name] = unpack.Blob{File: f, Size: size}
	return a.files[name], err
}

func (a *archive) read(name string) ([]byte, error) {
	blob, err := a.open(name)
	if err != nil {
		return nil, err
	}
	return readDocument(blob.Reader())
}

// decodeOptional decodes a JSON file, if it exists.
func (a *archive) decodeOptional(name string, v any) error {
	data, err := a.read(name)
	if err == nil {
		err = json.Unmarshal(data, v)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %.200s", name, err.Error())
	}
	return nil
}

func blobPath(digest string) string { return "blobs/" + strings.Replace(digest, ":", "/", 1) }

// Blob implements the source interface.
func (a *archive) Blob(_ context.Context, digest string) (io.ReadCloser, error) {
	blob, err := a.open(blobPath(digest))
	return io.NopCloser(blob.Reader()), err
}

// Manifest implements the source interface.
func (a *archive) Manifest(ctx context.Context, digest string) (io.ReadCloser, error) {
	return a.Blob(ctx, digest)
}
