package agent

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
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
