package prepull

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/container"
)

// fakeStore is an image store in which each pull takes one second. The image "private" needs a
// credential.
type fakeStore struct {
	start          time.Time
	stored         map[string]bool
	pulls          []string
	hits, warnings int
}

func (s *fakeStore) Find(_ context.Context, ref string, _ []container.DockerConfig) (container.Image, error) {
	if !s.stored[ref] {
		return container.Image{}, container.ErrNotFound
	}
	s.hits++
	return container.Image{Digests: []string{"old"}}, nil
}

func (s *fakeStore) Pull(
	_ context.Context, ref string, auth []container.DockerConfig, _ func(container.PullProgress),
) (container.Image, error) {
	s.pulls = append(s.pulls, fmt.Sprintf("%s@%v", ref, time.Since(s.start)))
	time.Sleep(time.Second)
	if ref == "private" && len(auth) == 0 {
		return container.Image{}, errors.New("denied")
	}
	s.stored[ref] = true
	return container.Image{}, nil
}

func TestPullerSchedule(t *testing.T) {
	private, stale := Image{Name: "private"}, Image{Name: "stored", ImageID: "new"}
	for name, tt := range map[string]struct {
		first, after20s []Image
		pulls           string
		hits, warnings  int
	}{
		"one at a time, and not after their removal": {[]Image{{Name: "a"}, {Name: "b"}}, nil, "a@0s b@1s", 0, 0},
		"a stored image is used every minute":        {nil, []Image{{Name: "stored", ImageID: "old"}}, "", 3, 0},
		"a changed tag is pulled once":               {nil, []Image{stale}, "stored@20s", 3, 0},
		"failures back off and block no others": {
			[]Image{private}, []Image{private, {Name: "a"}}, "private@0s private@11s a@20s private@32s private@1m13s", 2, 4},
		"a new credential ends the back-off": {
			[]Image{private}, []Image{{Name: "private", Auth: []container.DockerConfig{{}}}}, "private@0s private@11s private@20s", 2, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &fakeStore{start: time.Now(), stored: map[string]bool{"stored": true}}
			p := New(s, func(warning bool, _, _ string) {
				if warning {
					s.warnings++
				}
			}, slog.New(slog.DiscardHandler))
			p.Set(tt.first)
			time.AfterFunc(20*time.Second, func() { p.Set(tt.after20s) })
			ctx, cancel := context.WithTimeout(t.Context(), 150*time.Second)
			defer cancel()
			p.Run(ctx)
			if got := strings.Join(s.pulls, " "); got != tt.pulls || s.hits != tt.hits || s.warnings != tt.warnings {
				t.Errorf("%s: pulls %q, %d hits, %d warnings; want %q, %d, %d", name, got, s.hits, s.warnings, tt.pulls, tt.hits, tt.warnings)
			}
		})
	}
}
