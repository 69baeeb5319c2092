package image

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

type file = imagetest.File

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got error %v, want one with %q", err, text)
	}
}

func wantIs(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("got error %v, want %v", err, want)
	}
}

func newStore(t testing.TB) *Store {
	s := must(New(Config{Dir: t.TempDir()}))
	t.Cleanup(func() { dirtree.RemoveAll(s.cfg.Dir) })
	return s
}

func pullImage(t testing.TB, s *Store, ref string, auth ...container.DockerConfig) container.Image {
	t.Helper()
	img, err := s.Pull(t.Context(), ref, auth, nil)
	check(t, err)
	return img
}

// imageOf returns an image with one layer for each text. Each layer stores its text in the file /f.
func imageOf(t testing.TB, texts ...string) v1.Image {
	var layers []v1.Layer
	for _, text := range texts {
		layers = append(layers, imagetest.Layer(t, file{Name: "f", Content: text}))
	}
	return imagetest.Image(t, imagetest.Config{}, layers...)
}

func wantEmpty(t testing.TB, s *Store) {
	t.Helper()
	if files := must(os.ReadDir(s.layersDir)); len(files)+len(s.layers)+len(s.downloads)+len(s.index.Images)+len(s.index.Names) > 0 {
		t.Errorf("the store is not empty: files %v, layers %v, downloads %v, index %v", files, s.layers, s.downloads, s.index)
	}
	for _, fd := range must(os.ReadDir("/proc/self/fd")) {
		if target, _ := os.Readlink("/proc/self/fd/" + fd.Name()); strings.HasPrefix(target, s.layersDir) {
			t.Errorf("%s is still open", target)
		}
	}
}

func TestPulledImageIsFoundAfterRestart(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	source := imagetest.Image(t, imagetest.Config{
		User: "app", WorkingDir: "/w", StopSignal: "SIGQUIT", Entrypoint: []string{"e"}, Cmd: []string{"c"}, Env: []string{"A=1"},
		Volumes: map[string]struct{}{"/b": {}, "/a": {}},
	},
		imagetest.Layer(t, file{Name: "etc -> /usr/etc"}, file{Name: "usr/etc/passwd", Content: "users"}),
		imagetest.Layer(t, file{Name: "etc/group", Content: "groups"}))
	ref := reg.Push(t, "app:1", source)
	byDigest := reg.Host + "/app@" + must(source.Digest()).String()
	_, err := s.Find(t.Context(), ref, nil)
	wantIs(t, err, container.ErrNotFound)
	pulled := pullImage(t, s, ref)
	equal(t, "change signals", len(s.Changes()), 1)

	s = must(New(s.cfg))
	s.deleteLeftovers()
	for _, name := range []string{ref, byDigest, strings.Replace(byDigest, "@", ":other@", 1)} {
		got := must(s.Find(t.Context(), name, nil))
		equal(t, name, got, container.Image{
			ID: must(source.ConfigName()).String(), Tags: []string{ref}, Digests: []string{byDigest},
			SizeBytes: pulled.SizeBytes, LastUsed: got.LastUsed,
			Config: container.ImageConfig{
				User: "app", WorkingDir: "/w", StopSignal: "SIGQUIT", Entrypoint: []string{"e"}, Cmd: []string{"c"}, Env: []string{"A=1"},
				Volumes: []string{"/a", "/b"}, Passwd: "users", Group: "groups",
			},
		})
	}
	equal(t, "mode of the store", must(os.Stat(s.cfg.Dir)).Mode().Perm(), 0o700)
}

func TestRemoveDeletesTagsThenTheImage(t *testing.T) {
	s, ctx := newStore(t), t.Context()
	load := func(tag string, texts ...string) string {
		return must(s.Import(ctx, bytes.NewReader(imagetest.Archive(t, tag, imageOf(t, texts...)))))[0].ID
	}
	id, other := load("app:1", "base", "app"), load("other:1", "base", "other")
	load("app:2", "base", "app")
	layers, release, err := s.Acquire(id)
	check(t, err)
	check(t, s.Remove(ctx, "app:1"))
	wantIs(t, s.Remove(ctx, "app:1"), container.ErrNotFound)
	wantIs(t, s.Remove(ctx, "app:2"), container.ErrImageInUse)
	wantIs(t, s.Remove(ctx, id), container.ErrImageInUse)
	check(t, s.Remove(ctx, strings.TrimPrefix(other, "sha256:")[:12]))
	equal(t, "shared layer", string(must(os.ReadFile(s.path(layers.Names[1]+"/f")))), "base")
	release()
	check(t, s.Remove(ctx, "app:2"))
	wantEmpty(t, s)
	wantEmpty(t, must(New(s.cfg)))
}
