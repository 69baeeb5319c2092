package membership

import (
	"bytes"
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestLogIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		w := &logWriter{log: slog.New(slog.NewTextHandler(&out, nil))}
		for i := range 100 {
			fmt.Fprintf(w, "[ERR] memberlist: packet %d is garbage\n", i)
		}
		if n := strings.Count(out.String(), "\n"); n != maxLines {
			t.Errorf("%d lines of 100 in a minute were shown, want %d", n, maxLines)
		}
		time.Sleep(time.Minute)
		out.Reset()
		fmt.Fprintln(w, "[ERR] memberlist: another")
		if !strings.Contains(out.String(), "says=another left_out=90") {
			t.Errorf("the next minute begins with %q, want how many were left out", out.String())
		}
	})
}

// levelOf depends on the texts of memberlist. This test fails if an upgrade changes one of them.
func TestMemberlistStillLogsTheKnownTexts(t *testing.T) {
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "github.com/hashicorp/memberlist").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range append([]string{`"[ERR] `, `"[WARN] `}, routine...) {
		grep := exec.CommandContext(t.Context(), "grep", "-rqF", "--include=*.go", "--exclude=*_test.go", text, strings.TrimSpace(string(dir)))
		if err := grep.Run(); err != nil {
			t.Errorf("%q is not in the library's source: %v", text, err)
		}
	}
}
