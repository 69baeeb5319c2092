package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const refName, containerdName = "org.opencontainers.image.ref.name", "io.containerd.image.name"

func annotated(img mutate.Appendable, key, value string) mutate.IndexAddendum {
	return mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Annotations: map[string]string{key: value}}}
}

func layoutTar(t *testing.T, entries ...mutate.IndexAddendum) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	check(t, w.AddFS(os.DirFS(string(must(layout.Write(t.TempDir(), indexOf(entries...)))))))
	check(t, w.Close())
	return b.Bytes()
}

func gzipOf(data []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	w.Write(data)
	w.Close()
	return b.Bytes()
}

func TestImportReadsEachFormat(t *testing.T) {
	img := imageOf(t, "same", "same")
	saved := imagetest.Archive(t, "app:1", img)
	mips := forOtherCPU(img)
	for name, data := range map[string][]byte{
		"docker save": saved,
		"gzip":        gzipOf(saved),
		"zstd":        zstdOf(saved),
		"OCI":         layoutTar(t, annotated(img, refName, "app:1")),
		"containerd":  layoutTar(t, annotated(indexOf(mutate.IndexAddendum{Add: img}), containerdName, "docker.io/library/app:1")),
		"platforms":   layoutTar(t, annotated(mips, refName, "aaa:1"), annotated(mips, refName, "app:1"), annotated(img, refName, "app:1")),
		"linked layer": imagetest.Tar(t,
			file{Name: "./a/layer.tar", Content: string(imagetest.Tar(t, file{Name: "f", Content: "same"}))},
			file{Name: "./b/layer.tar -> ../a/layer.tar"},
			file{Name: "./c.json", Content: string(must(img.RawConfigFile()))},
			file{Name: "./manifest.json", Content: `[{"Config":"c.json","RepoTags":["app:1"],"Layers":["a/layer.tar","b/layer.tar"]}]`}),
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t)
			images, err := s.Import(t.Context(), bytes.NewReader(data))
			check(t, err)
			equal(t, "tags", images[0].Tags, []string{"docker.io/library/app:1"})
			equal(t, "imported names", images[0].ImportedNames, append(images[0].Tags, images[0].Digests...))
			id := must(s.Find(t.Context(), "app:1", nil)).ID
			if !testing.Short() { // treeOf starts a process
				equal(t, "content", treeOf(t, s, id)["f"], "644 same")
			}
		})
	}
}

func TestBadArchivesAreRefusedAndLeaveNothing(t *testing.T) {
	s, img := newStore(t), imageOf(t, "text")
	saved := imagetest.Archive(t, "app:1", img)
	for want, data := range map[string][]byte{
		"not an image archive":   []byte("text"),
		"want the output of":     imagetest.Tar(t, file{Name: "bin/sh"}),
		"incomplete or damaged":  saved[:600],
		"the configuration is":   bytes.Replace(saved, []byte("0001-01-01"), []byte("2001-01-01"), 1),
		"has no name":            layoutTar(t, annotated(img, refName, "1.0")),
		"invalid image name":     layoutTar(t, annotated(img, refName, "App:1")),
		"the digest in the name": layoutTar(t, annotated(img, refName, "app@"+digestOf(nil))),
		"this node's platform":   imagetest.Archive(t, "app:1", forOtherCPU(img)),
	} {
		_, err := s.Import(t.Context(), bytes.NewReader(data))
		wantError(t, err, want)
		wantEmpty(t, s)
	}
}

func TestImportDirectoryLoadsEachVersionOnce(t *testing.T) {
	s := newStore(t)
	events := recordEvents(s)
	write := func(name string, data []byte) {
		check(t, os.WriteFile(filepath.Join(s.importDir(), name), data, 0o600))
	}
	var state map[string]importFile
	scan := func(times int, wantEvents ...string) {
		t.Helper()
		*events = nil
		for range times {
			state = s.scanImports(t.Context(), state)
		}
		equal(t, "events", *events, wantEvents)
	}
	must(layout.Write(filepath.Join(s.importDir(), "layout"), indexOf(annotated(imageOf(t, "layout"), refName, "1.0"))))
	write("unnamed.tar.gz", gzipOf(layoutTar(t, mutate.IndexAddendum{Add: imageOf(t, "unnamed")})))
	write(".hidden", nil)
	scan(1, "ImageImported", "ImageImported")

	data := imagetest.Archive(t, "app:1", imageOf(t, "app"))
	write("app.tar", data[:600])
	scan(2) // simulate a copy that pauses briefly
	write("app.tar", data[:1200])
	scan(2*retryScans, "ImageImportFailed")
	write("app.tar", data)
	scan(5, "ImageImported")

	s, state = must(New(s.cfg)), nil
	scan(5)
	write("app.tar", gzipOf(imagetest.Archive(t, "app:2", imageOf(t, "next"))))
	scan(5, "ImageImported")
	check(t, os.Remove(filepath.Join(s.importDir(), "app.tar")))
	scan(5)
	equal(t, "images", shortTags(t, s), "app:1 app:2 layout:1.0 unnamed:latest")
}

func TestRunImportsArchivesAndSavesTheLastUse(t *testing.T) {
	testenv.Slow(t, "waits for scans of the import directory")
	t.Parallel()
	s := newStore(t)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	check(t, os.WriteFile(filepath.Join(s.importDir(), "app.tar"), imagetest.Archive(t, "app:1", imageOf(t, "app")), 0o600))
	eventually(t, "the archive is imported", func() bool { return shortTags(t, s) == "app:1" })
	used := must(s.Find(ctx, "app:1", nil)).LastUsed
	cancel()
	check(t, <-done)
	if saved := must(must(New(s.cfg)).List(t.Context()))[0].LastUsed; saved.Before(used) {
		t.Errorf("last use after a restart is %v, want %v", saved, used)
	}
}

func TestEmptyImportDirectoryIsWatchedUntilAnArchiveArrives(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	temporary := filepath.Join(dir, ".app.tar")
	check(t, os.WriteFile(temporary, nil, 0o600))
	const timeout = 50 * time.Millisecond
	begun := time.Now()
	check(t, awaitEntry(t.Context(), dir, timeout))
	if waited := time.Since(begun); waited < timeout {
		t.Errorf("waited %v without an archive, want %v", waited, timeout)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	time.AfterFunc(timeout, func() { os.Rename(temporary, filepath.Join(dir, "app.tar")) })
	check(t, awaitEntry(ctx, dir, time.Hour))
	check(t, awaitEntry(ctx, dir, time.Hour)) // the archive is still there
	if ctx.Err() != nil {
		t.Error("the archive was not noticed")
	}
}

func TestWaitForAnArchiveEndsWhenTheImportDirectoryIsDeleted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	time.AfterFunc(50*time.Millisecond, func() { os.Remove(dir) })
	_ = awaitEntry(ctx, dir, time.Hour) // it fails if the directory is already gone
	if err := awaitEntry(ctx, dir, time.Hour); err == nil || ctx.Err() != nil {
		t.Errorf("the error is %v and the timeout %v, want only an error, so that the store polls", err, ctx.Err())
	}
}
