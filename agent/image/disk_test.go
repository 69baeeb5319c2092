package image

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// smallDiskPercent is one percent of the size of the tmpfs that onSmallDisk creates, in bytes.
const smallDiskPercent = 128 << 10

// onSmallDisk runs a test in a new process, with a store on a tmpfs.
func onSmallDisk(t *testing.T, test func(*Store, *imagetest.Registry)) {
	if os.Getenv(roleVariable) == "" {
		t.Parallel()
		rerun(t, t.Name(), mayMount())
		return
	}
	dir := t.TempDir()
	check(t, unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("size=", 100*smallDiskPercent)))
	defer unix.Unmount(dir, unix.MNT_DETACH)
	test(must(New(Config{Dir: dir})), imagetest.NewRegistry(t))
}

func sizedImage(t *testing.T, name string, percent int) v1.Image {
	return imageOf(t, name+strings.Repeat("x", percent*smallDiskPercent))
}

// fillTo writes a filler file, so that the given percentage of the test's disk is in use.
func fillTo(s *Store, percent float64) {
	filler := filepath.Join(s.cfg.Dir, "filler")
	os.Remove(filler)
	used := s.diskUse()
	os.WriteFile(filler, make([]byte, int((percent-used)*smallDiskPercent)), 0o600)
}

func ageImages(s *Store) {
	for _, rec := range s.index.Images {
		rec.LastUsed = rec.LastUsed.Add(-time.Hour)
	}
}

// shortTags returns all tags, sorted and without their registry.
func shortTags(t *testing.T, s *Store) string {
	var tags []string
	for _, img := range must(s.List(t.Context())) {
		for _, tag := range img.Tags {
			tags = append(tags, filepath.Base(tag))
		}
	}
	slices.Sort(tags)
	return strings.Join(tags, " ")
}

func recordEvents(s *Store) *[]string {
	var reasons []string
	s.cfg.Event = func(_ bool, reason, _ string) { reasons = append(reasons, reason) }
	return &reasons
}

func TestGarbageCollectionDeletesLeastRecentlyUsedFirst(t *testing.T) {
	onSmallDisk(t, func(s *Store, reg *imagetest.Registry) {
		events := recordEvents(s)
		must(s.Import(t.Context(), bytes.NewReader(imagetest.Archive(t, "imported:1", imageOf(t, "imported")))))
		s.Acquire(pullImage(t, s, reg.Push(t, "running:1", imageOf(t, "running"))).ID)
		for _, name := range []string{"found:1", "old:1", "old:2", "old:3"} {
			pullImage(t, s, reg.Push(t, name, sizedImage(t, name, 4)))
		}
		ageImages(s)
		must(s.Find(t.Context(), reg.Host+"/found:1", nil))
		for _, step := range []struct {
			percent float64
			want    string
		}{
			{84, "found:1 imported:1 old:1 old:2 old:3 running:1"},
			{86, "found:1 imported:1 old:3 running:1"},
			{101, "found:1 imported:1 running:1"},
		} {
			fillTo(s, step.percent)
			s.CollectIfFull()
			equal(t, fmt.Sprint("images at ", step.percent), shortTags(t, must(New(s.cfg))), step.want)
		}
		equal(t, "events", *events, []string{"ImagesCollected", "ImagesCollected"})
	})
}

func TestFullDiskCollectsGarbageThenFailsCleanly(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	onSmallDisk(t, func(s *Store, reg *imagetest.Registry) {
		fillTo(s, 70)
		uncompressed := imagetest.Tar(t, file{Name: "f", Content: strings.Repeat("x", 29*smallDiskPercent)})
		for _, img := range []v1.Image{
			sizedImage(t, "fits only with the reserve", 29),
			imagetest.Image(t, imagetest.Config{}, static.NewLayer(uncompressed, types.OCIUncompressedLayer)),
		} {
			_, pullErr := s.Pull(t.Context(), reg.Push(t, "big:1", img), nil, nil)
			_, importErr := s.Import(t.Context(), bytes.NewReader(imagetest.Archive(t, "big:1", img)))
			for _, err := range []error{pullErr, importErr} {
				wantIs(t, err, unix.ENOSPC)
				wantError(t, err, "the disk is too full")
			}
			wantEmpty(t, s)
		}
		pullImage(t, s, reg.Push(t, "old:1", sizedImage(t, "old", 16)))
		ageImages(s)
		pullImage(t, s, reg.Push(t, "new:1", sizedImage(t, "new", 16)))
		equal(t, "images", shortTags(t, s), "new:1")
	})
}

