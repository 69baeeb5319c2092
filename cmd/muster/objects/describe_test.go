package objects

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
	f := newCluster(t)
	pod := webPod("web", "", false)
	pod.Spec.Containers[0].Command = args
	f.setPod(pod)
	_, rest, _ := strings.Cut(newShell(t, f).ok("describe", "pod", "web"), " Command: ")
	quoted, _, _ := strings.Cut(rest, "\n")
	sh := exec.CommandContext(t.Context(), "sh", "-c", `printf '%s\n' `+quoted)
	sh.Dir = t.TempDir()
	got, err := sh.Output()
	if want := strings.Join(args, "\n") + "\n"; err != nil || string(got) != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}
