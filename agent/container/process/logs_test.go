package process

import (
	"bufio"
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
)

func TestSlowReaderMissesNothingAcrossRotation(t *testing.T) {
	for name, c := range map[string]struct{ before, during int }{
		"from the older file":   {2, 1},
		"from the only file":    {1, 2},
		"before there is a log": {0, 2},
	} {
		dir := t.TempDir()
		want := ""
		files := 0
		rotate := func() {
			log := filepath.Join(dir, supervisor.LogFile)
			if err := os.Rename(log, filepath.Join(dir, supervisor.OldLogFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				t.Fatal(err)
			}
			files++
			line := strconv.Itoa(files) + "\n"
			if err := os.WriteFile(log, []byte("2026-01-02T03:04:05Z stdout F "+line), 0o600); err != nil {
				t.Fatal(err)
			}
			want += line
		}
		for range c.before {
			rotate()
		}
		var got bytes.Buffer
		l := &logReader{dir: dir, opts: container.LogOptions{Tail: -1}, out: bufio.NewWriter(&got)}
		defer l.close()
		if err := l.begin(); err != nil {
			t.Fatal(err)
		}
		for range c.during {
			rotate()
		}
		if err := l.copy(t.Context()); err != nil || got.String() != want {
			t.Errorf("%s: read %q, want %q; %v", name, strings.Fields(got.String()), strings.Fields(want), err)
		}
	}
}
