package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// The oldest supported build fills a store. The current build then opens it, and leads the old
// agents, which keep running.
func TestTheStoreAndTheAgentsOfTheOldestSupportedBuildStillWork(t *testing.T) {
	oldest := os.Getenv("MUSTER_BASELINE_BIN")
	if oldest == "" {
		t.Skip("needs the oldest supported build: make soak SUITE=upgrade runs it")
	}
	in := &inbox{}
	webhook := httptest.NewServer(in)
	defer webhook.Close()
	var status atomic.Int32
	status.Store(http.StatusServiceUnavailable)
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }))
	defer shop.Close()

	useOldest := func(c *Cluster) {
		c.bin = oldest
		c.agentFlags = []string{"--check-allow", "127.0.0.0/8", "--check-plugins", t.TempDir()}
	}
	c := Start(t, 2, useOldest, WithLease(30*time.Second, 30*time.Second),
		WithCoordinator("--webhook", webhook.URL, "--ping-listen", "127.0.0.1:0", "--cluster-alerts=false"))
	awaitAlerts := func(want ...string) {
		t.Helper()
		c.Eventually(2*time.Minute, fmt.Sprint(want), func() bool { return slices.Equal(in.alerts("", "shop"), want) })
	}
	c.Apply(sleepers("calm", 2))
	c.Apply("{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: example}}")
	c.Muster("create", "notice", "weekly", "-l", "team=shop", "--message", "Updates", "--schedule", "30 2 * * 0", "--for", "1h")
	c.Muster("create", "check", "shop", shop.URL, "--period", "1s", "--alert-after", "0s")
	ping := createPushCheck(c, "backup")
	pingLikeRunitor(t, "http://"+c.Address("coordinator", "ping")+ping+"/3", "disk full")
	awaitCheck(c, "backup", " Down ", "disk full")
	awaitAlerts("firing CheckDown " + shop.URL)
	c.Eventually(time.Minute, "the pods are ready", func() bool { return c.running("", 2) })
	pods := c.instances("")
	specs := func() (all []string) {
		for _, kind := range []string{"deployments", "checks", "notices"} {
			all = append(all, c.Muster("get", kind, "-o", "jsonpath={.items[*].spec}"))
		}
		return append(all, c.Muster("get", "secret", "db", "-o", "jsonpath={.data}"))
	}
	before := specs()

	// The new command does not let the old leader lose a new setting.
	c.bin = Binary(t)
	unit := filepath.Join(t.TempDir(), "unit.yaml")
	c.noError(os.WriteFile(unit, []byte(checkManifest("unit", "exec: {command: [unit], exitCodes: Command},", "exec://localhost")), 0o644))
	if _, err := c.Try("apply", "-f", unit); !strings.Contains(fmt.Sprint(err), "upgrade the coordinators") {
		t.Errorf("the old leader and exec.exitCodes: got %v, want a refusal", err)
	}

	old := c.Process("coordinator")
	c.noError(old.Signal(syscall.SIGTERM))
	old.Wait(t, time.Minute)
	c.StartCoordinator()

	// The store: objects and verdicts are unchanged, and the token of the push check is still
	// valid.
	if after := specs(); !slices.Equal(before, after) {
		t.Errorf("the objects were\n%s\nand are\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
	}
	awaitCheck(c, "backup", " Down ", "disk full")
	pingLikeRunitor(t, "http://"+c.Address("coordinator", "ping")+ping, "")
	awaitCheck(c, "backup", " Up ")

	// The agents: their votes end the stored alert without a repetition, they keep their pods, and
	// they start a new one.
	status.Store(http.StatusOK)
	awaitAlerts("firing CheckDown "+shop.URL, "resolved CheckDown "+shop.URL)
	if after := c.instances(""); after != pods {
		t.Errorf("the pods were %s, and are %s", pods, after)
	}
	c.Apply(sleepers("calm", 3))
	c.Eventually(time.Minute, "a third pod is ready", func() bool { return c.running("", 3) })

	// The old agents get no check with a new setting.
	c.Muster("apply", "-f", unit)
	awaitCheck(c, "unit", " Unknown ", "upgrade")
}