func TestOnlyAnImportThatGoesOnDeletesImagesForRoom(t *testing.T) {
	onSmallDisk(t, func(s *Store, reg *imagetest.Registry) {
		pullImage(t, s, reg.Push(t, "old:1", sizedImage(t, "old", 16)))
		ageImages(s)
		fillTo(s, 101)
		archive := imagetest.Archive(t, "new:1", imageOf(t, "new"))

		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := s.Import(canceled, bytes.NewReader(archive))
		wantIs(t, err, context.Canceled)
		equal(t, "images after the canceled import", shortTags(t, s), "old:1")

		must(s.Import(t.Context(), bytes.NewReader(archive)))
		equal(t, "images after the import", shortTags(t, s), "new:1")
	})
}

// noise returns content that can't be compressed, with the given percentage of the small disk's
// size.
func noise(percent int) string {
	data := make([]byte, percent*smallDiskPercent)
	rand.NewChaCha8([32]byte{}).Read(data)
	return string(data)
}

func filling(percent int) string { return strings.Repeat("x", percent*smallDiskPercent) }

func TestImageThatCanNeverFitDeletesNoOtherImage(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	onSmallDisk(t, func(s *Store, reg *imagetest.Registry) {
		check(t, unix.Mount("", s.cfg.Dir, "", unix.MS_REMOUNT, "nr_inodes=200"))
		s.Acquire(pullImage(t, s, reg.Push(t, "running:1", imageOf(t, filling(20)))).ID)
		pullImage(t, s, reg.Push(t, "old:1", imageOf(t, filling(20), filling(15))))
		ageImages(s)
		fillTo(s, 80) // 10% are usable now, and 25% without old:1
		var files []file
		for i := range 300 {
			files = append(files, file{Name: fmt.Sprint(i)})
		}
		for name, img := range map[string]v1.Image{
			"download":               imageOf(t, noise(26)),
			"download-and-files":     imageOf(t, noise(15)),
			"unpacked":               imageOf(t, filling(35)),
			"sum-of-layers":          imageOf(t, filling(21), filling(10)),
			"on-top-of-unused-image": imageOf(t, filling(20), filling(15), filling(22)),
			"inodes":                 imagetest.Image(t, imagetest.Config{}, imagetest.Layer(t, files...)),
		} {
			ref := reg.Push(t, name+":1", img)
			for range 2 {
				_, err := s.Pull(t.Context(), ref, nil, nil)
				wantIs(t, err, unix.ENOSPC)
				wantError(t, err, "has room for only 3 MiB")
				equal(t, "images after "+name, shortTags(t, s), "old:1 running:1")
			}
		}
		_, err := s.Import(t.Context(), bytes.NewReader(imagetest.Archive(t, "big:1", imageOf(t, filling(35)))))
		wantIs(t, err, unix.ENOSPC)
		equal(t, "images after the import", shortTags(t, s), "old:1 running:1")

		pullImage(t, s, reg.Push(t, "fits:1", imageOf(t, filling(20), filling(22))))
		equal(t, "images", shortTags(t, s), "fits:1 running:1")
		ageImages(s)
		must(s.Import(t.Context(), bytes.NewReader(imagetest.Archive(t, "fits:2", imageOf(t, filling(22))))))
		equal(t, "images", shortTags(t, s), "fits:2 running:1")
	})
}

