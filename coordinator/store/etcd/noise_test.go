package etcd

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/tools/testenv"
)

// isNoise depends on the texts of etcd. This test fails if an upgrade changes one of them.
func TestEtcdStillLogsTheNoise(t *testing.T) {
	testenv.Slow(t, "reads etcd's source code")
	list := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "go.etcd.io/etcd/server/v3", "go.etcd.io/raft/v3")
	dirs, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range noise {
		grep := exec.CommandContext(t.Context(), "grep", "-rqF", "--include=*.go", "--exclude=*_test.go", text)
		grep.Args = append(grep.Args, strings.Split(strings.TrimSpace(string(dirs)), "\n")...)
		if err := grep.Run(); err != nil {
			t.Errorf("%q is not in the library's source: %v", text, err)
		}
	}
}
