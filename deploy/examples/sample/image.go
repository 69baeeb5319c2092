package main

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"runtime"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// imageHost and imagePath form the image name that the examples use. This registry does not exist,
// so nodes must import the image or use a mirror.
const imageHost, imagePath = "registry.example.com", "/sample:1"

// ownImage returns an image whose only file is this program, as /bin/sample.
func ownImage() (v1.Image, error) {
	program, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	if f, err := elf.NewFile(bytes.NewReader(program)); err == nil && f.Section(".interp") != nil {
		return nil, errors.New("this program needs the host's C library: build it with CGO_ENABLED=0")
	}
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	if err := w.WriteHeader(&tar.Header{Name: "bin/sample", Mode: 0o755, Size: int64(len(program))}); err != nil {
		return nil, err
	}
	_, err = w.Write(program)
	if err := cmp.Or(err, w.Close()); err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil })
	if err != nil {
		return nil, err
	}
	base, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{User: "1000", Entrypoint: []string{"sample"}, Cmd: []string{"web"}, Env: []string{"PATH=/bin", "HOME=/tmp"}},
	})
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(base, layer)
}

// saveImage writes an image of this program in the format of "docker save".
func saveImage(w io.Writer) error {
	image, err := ownImage()
	if err != nil {
		return err
	}
	return tarball.Write(name.MustParseReference(imageHost+imagePath), image, w)
}

// serveImage runs a registry on a free loopback port, pushes an image of this program to it, and
// prints the registry's URL.
func serveImage(ctx context.Context) error {
	image, err := ownImage()
	if err != nil {
		return err
	}
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	s := &http.Server{Handler: registry.New(registry.Logger(log.New(io.Discard, "", 0))), ReadHeaderTimeout: 5 * time.Second}
	defer s.Close()
	failed := make(chan error, 1)
	go func() { failed <- s.Serve(l) }()
	ref, err := name.ParseReference(l.Addr().String() + imagePath)
	if err != nil {
		return err
	}
	if err := remote.Write(ref, image, remote.WithContext(ctx)); err != nil {
		return err
	}
	fmt.Printf("http://%s\n", l.Addr())
	select {
	case <-ctx.Done():
		return nil
	case err := <-failed:
		return err
	}
}