func TestGarbageCollectionWaitsForAPullThatFillsTheDisk(t *testing.T) {
	testenv.Slow(t, "fills a disk with real layers")
	onSmallDisk(t, func(s *Store, reg *imagetest.Registry) {
		pullImage(t, s, reg.Push(t, "old:1", imageOf(t, "old")))
		ageImages(s)
		fillTo(s, 80)
		ref := reg.Push(t, "big:1", imageOf(t, filling(7), filling(30)))
		_, err := s.Pull(t.Context(), ref, nil, func(container.PullProgress) { s.CollectIfFull() })
		wantIs(t, err, unix.ENOSPC)
		equal(t, "postponed after the pull", s.CollectIfFull(), false)
		equal(t, "images", shortTags(t, s), "old:1")
	})
}

func TestImageWithAMissingFileIsDroppedAtStart(t *testing.T) {
	s, reg := newStore(t), imagetest.NewRegistry(t)
	one := pullImage(t, s, reg.Push(t, "app:1", imageOf(t, "base", "1")))
	two := pullImage(t, s, reg.Push(t, "app:2", imageOf(t, "base", "2")))
	s.deleteFiles(s.index.Images[one.ID].ConfigFile, s.index.Images[two.ID].Layers[1].Name)
	s = must(New(s.cfg))
	s.deleteLeftovers()
	wantEmpty(t, s)
}

func TestKillAtAnyMomentLeavesNoPartialImage(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	t.Parallel()
	s, reg := newStore(t), imagetest.NewRegistry(t)
	var layers []v1.Layer
	for i := range 3 {
		var files []file
		for j := range 50 {
			files = append(files, file{Name: fmt.Sprintf("d/%d-%d", i, j), Content: strings.Repeat("x", 10*j)})
		}
		layers = append(layers, imagetest.Layer(t, files...))
	}
	ref := reg.Push(t, "app:1", imagetest.Image(t, imagetest.Config{}, layers...))
	start := time.Now()
	want := treeOf(t, s, pullImage(t, s, ref).ID)
	check(t, s.Remove(t.Context(), ref))
	cycle := min(time.Since(start), 300*time.Millisecond)

	for range 12 {
		agent := self(t, "churn", s.cfg.Dir, ref)
		agent.Stderr = t.Output()
		stdout := must(agent.StdoutPipe())
		check(t, agent.Start())
		must(stdout.Read(make([]byte, 1)))
		time.Sleep(rand.N(cycle))
		agent.Process.Kill()
		wantError(t, agent.Wait(), "killed")
		eventually(t, "the child process ends", func() bool { return !hasProcessIn(s.layersDir) })

		s = must(New(s.cfg))
		equal(t, "files", treeOf(t, s, pullImage(t, s, ref).ID), want) // fails if the pull reused a half-unpacked layer
		check(t, s.Remove(t.Context(), ref))
		wantEmpty(t, s)
	}
}

func hasProcessIn(dir string) bool {
	return slices.ContainsFunc(must(filepath.Glob("/proc/[0-9]*")), func(process string) bool {
		cwd, _ := os.Readlink(process + "/cwd")
		return strings.HasPrefix(cwd, dir)
	})
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			t.Fatalf("timeout: %s", what)
		}
	}
}

func TestImagesAreCollectedWhenInodesRunOut(t *testing.T) {
	testenv.Slow(t, "runs the test binary again, and unpacks an image")
	onSmallDisk(t, func(s *Store, registry *imagetest.Registry) {
		must(s.Pull(t.Context(), registry.Push(t, "old:1", sizedImage(t, "old", 1)), nil, nil))
		ageImages(s)
		var fs unix.Statfs_t
		check(t, unix.Statfs(s.cfg.Dir, &fs))
		check(t, unix.Mount("", s.cfg.Dir, "", unix.MS_REMOUNT, fmt.Sprint("nr_inodes=", fs.Files-fs.Ffree+1)))
		s.CollectIfFull()
		if tags := shortTags(t, s); tags != "" {
			t.Errorf("images: %s", tags)
		}
	})
}
