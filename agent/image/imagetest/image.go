// Package imagetest builds small images and serves them from a registry on loopback, for tests.
package imagetest

import (
	"archive/tar"
	"bytes"
	"cmp"
	"debug/elf"
	"errors"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// Config has an image's defaults for its containers: Entrypoint, Cmd, Env, User and so on.
type Config = v1.Config

// File is a file, directory or link in an image layer.
type File struct {
	// Name is the file's path in the layer. Its form selects the file type: "dir/" is a directory,
	// "name -> target" a symbolic link, and "name => target" a hard link. Any other name is a
	// regular file.
	Name    string
	Content string
	// Mode defaults to 0644 for a regular file, and to 0755 otherwise.
	Mode     int64
	UID, GID int
	Xattrs   map[string]string
	// Type, such as tar.TypeFifo, overrides the type that Name implies.
	Type byte
}

// Tar returns an uncompressed archive of the files. The same files always produce the same bytes.
func Tar(t testing.TB, files ...File) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range files {
		h := &tar.Header{Name: f.Name, Mode: 0o755, Uid: f.UID, Gid: f.GID, ModTime: time.Unix(1e9, 0), PAXRecords: map[string]string{}}
		if from, to, ok := strings.Cut(f.Name, " -> "); ok {
			h.Typeflag = tar.TypeSymlink
			h.Name = from
			h.Linkname = to
		} else if from, to, ok := strings.Cut(f.Name, " => "); ok {
			h.Typeflag = tar.TypeLink
			h.Name = from
			h.Linkname = to
		} else if strings.HasSuffix(f.Name, "/") {
			h.Typeflag = tar.TypeDir
		} else {
			h.Typeflag = tar.TypeReg
			h.Mode = 0o644
			h.Size = int64(len(f.Content))
		}
		h.Typeflag = cmp.Or(f.Type, h.Typeflag)
		h.Mode = cmp.Or(f.Mode, h.Mode)
		for k, v := range f.Xattrs {
			h.PAXRecords["SCHILY.xattr."+k] = v
		}
		check(t, w.WriteHeader(h))
		_, err := io.WriteString(w, f.Content)
		check(t, err)
	}
	check(t, w.Close())
	return b.Bytes()
}

// Layer returns a gzip layer of the files.
func Layer(t testing.TB, files ...File) v1.Layer {
	t.Helper()
	data := Tar(t, files...)
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(data)), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
	check(t, err)
	return layer
}

// Image returns an OCI image for this machine's platform. The lowest layer comes first.
func Image(t testing.TB, config Config, layers ...v1.Layer) v1.Image {
	t.Helper()
	img := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err := mutate.ConfigFile(img, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, Config: config, RootFS: v1.RootFS{Type: "layers"},
	})
	check(t, err)
	img, err = mutate.AppendLayers(img, layers...)
	check(t, err)
	return img
}

// BusyBox returns an image that contains BusyBoxFiles and /tmp. Its users are "root", "app"
// (UID 1000) and "nobody" (UID 65534).
// "app" is also in the group "staff" (GID 50). Any extra files form a second layer.
func BusyBox(t testing.TB, config Config, extra ...File) v1.Image {
	t.Helper()
	layers := []v1.Layer{Layer(t, append(BusyBoxFiles(t),
		File{Name: "tmp/", Mode: 0o1777},
		File{Name: "root/", Mode: 0o700},
		File{Name: "home/app/", UID: 1000, GID: 1000},
		File{Name: "etc/passwd", Content: "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\n" +
			"nobody:x:65534:65534::/:/bin/false\n"},
		File{Name: "etc/group", Content: "root:x:0:\nstaff:x:50:app\napp:x:1000:\nnogroup:x:65534:\n"},
	)...)}
	if len(extra) > 0 {
		layers = append(layers, Layer(t, extra...))
	}
	return Image(t, config, layers...)
}

// BusyBoxFiles returns the files for an image's /bin: the host's static BusyBox binary, and a
// symlink for each of its commands.
// If BusyBox is not installed, it skips the test. With CI=true, it fails the test instead.
func BusyBoxFiles(t testing.TB) []File {
	t.Helper()
	files, err := readBusyBox()
	if err != nil {
		testenv.Unavailable(t, "busybox-static: "+err.Error())
	}
	return append([]File(nil), files...)
}

var readBusyBox = sync.OnceValues(func() ([]File, error) {
	path, err := exec.LookPath("busybox")
	if err != nil {
		return nil, err
	}
	program, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if f, err := elf.NewFile(bytes.NewReader(program)); err != nil || f.Section(".interp") != nil {
		return nil, errors.New(path + " is not statically linked")
	}
	applets, err := exec.Command(path, "--list").Output()
	files := []File{{Name: "bin/"}, {Name: "bin/busybox", Content: string(program), Mode: 0o755}}
	for applet := range strings.FieldsSeq(string(applets)) {
		if applet != "busybox" {
			files = append(files, File{Name: "bin/" + applet + " -> busybox"})
		}
	}
	return files, err
})

// Archive returns an archive in the format of "docker save" that contains img under the given tag.
func Archive(t testing.TB, tag string, img v1.Image) []byte {
	t.Helper()
	ref, err := name.NewTag(tag)
	check(t, err)
	var b bytes.Buffer
	check(t, tarball.Write(ref, img, &b))
	return b.Bytes()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
