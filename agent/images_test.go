package agent

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestImagesThatDoNotWorkAreRefusedUnlessRequired(t *testing.T) {
	if got, err := resolveImages("", false, "why"); err != nil || got != (imageMode{spec.ImagesRefuse, "why"}) {
		t.Errorf("by default: %v, %v; want refuse with the reason", got, err)
	}
	if _, err := resolveImages(spec.ImagesRun, false, "why"); fmt.Sprint(err) != "--images run: why" {
		t.Errorf("with run: %v, want an error with the reason", err)
	}
}

func TestReportedImagesAreBoundedStableAndIncludeTheNeeded(t *testing.T) {
	for length, want := range map[int]int{10: spec.MaxNodeImages, 512: spec.MaxNodeImageBytes / 512} {
		var images []container.Image
		name := func(i int) string { return fmt.Sprintf("%0*d", length, i) }
		for i := range 300 {
			images = append(images, container.Image{ID: name(i), Tags: []string{name(i)}, SizeBytes: int64(i / 100), InUse: i == 0})
		}
		onStandby := func(n string) bool { return n == name(1) }
		got := reportedImages(images, onStandby)
		if len(got) != want || got[0].Names[0] != name(0) || got[1].Names[0] != name(1) {
			t.Errorf("names of %d bytes: %d images, first %v; want %d, with 0 and 1", length, len(got), got[:2], want)
		}
		slices.Reverse(images)
		if !reflect.DeepEqual(got, reportedImages(images, onStandby)) {
			t.Error("the report depends on the order of last use")
		}
	}
}

func TestASmallImportedImageIsReportedBeforeUnusedOnes(t *testing.T) {
	images := []container.Image{{Tags: []string{"app"}, ImportedNames: []string{"app"}}}
	for i := range spec.MaxNodeImages {
		images = append(images, container.Image{Tags: []string{fmt.Sprint("pulled", i)}, SizeBytes: 1})
	}
	if got := reportedImages(images, func(string) bool { return false })[0]; !slices.Equal(got.ImportedNames, []string{"app"}) {
		t.Errorf("got %+v, want the imported image", got)
	}
}

type emptyStore struct{ container.Images }

func (emptyStore) List(context.Context) ([]container.Image, error) { return nil, nil }

func TestImageThatDidNotFitIsDeclinedForAWhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free uint64
		v := &inventory{free: func() uint64 { return free }, event: func(bool, string, string) {}}
		check := func(when, want string) {
			v.refresh(t.Context(), emptyStore{}, nil)
			if _, got := v.report(); strings.Join(got, " ") != want {
				t.Errorf("%s: no space for %q, want %q", when, got, want)
			}
		}
		for name, end := range map[string]func(){
			"time has passed":  func() { time.Sleep(time.Second) },
			"space was freed":  func() { free += freedEnough },
			"a pull succeeded": func() { v.pulled("big", nil) },
		} {
			v.pulled("big", fmt.Errorf("unpack: %w", syscall.ENOSPC))
			v.pulled("other", errors.New("denied"))
			time.Sleep(noSpaceTime - time.Second)
			check("before "+name, "docker.io/library/big:latest")
			end()
			check("after "+name, "")
		}
	})
}

// changingStore is an image store whose content a test sets.
type changingStore struct {
	container.Images
	images  atomic.Pointer[[]container.Image]
	lists   atomic.Int64
	changes chan struct{}
}

func (s *changingStore) Changes() <-chan struct{} { return s.changes }

func (s *changingStore) List(context.Context) ([]container.Image, error) {
	s.lists.Add(1)
	return *s.images.Load(), nil
}

func TestEmptyInventoryWakesForAFailedPullAndForAnImage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &changingStore{changes: make(chan struct{}, 1)}
		store.images.Store(&[]container.Image{})
		v := &inventory{free: func() uint64 { return 0 }, event: func(bool, string, string) {}, pullFailed: make(chan struct{}, 1)}
		go v.run(t.Context(), store, func(string) bool { return false })
		time.Sleep(time.Hour)
		if n := store.lists.Load(); n > 0 {
			t.Errorf("an empty store was listed %d times", n)
		}

		v.pulled("big", syscall.ENOSPC)
		time.Sleep(noSpaceTime + 2*inventoryInterval)
		if _, noSpaceFor := v.report(); len(noSpaceFor) > 0 {
			t.Errorf("the node still declines %v", noSpaceFor)
		}

		store.images.Store(&[]container.Image{{Tags: []string{"app:1"}}})
		store.changes <- struct{}{}
		time.Sleep(time.Second)
		if stored, _ := v.report(); len(stored) != 1 {
			t.Errorf("the node reports %v, want one image", stored)
		}
	})
}
