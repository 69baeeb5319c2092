package departure

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestAnAddressBecomesDeadOnlyWithAReasonAndNeverInAFreeze(t *testing.T) {
	order := map[State]int{Serving: 0, Dead: 1, Reusable: 2}
	for state := range order {
		for bits := range 16 {
			f := Facts{Reusable: bits&1 != 0, Frozen: bits&2 != 0, Gone: bits&4 != 0, Replaced: bits&8 != 0}
			next := state.Next(f)
			hasReason := f.Gone || f.Replaced
			mustDie := state == Serving && hasReason && !f.Frozen && !f.Reusable
			dies := state != Dead && next == Dead
			harmsNewPod := f.Reusable && next == Dead
			if dies != mustDie || harmsNewPod || order[next] < order[state] {
				t.Errorf("%s becomes %s with %+v", state, next, f)
			}
		}
	}
}

func TestOnlyThePodsOwnPortsOfTheNodesAddressAreDead(t *testing.T) {
	pod := &spec.PodSpec{Containers: []spec.Container{{Ports: []spec.Port{
		{Protocol: "TCP", Number: 80, HostPort: 80}, {Protocol: "TCP", Number: 81}, {Protocol: "UDP", Number: 53, HostPort: 53},
	}}}}
	port := spec.ServicePort{Protocol: "TCP", NodePort: 30000}
	port.Target.Number = 82
	services := []*spec.Service{{Spec: spec.ServiceSpec{Ports: []spec.ServicePort{port}}}}
	for _, tc := range []struct {
		ip     string
		silent bool
		want   string
	}{
		{"10.77.1.2", false, "[10.77.1.2:0 192.0.2.1:80]"},
		{"10.77.1.2", true, "[10.77.1.2:0 192.0.2.1:80 192.0.2.1:30000]"},
		{"192.0.2.1", false, "[192.0.2.1:80 192.0.2.1:81 192.0.2.1:82]"},
		{"127.77.1.1", true, "[]"},
		{"", true, "[]"},
	} {
		if got := Addresses(pod, &spec.PodStatus{PodIP: tc.ip, HostIP: "192.0.2.1"}, services, tc.silent); fmt.Sprint(got) != tc.want {
			t.Errorf("%+v: got %v", tc, got)
		}
	}
}

func TestPagesAreBoundedAndHaveEachAddressOnce(t *testing.T) {
	const count, perRevision = 3 * pageSize, 7
	var records []*Record
	for i := range int64(count) {
		records = append(records, &Record{State: Dead, Revision: count - i/perRevision, Addresses: make([]netip.AddrPort, 1)})
	}
	log := NewLog(records)
	total := 0
	page := spec.DeadEndpoints{More: true}
	for page.More {
		page = log.After(page.Revision)
		total += len(page.Dead)
		if len(page.Dead) > pageSize+perRevision {
			t.Errorf("a page has %d addresses", len(page.Dead))
		}
	}
	if total != count || page.Revision != log.Revision() {
		t.Errorf("got %d addresses up to revision %d, want %d up to %d", total, page.Revision, count, log.Revision())
	}
}
