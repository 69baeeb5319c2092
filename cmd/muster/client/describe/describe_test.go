package describe

import (
	"os/exec"
	"strings"
	"testing"
)

func TestAShellReadsQuotedArgumentsBack(t *testing.T) {
	args := []string{""}
	for c := ' '; c <= '~'; c++ {
		args = append(args, string(c), string(c)+"a")
	}
	sh := exec.CommandContext(t.Context(), "sh", "-c", `printf '%s\n' `+quoteArgs(args))
	sh.Dir = t.TempDir()
	got, err := sh.Output()
	if want := strings.Join(args, "\n") + "\n"; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
