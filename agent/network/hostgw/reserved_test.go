package hostgw

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestUDPFlowLeavesThePodWhileItsHostPortIsReserved(t *testing.T) {
	testenv.Slow(t, "waits for a periodic check in real time")
	t.Parallel()
	hosts, outsider := segment(t, 1)
	h := hosts[0]
	var reserved atomic.Bool
	h.net.mu.Lock()
	h.net.cfg.Reserved = func(Port) bool { return reserved.Load() }
	h.net.mu.Unlock()
	setCluster(t, hosts)
	p := h.pod("a")
	p.echo(p.ip + ":53")
	client := newSender(t, outsider, h.address+":7702")
	if err := h.net.Publish("a", []Port{{"udp", 7702, 53}}); err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, client.answered)
	reserved.Store(true)
	eventually(t, 20*time.Second, h.flowsDeleted)
	must(t, client.misses(h, p))
	reserved.Store(false)
	eventually(t, 20*time.Second, client.answered)
}
