package agent

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/network/proxy"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestPortsStayReservedThroughARestartOfTheirServer(t *testing.T) {
	type ports = spec.ReservedPorts
	w, start := &portWatch{seen: map[spec.HostPort]sighting{}}, time.Now()
	for _, step := range []struct {
		name       string
		at         time.Duration
		used, want ports
	}{
		{
			"an exempt port and new UDP clients are free", 0,
			ports{Muster: []int32{7700, 81}, TCP: []int32{80, 22, 22, 81}, UDP: []int32{123, 40000, 51820}},
			ports{Muster: []int32{81, 7700}, TCP: []int32{22, 80}, UDP: []int32{123}},
		},
		{
			"a lasting UDP socket is a server", programHold,
			ports{TCP: []int32{22}, UDP: []int32{51820}}, ports{Muster: []int32{81, 7700}, TCP: []int32{22, 80}, UDP: []int32{123, 51820}},
		},
		{"stopped programs lose their ports", programHold + time.Second, ports{},
			ports{Muster: []int32{81, 7700}, TCP: []int32{22}, UDP: []int32{51820}}},
		{"muster keeps its ports longer", musterHold, ports{}, ports{Muster: []int32{81, 7700}}},
		{"all are free in the end", musterHold + time.Second, ports{}, ports{}},
	} {
		got := w.observe(start.Add(step.at), step.used, func(p spec.HostPort) bool { return p.Number == 81 })
		if !reflect.DeepEqual(got, step.want) {
			t.Errorf("%s: got %v, want %v", step.name, got, step.want)
		}
	}
}

func TestNodeWithNodePortsScansOftenEvenWithoutAPodNetwork(t *testing.T) {
	for name, tc := range map[string]struct {
		services *services
		canWait  bool
	}{
		"a proxy":             {&services{proxy: &proxy.Proxy{}}, false},
		"a proxy on loopback": {&services{proxy: &proxy.Proxy{}, loopback: true}, true},
		"no proxy":            {&services{}, true},
	} {
		if got := (&Agent{services: tc.services}).portScanCanWait(); got != tc.canWait {
			t.Errorf("with %s, the scan can wait: %t", name, got)
		}
	}
}

func TestReportOfReservedPortsIsBounded(t *testing.T) {
	var w portWatch
	many := make([]int32, spec.MaxReservedPorts+1)
	w.reserved.Store(&spec.ReservedPorts{Muster: many, TCP: many, UDP: many})
	if r := w.report(); max(len(r.Muster), len(r.TCP), len(r.UDP)) != spec.MaxReservedPorts {
		t.Errorf("reports %d, %d and %d ports", len(r.Muster), len(r.TCP), len(r.UDP))
	}
}

func TestBadAccessSettingsAreNamed(t *testing.T) {
	for want, cfg := range map[string]Config{
		"--host-port-allow":  {HostPortAllow: []int32{65536}},
		"--host-user-allow":  {HostUserAllow: []int64{0}},
		"--host-group-allow": {HostGroupAllow: []int64{1 << 32}},
		"--require-image":    {RequireImage: true, Images: spec.ImagesIgnore},
	} {
		cfg.DataDir = "data"
		cfg.Node = "n1"
		cfg.Join = []string{"192.0.2.1:7700"}
		if _, err := New(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error about %s", err, want)
		}
	}
}
