package runner

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

// podSide is a runtime whose Dial connects port 1 to a test server, and refuses all other ports.
type podSide struct {
	container.Runtime
	server string
}

func (p podSide) Dial(_ context.Context, _ container.PodRef, port int) (container.Conn, error) {
	if port != 1 {
		return nil, errors.New("dialed in the pod")
	}
	conn, err := net.Dial("tcp", p.server)
	return conn.(*net.TCPConn), err
}

func TestProbesOfAPodWithItsOwnNetworkStayOffTheNodesLoopbackAndMetadata(t *testing.T) {
	node := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the node's server got a request") }))
	defer node.Close()
	pod := httptest.NewServer(http.RedirectHandler(node.URL, http.StatusFound))
	defer pod.Close()
	nodePort := int32(node.Listener.Addr().(*net.TCPAddr).Port)
	r := &Runner{
		cfg:  Config{Node: podconfig.Node{PodNetwork: true}},
		deps: Deps{Runtime: podSide{server: pod.Listener.Addr().String()}, AllowsProbeHost: func(netip.Addr) bool { return false }},
	}
	dial, attempter := r.dialerLocked(&podEntry{pod: &spec.Pod{Spec: &spec.PodSpec{}}}), attempt.New(nil)
	const inPod, metadata = "dialed in the pod", "--allow-cloud-metadata"
	for _, x := range []struct {
		host string
		port int32
		want string
	}{
		{"127.0.0.1", nodePort, inPod}, {"localhost", nodePort, inPod}, {"0.0.0.0", nodePort, inPod}, {"::", nodePort, inPod},
		{"::1", nodePort, inPod}, {"::1%lo", nodePort, inPod}, {"::ffff:127.0.0.1", nodePort, inPod}, {"::ffff:0.0.0.0", nodePort, inPod},
		{"", nodePort, "the pod has no address"},
		{"169.254.169.254", 80, metadata}, {"::ffff:169.254.169.254", 80, metadata}, {"fd00:ec2::254", 80, metadata},
		{"127.0.0.1", 1, inPod}, // the pod redirects to the node's port
	} {
		port := spec.PortRef{Number: x.port}
		get := &spec.HTTPAction{Host: x.host, Port: port, Scheme: "HTTP", Path: "/"}
		handlers := []spec.Handler{{HTTP: get}}
		if x.port != 1 {
			h2c := &spec.HTTPAction{Host: x.host, Port: port, Scheme: "HTTP", Protocol: spec.ProtocolHTTP2}
			handlers = append(handlers, spec.Handler{HTTP: h2c}, spec.Handler{TCP: &spec.TCPAction{Host: x.host, Port: port}})
		}
		outputs := []string{fmt.Sprint(attempter.HTTPHook(t.Context(), get, "", nil, dial))}
		for _, h := range handlers {
			q := &attempt.Request{Probe: &spec.Probe{Handler: h, Timeout: time.Minute}, Dial: dial}
			outputs = append(outputs, attempter.Attempt(t.Context(), q).Output)
		}
		for i, got := range outputs {
			if !strings.Contains(got, x.want) {
				t.Errorf("host %q, port %d, handler %d: got %q, want %q", x.host, x.port, i, got, x.want)
			}
		}
	}
	if r.dialerLocked(&podEntry{pod: &spec.Pod{Spec: &spec.PodSpec{HostNetwork: true}}}) != nil {
		t.Error("a pod in the node's network is restricted")
	}
}

func TestPodInTheNodesNetworkKeepsNoAnswerOnANodeWithAPodNetwork(t *testing.T) {
	r := &Runner{cfg: Config{Node: podconfig.Node{PodNetwork: true}}}
	for ownNetwork, want := range map[bool]attempt.PodPorts{true: attempt.AllPorts, false: attempt.NoPorts} {
		pe := &podEntry{}
		pe.seen = r.observed(pe, &container.Pod{OwnNetwork: ownNetwork})
		if got := r.podPortsLocked(pe); got != want {
			t.Errorf("own network %v: got %v, want %v", ownNetwork, got, want)
		}
	}
}
