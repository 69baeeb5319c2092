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
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-m", "-f", "{{.Dir}}", "go.etcd.io/etcd/server/v3").Output()
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range noise {
		grep := exec.CommandContext(t.Context(), "grep", "-rqF", "--include=*.go", "--exclude=*_test.go", text, strings.TrimSpace(string(dir)))
		if err := grep.Run(); err != nil {
			t.Errorf("%q is not in the library's source: %v", text, err)
		}
	}
}
