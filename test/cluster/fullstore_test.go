package cluster

import (
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/reason"
)

func TestOnHostsAFullStoreStillElectsALeaderAndAdmitsAgents(t *testing.T) {
	t.Parallel()
	t.Run("external", func(t *testing.T) {
		testFullStore(startThreeMachines(t, machinesConfig{spare: 1, timed: true, externalEtcd: true, etcdQuota: 128 << 20}), 0, 1, 2)
	})
	t.Run("three", func(t *testing.T) {
		needRoomForFullStores(t)
		testFullStore(startThreeMachines(t, machinesConfig{spare: 1, timed: true}), 0, 1, 2)
	})
	t.Run("one", func(t *testing.T) {
		needRoomForFullStores(t)
		m := startFirstCoordinator(t, machinesConfig{spare: 1, timed: true})
		for i := range 3 {
			m.runAgent(i, "--join", m.apiAddress(0), "--token", m.token())
		}
		testFullStore(m, 0)
	})
}

func needRoomForFullStores(t *testing.T) {
	t.Helper()
	if os.Getenv("MUSTER_FULL_STORE") == "" {
		t.Skip("each coordinator needs 4 GiB of memory: set MUSTER_FULL_STORE=1")
	}
}

func testFullStore(m *machines, coordinators ...int) {
	m.repeatCommands = true
	var down atomic.Bool
	url := m.serveHTTP(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if down.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	m.Apply(fmt.Sprintf(`apiVersion: muster.dev/v1
kind: Check
metadata: {name: shop}
spec: {targets: [%q], periodSeconds: 2, alertAfterSeconds: 1}
`, url))
	m.startPods()
	pods := m.awaitPodsAtHome()
	value := strings.Repeat("x", 400<<10)
	for i := 0; ; i++ {
		_, err := callWithin(machinesPatience, m.api.ConfigMaps.UpdateConfigMap, configMapWith(fmt.Sprint("large-", i), value, 0))
		if reason.Of(err) == "STORE_FULL" {
			m.t.Logf("after %d objects: %v", i, err)
			break
		}
		if err != nil { // the load can cause an election
			m.awaitLeader(coordinators...)
		}
		if m.cfg.externalEtcd { // etcd measures its size every 100 ms, and this quota leaves little room
			time.Sleep(20 * time.Millisecond)
		}
	}
	if status := m.Muster("status"); !strings.Contains(status, "store is full") {
		m.t.Errorf("the status does not name the cause:\n%s", status)
	}

	for range 3 {
		// A restarted coordinator knows the leader at once, but can take over only after it has
		// read the full store.
		if len(coordinators) > 1 {
			m.awaitHealthy()
		}
		leader, _ := m.awaitLeader(coordinators...)
		before := m.leases()
		killServer(m.Cluster, coordinatorName(leader))
		killed := time.Now()
		m.runCoordinator(leader)
		m.awaitLeader(coordinators...)
		for node, lease := range before {
			(&localGroup{machines: m}).awaitSession(node, lease)
		}
		m.t.Logf("all nodes have a session %v after the kill", time.Since(killed).Round(time.Millisecond))
	}
	m.runAgent(3, "--join", m.apiAddress(0), "--token", m.token())
	m.await("a new node is Ready", func() bool { return len(m.ReadyNodes()) == 4 })
	down.Store(true)
	m.await("the alert arrives", func() bool {
		return slices.ContainsFunc(m.inbox.alerts("webhook", "shop"), func(a string) bool { return strings.HasPrefix(a, "firing CheckDown") })
	})
	m.mustHaveSamePods(pods)
	m.Muster("delete", "configmap", "large-0", "--ignore-not-found")
	m.Muster("delete", "pod", "fenced-node-1", "--ignore-not-found")
	m.Muster("delete", "deployment", "fast-node-1", "--ignore-not-found")
}
