// Package kubeproxy runs kube-proxy's nftables proxier, without an API server, for BenchmarkConnect
// of agent/network/proxy.
package kubeproxy

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"syscall"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/kubernetes/pkg/proxy/apis/config"
	"k8s.io/kubernetes/pkg/proxy/nftables"
	"k8s.io/kubernetes/pkg/proxy/util"
)

// endpoints returns four endpoints with consecutive addresses for Service i. The second argument is
// an offset that is added to each address.
func endpoints(i, shift int) *discovery.EndpointSlice {
	name := fmt.Sprint("s", i)
	s := &discovery.EndpointSlice{
		ObjectMeta:  meta.ObjectMeta{Namespace: "default", Name: name, Labels: map[string]string{discovery.LabelServiceName: name}},
		AddressType: discovery.AddressTypeIPv4,
		Ports:       []discovery.EndpointPort{{Name: new(""), Protocol: new(v1.ProtocolTCP), Port: new(int32(8080))}},
	}
	for n := range 4 {
		s.Endpoints = append(s.Endpoints, discovery.Endpoint{Addresses: []string{fmt.Sprintf("127.%d.%d.%d", 1+i/256, i%256, 1+n+shift)}})
	}
	return s
}

// cpu returns the CPU time of this process and its nft child processes.
func cpu() (sum time.Duration) {
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var u syscall.Rusage
		_ = syscall.Getrusage(who, &u)
		sum += time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	return sum
}

// TestWriteServices writes the nftables rules for Services. The rules remain in the caller's
// network namespace after the test.
func TestWriteServices(t *testing.T) {
	n, err := strconv.Atoi(os.Getenv("MUSTER_PEER_SERVICES"))
	if err != nil {
		t.Skip("run by make bench NAME=services")
	}
	cfg := &config.KubeProxyConfiguration{SyncPeriod: meta.Duration{Duration: time.Hour}}
	cfg.NFTables.MasqueradeBit = new(int32(14))
	p, err := nftables.NewProxier(t.Context(), cfg, v1.IPv4Protocol, util.NewNoOpLocalDetector(), "n", net.IPv4(127, 0, 0, 1), nil, nil, false)
	if err != nil {
		t.Fatal(err)
	}
	for i := range n {
		ip, slice := fmt.Sprintf("10.96.%d.%d", i/256, i%256), endpoints(i, 0)
		p.OnServiceAdd(&v1.Service{ObjectMeta: slice.ObjectMeta, Spec: v1.ServiceSpec{
			ClusterIP: ip, ClusterIPs: []string{ip}, Ports: []v1.ServicePort{{Protocol: v1.ProtocolTCP, Port: 80}},
		}})
		p.OnEndpointSliceAdd(slice)
	}
	p.OnServiceSynced()
	p.OnEndpointSlicesSynced()
	const changes = 10
	before := cpu()
	for i := range changes {
		p.OnEndpointSliceUpdate(nil, endpoints(0, (i+1)%2))
		p.OnEndpointSlicesSynced() // triggers a partial sync and bypasses the rate limit
	}
	fmt.Printf("kube-proxy with %d Services: %v of CPU for a change\n", n, (cpu()-before)/changes)
}
