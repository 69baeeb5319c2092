package api

import (
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/network/servicenet"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// restartWith simulates a coordinator restart with the given Service CIDR. It returns the new API's
// handler for Services.
func (w *fixture) restartWith(cidr string) *resource {
	deps := Deps{Store: w.faults, Cache: w.cache, Log: w.log, Now: time.Now}
	return New(Config{ServiceCIDR: netip.MustParsePrefix(cidr)}, deps).services()
}

func applyService(t *testing.T, s *resource, name, typ, ip string, nodePort int32) (*musterv1.UpdateServiceResponse, error) {
	t.Helper()
	pb := service(name)
	pb.Spec.Type = wire.Enum[musterv1.ServiceType](typ)
	pb.Spec.ClusterIp = ip
	pb.Spec.Ports[0].NodePort = nodePort
	r, err := s.update(t.Context(), kind.Request{Object: pb, AllowMissing: true})
	stored, _ := r.Object.(*musterv1.Service)
	return &musterv1.UpdateServiceResponse{Service: stored, Result: r.Result, Warnings: r.Warnings}, err
}

func TestConcurrentCreatesGetUniqueValuesUntilNoneAreLeft(t *testing.T) {
	w := serve(t)
	s := w.restartWith("10.96.0.0/24")
	var seen sync.Map
	var wg sync.WaitGroup
	for i := range 254 {
		wg.Go(func() {
			r, err := applyService(t, s, fmt.Sprint("s", i), "NodePort", "", 0)
			if err != nil {
				t.Error(err)
				return
			}
			for _, value := range []any{r.GetService().GetSpec().GetClusterIp(), r.GetService().GetSpec().GetPorts()[0].GetNodePort()} {
				if _, twice := seen.LoadOrStore(value, i); twice || value == "10.96.0.0" || value == "10.96.0.255" {
					t.Errorf("allocated %v; twice: %v", value, twice)
				}
			}
		})
	}
	wg.Wait()
	for _, s := range []*resource{s, w.restartWith("10.96.0.0/24")} {
		if _, err := applyService(t, s, "more", "", "", 0); !strings.Contains(fmt.Sprint(err), "all 254 addresses") {
			t.Errorf("exhausted: %v", err)
		}
	}
	deleted, _ := s.delete(t.Context(), kind.Request{Name: "s7"})
	gone := deleted.Object.(*musterv1.Service)
	if r, err := applyService(t, s, "more", "", "", 0); err != nil ||
		r.GetService().GetSpec().GetClusterIp() != gone.GetSpec().GetClusterIp() {
		t.Errorf("after a deletion: %v, %v", r, err)
	}
	for cidr, ok := range map[string]bool{"10.96.0.0/16": true, "10.96.0.0/25": false} {
		if err := servicenet.CheckStored(netip.MustParsePrefix(cidr), w.cache.View()); (err == nil) != ok {
			t.Errorf("change to %s: %v", cidr, err)
		}
	}
}

func TestRequestedValuesAreHonouredKeptAndFreed(t *testing.T) {
	s := serve(t).restartWith("10.96.0.0/24")
	for _, step := range []struct {
		name, kind, ip string
		nodePort       int32
		want           string
	}{
		{"a", "NodePort", "10.96.0.10", 30080, "CREATED 10.96.0.10 30080"},
		{"a", "NodePort", "", 0, "UNCHANGED 10.96.0.10 30080"},
		{"a", "LoadBalancer", "", 0, "30080 [spec.type: LoadBalancer is treated as NodePort"},
		{"a", "NodePort", "10.96.0.11", 0, "immutable"},
		{"a", "", "None", 0, "immutable"},
		{"b", "", "10.96.0.10", 0, "already allocated to service default/a"},
		{"b", "NodePort", "", 30080, "already allocated to service default/a"},
		{"b", "", "10.96.0.255", 0, "must be a host address"},
		{"b", "", "10.97.0.1", 0, "must be a host address"},
		{"b", "NodePort", "", 80, "between 30000 and 32767"},
		{"b", "", "", 30081, "may not be used"},
		{"a", "", "", 0, "CONFIGURED 10.96.0.10 0"},
		{"b", "NodePort", "10.96.0.1", 30080, "CREATED 10.96.0.1 30080"},
		{"c", "", "None", 0, "CREATED None 0"},
		{"c", "NodePort", "", 0, "immutable"},
	} {
		r, err := applyService(t, s, step.name, step.kind, step.ip, step.nodePort)
		got := fmt.Sprint(err)
		if is := r.GetService().GetSpec(); err == nil {
			got = fmt.Sprintln(r.GetResult(), is.GetClusterIp(), is.GetPorts()[0].GetNodePort(), r.GetWarnings())
		}
		if !strings.Contains(got, step.want) {
			t.Errorf("%+v: %s", step, got)
		}
	}
}

func TestNodesWithoutServiceProxyCauseAWarning(t *testing.T) {
	w := serve(t)
	w.put(store.Key{Family: store.NodeInfo, Name: "a"}, &spec.NodeInfo{ServiceProxyUnavailable: "needs root"})
	w.put(store.Key{Family: store.NodeInfo, Name: "b"}, &spec.NodeInfo{})
	s := w.restartWith("10.96.0.0/24")
	if r, err := applyService(t, s, "web", "", "", 0); !strings.Contains(fmt.Sprint(r.GetWarnings()), "1 of 2 nodes (a: needs root)") {
		t.Errorf("warnings %q, %v", r.GetWarnings(), err)
	}
}

func TestWrittenEndpointsMustBeOrdinaryAddresses(t *testing.T) {
	c := musterv1.NewEndpointsServiceClient(serve(t).conn)
	for _, ip := range []string{"192.0.2.1", "127.0.0.1", "169.254.1.1", "100.100.100.200", "224.0.0.1", "0.0.0.0", "fd00::1", "db"} {
		e := &musterv1.Endpoints{Meta: &musterv1.ObjectMeta{Name: "db"}, Endpoints: []*musterv1.Endpoint{{Ip: ip}}}
		_, err := c.UpdateEndpoints(t.Context(), &musterv1.UpdateEndpointsRequest{Endpoints: e, AllowMissing: true})
		if (err == nil) != (ip == "192.0.2.1") {
			t.Errorf("%s: %v", ip, err)
		}
	}
	if _, err := c.DeleteEndpoints(t.Context(), &musterv1.DeleteEndpointsRequest{Name: "db"}); err != nil {
		t.Error(err)
	}
}

func TestNodePortsAvoidThePortsThatNodesUse(t *testing.T) {
	w := serve(t)
	s := w.restartWith("10.96.0.0/24")
	first, err := applyService(t, s, "web", "NodePort", "", 0)
	if err != nil {
		t.Fatal(err)
	}
	port := first.GetService().GetSpec().GetPorts()[0].GetNodePort()
	w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{ReservedPorts: spec.ReservedPorts{Muster: []int32{port}}})
	if _, err := applyService(t, s, "web", "LoadBalancer", "", port); err != nil {
		t.Errorf("a Service that has the port already can't be changed: %v", err)
	}
	if _, err := s.delete(t.Context(), kind.Request{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	if _, err := applyService(t, s, "web", "NodePort", "", port); !strings.Contains(fmt.Sprint(err), "in use by muster") {
		t.Errorf("a requested port: %v", err)
	}
	if r, err := applyService(t, s, "web", "NodePort", "", 0); err != nil || r.GetService().GetSpec().GetPorts()[0].GetNodePort() == port {
		t.Errorf("an allocated port: %v, %v", r, err)
	}
}
