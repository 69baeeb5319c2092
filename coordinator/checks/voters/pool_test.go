package voters

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestChecksShareAPoolOnlyIfTheSameNodesMayProbeThem(t *testing.T) {
	fleet := NewFleet()
	handlers := []spec.CheckHandler{check.HandlerHTTP}
	fleet.Set(Node{Name: "outpost", Outpost: true, Handlers: handlers, Version: check.Version, Ready: true}, time.Time{})
	poolOf := func(change func(*check.Check)) *Pool {
		c := &check.Check{}
		c.Spec.Targets = []string{"http://shop.test/"}
		change(c)
		check.Default(c)
		return fleet.Pool(PoolKey(c), c)
	}
	plain := poolOf(func(*check.Check) {})
	if other := poolOf(func(c *check.Check) { c.Spec.Targets[0] = "http://mail.test/" }); other != plain || len(plain.Nodes) != 1 {
		t.Fatalf("two plain checks have the pools %+v and %+v", plain, other)
	}
	for what, change := range map[string]func(*check.Check){
		"handler":    func(c *check.Check) { c.Spec.Targets[0] = "tcp://shop.test:80" },
		"selector":   func(c *check.Check) { c.Spec.From.NodeSelector = map[string]string{ZoneLabel: "a"} },
		"credential": func(c *check.Check) { c.Spec.Probe.TLS = &check.TLS{SecretName: "s"} },
	} {
		if len(poolOf(change).Nodes) > 0 {
			t.Errorf("the outpost gets a check despite its %s", what)
		}
	}
}
