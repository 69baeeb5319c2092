package proxy

import (
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestReservedNodePortIsClosedUntilItIsFree(t *testing.T) {
	c := newCluster(t)
	var conflict atomic.Value
	c.n1.stop()
	c.n1.cfg.Conflict = func(_ spec.ObjectName, why string) { conflict.Store(why) }
	c.n1.start()
	c.set(service("10.96.0.10", c.a))
	open := func(protocol string) bool { return c.outside.ask(protocol, "192.0.2.1:30080").err == nil }

	c.n1.proxy.Reserve(&spec.ReservedPorts{TCP: []int32{80, 30080}})
	eventually(t, "only the TCP port is closed", func() bool { return !open("tcp") && open("udp") })
	c.b.mustReach("10.96.0.10:80", c.a)
	if conflict.Load() == nil {
		t.Error("the conflict is not reported")
	}
	c.n1.proxy.Reserve(&spec.ReservedPorts{})
	eventually(t, "the port is open again", func() bool { return open("tcp") })

	c.n1.stop()
	c.n1.start()
	c.n1.proxy.Reserve(&spec.ReservedPorts{Muster: []int32{30080}})
	eventually(t, "an agent without a coordinator closes the port", func() bool { return !open("tcp") })
	c.b.mustReach("10.96.0.10:80", c.a)
}
