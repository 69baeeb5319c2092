package devcluster

import (
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"

	"github.com/musterhq/muster/coordinator"
)

func TestTerminalGetsOnlyWarningsAboutFlags(t *testing.T) {
	var terminal strings.Builder
	w := &prefixWriter{mu: &sync.Mutex{}, out: io.Discard, terminal: &terminal, prefix: "a | "}
	for _, handler := range []slog.Handler{slog.NewTextHandler(w, nil), slog.NewJSONHandler(w, nil)} {
		terminal.Reset()
		log := slog.New(handler)
		log.Info("hidden", coordinator.FlagsKey, []string{"notify"})
		log.Warn("hidden", "err", `a "quote" and flags=notify`)
		log.Warn("any words", coordinator.FlagsKey, []string{"notify", "webhook"})
		if got := terminal.String(); strings.Contains(got, "hidden") || !strings.Contains(got, "any words") {
			t.Errorf("%T: the terminal got %q", handler, got)
		}
	}
}
