package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// user is the ID of the image's user, as in the distroless images.
const user = 65532

// writeImage writes muster's container image as an OCI image layout, into the directory that the
// parameter out names. It adds the file manifest.json, because "docker load" needs that file before
// Docker 25.
func writeImage(dir, arch, version, out string) error {
	seconds, err := strconv.ParseInt(os.Getenv("SOURCE_DATE_EPOCH"), 10, 64)
	if err != nil {
		return err
	}
	created := time.Unix(seconds, 0).UTC()
	layer, err := rootFS(dir, created)
	if err != nil {
		return err
	}
	image, err := mutate.ConfigFile(mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON),
		&v1.ConfigFile{OS: "linux", Architecture: arch, Created: v1.Time{Time: created}, RootFS: v1.RootFS{Type: "layers"}, Config: v1.Config{
			Entrypoint: []string{"muster"}, Cmd: []string{"--help"}, User: "65532:65532", WorkingDir: "/",
			Env: []string{"PATH=/usr/bin", "HOME=/var/lib/muster", "MUSTER_CONFIG=/var/lib/muster/coordinator/client.yaml"},
			Labels: map[string]string{
				"org.opencontainers.image.title": "muster", "org.opencontainers.image.version": version,
				"org.opencontainers.image.licenses": "Apache-2.0",
			},
		}})
	if err == nil {
		image, err = mutate.AppendLayers(image, layer)
	}
	if err != nil {
		return err
	}
	manifest, err := image.Manifest()
	if err != nil {
		return err
	}
	files, err := layout.Write(out, empty.Index)
	if err != nil {
		return err
	}
	name := "muster:" + version
	blob := func(d v1.Descriptor) string { return path.Join("blobs", d.Digest.Algorithm, d.Digest.Hex) }
	docker, _ := json.Marshal(tarball.Manifest{ // never fails
		{Config: blob(manifest.Config), RepoTags: []string{name}, Layers: []string{blob(manifest.Layers[0])}},
	})
	return errors.Join(files.WriteFile("manifest.json", docker, 0o644), files.AppendImage(image,
		layout.WithPlatform(v1.Platform{OS: "linux", Architecture: arch}),
		layout.WithAnnotations(map[string]string{
			"org.opencontainers.image.ref.name": name,
			// "ctr images import" stores a name as it is, but the kubelet asks for the full form
			// (containerd 1.6.20).
			"io.containerd.image.name": "docker.io/library/" + name,
		})))
}

// rootFS returns the image's only layer. The layer includes Mozilla's root CA certificates, which
// muster needs to verify the HTTPS targets of checks.
func rootFS(dir string, created time.Time) (v1.Layer, error) {
	var roots, archive bytes.Buffer
	for root := range bundle.Roots() {
		// Skip the CAs that Mozilla trusts only with a constraint, because a PEM file can't express
		// the constraint.
		if root.Constraint == nil {
			roots.Write(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}))
		}
	}
	w := tar.NewWriter(&archive)
	var err error
	add := func(name string, mode int64, owner int, data []byte) {
		header := &tar.Header{Name: name, Mode: mode, Uid: owner, Gid: owner, Size: int64(len(data)), ModTime: created}
		err = errors.Join(err, w.WriteHeader(header))
		// Ignore the error here, because w.Close returns it below.
		_, _ = w.Write(data)
	}
	read := func(name string) []byte {
		data, readErr := os.ReadFile(filepath.Join(dir, name))
		err = errors.Join(err, readErr)
		return data
	}
	for name := range strings.FieldsSeq("etc etc/ssl etc/ssl/certs usr usr/bin usr/share usr/share/doc usr/share/doc/muster var var/lib") {
		add(name+"/", 0o755, 0, nil)
	}
	add("tmp/", 0o1777, 0, nil)
	// Create each server's data directory with the image's user as its owner. When Docker mounts a
	// new volume on a directory, the volume gets the owner of that directory.
	for _, server := range []string{"", "agent/", "coordinator/", "ui/"} {
		add("var/lib/muster/"+server, 0o700, user, nil)
	}
	add("etc/passwd", 0o644, 0, []byte("muster:x:65532:65532::/var/lib/muster:\n"))
	add("etc/group", 0o644, 0, []byte("muster:x:65532:\n"))
	add("etc/ssl/certs/ca-certificates.crt", 0o644, 0, roots.Bytes())
	add("usr/bin/muster", 0o755, 0, read("muster"))
	add("usr/share/doc/muster/LICENSE", 0o644, 0, read("LICENSE"))
	add("usr/share/doc/muster/licenses.txt", 0o644, 0, read("licenses.txt"))
	if err := errors.Join(err, w.Close()); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(archive.Bytes())), nil }
	return tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
}
