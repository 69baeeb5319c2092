package outage

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestOnlyAnAnswerOfAnotherInstanceEndsAnOutage(t *testing.T) {
	const fault = 25
	h := History{{At: 10, Server: "first"}, {At: 20, Server: "old"}, {At: 30, Server: "old"}, {At: 40, Error: "reset"}}
	if got, found := h.Recovery(fault); found {
		t.Errorf("got %+v, want no recovery", got)
	}
	h = append(h, Event{At: 50, Server: "new"}, Event{At: 60, Server: "new"})
	if got, found := h.Recovery(fault); !found || got.At != 50 {
		t.Errorf("got %+v, want the answer at 50", got)
	}
}

func TestLogReadsEachEventOnceWhileTheFileGrows(t *testing.T) {
	const text = `{"Client":"a","At":10}` + "\n" + `{"Client":"a","At":20}` + "\n"
	log := Log{Path: filepath.Join(t.TempDir(), "log")}
	for size := range len(text) + 1 {
		if err := os.WriteFile(log.Path, []byte(text[:size]), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := log.Read(); err != nil {
			t.Fatal(err)
		}
	}
	want := History{{Client: "a", At: 10}, {Client: "a", At: 20}}
	if got := log.Clients["a"]; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
