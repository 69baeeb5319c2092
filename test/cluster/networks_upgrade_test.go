package cluster

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/test/bench/simhost"
)

// flatCluster has a coordinator, the nodes tutorialMachines and the host outsideHost, on a switch
// that passes all packets.
type flatCluster struct {
	installed
	pods  []networkStack
	paths []mirrorPath
}

func startFlatCluster(t *testing.T, bin string) flatCluster {
	t.Parallel()
	hosts := OnFabric(t, 0, simhost.Fabric{Shape: simhost.Flat}, append([]string{outsideHost}, tutorialMachines...)...)
	c := flatCluster{installed: installed{create(t, "", hosts, WithLease(time.Minute, time.Minute))}}
	c.bin = bin
	c.StartCoordinator()
	for _, node := range tutorialMachines {
		c.StartAgent(node)
	}
	c.pods = c.startMirrorPods(tutorialMachines...)
	c.paths = c.serveMirrors(c.pods)
	for _, host := range []string{outsideHost, "coordinator"} {
		for _, network := range []string{"10.77.0.0/16", "10.96.0.0/16"} {
			_, err := c.net.Run(host, "ip", "route", "add", network, "via", c.host("m1"))
			c.noError(err)
		}
	}
	return c
}

func (c flatCluster) terminate(server string) {
	c.t.Helper()
	c.noError(c.Process(server).Signal(syscall.SIGTERM))
	c.Process(server).Wait(c.t, time.Minute)
}

func (c flatCluster) restartCoordinator(flags ...string) {
	c.t.Helper()
	c.terminate("coordinator")
	c.coordinatorFlags = flags
	c.StartCoordinator()
}

// restartAgent returns when the new agent has a session.
func (c flatCluster) restartAgent(node string) {
	c.t.Helper()
	const text = "session opened"
	c.terminate(node)
	before := len(c.logged(node, text))
	c.StartAgent(node)
	c.Eventually(time.Minute, node+" logs "+text, func() bool { return len(c.logged(node, text)) > before })
}

// awaitAccess waits until a host can reach a pod and a cluster IP, or neither.
func (c flatCluster) awaitAccess(host string, want bool) {
	c.t.Helper()
	for _, to := range []string{c.pods[0].address + ":8080", mirrorClusterIP + ":80"} {
		path := mirrorPath{kind: "access", from: c.stackOfHost(host), to: to}
		c.Eventually(time.Minute, fmt.Sprint(path, " is ", want), func() bool {
			_, err := path.request(nil, time.Second)
			return (err == nil) == want
		})
	}
}

// mustUse waits until the status and the routes of all nodes have a mode, and then checks the
// traffic on each path.
func (c flatCluster) mustUse(mode spec.PodNetworkMode) {
	c.t.Helper()
	c.eventuallyPrints(string(mode), "status", "-o", "jsonpath={.pod_network}")
	c.mustRoute(mode)
}

func (c flatCluster) mustRoute(mode spec.PodNetworkMode) {
	c.t.Helper()
	for i, node := range tutorialMachines {
		c.Eventually(time.Minute, fmt.Sprint(node, " has the routes of ", mode), func() bool {
			route, err := c.net.Run(node, "ip", "route", "get", c.pods[(i+1)%len(c.pods)].address)
			return err == nil && strings.Contains(route, "dev muster-") == (mode == spec.PodNetworkVXLAN)
		})
	}
	for _, path := range c.paths {
		c.mustCarryLargeRequests(path)
	}
}

// keepConnections opens one connection on each path that begins in a pod. The result checks that
// each of them still carries 200 kB.
// The other paths are masqueraded, and Linux forgets such a connection when its route moves to
// another interface.
func (c flatCluster) keepConnections() (check func()) {
	paths := slices.DeleteFunc(slices.Clone(c.paths), func(p mirrorPath) bool { return !strings.HasPrefix(p.kind, "pod to") })
	var clients []*http.Client
	for _, path := range paths {
		conn, err := path.from.dial(c.t.Context(), "tcp", path.to)
		c.noError(err)
		c.t.Cleanup(func() { conn.Close() })
		transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}
		clients = append(clients, &http.Client{Timeout: 20 * time.Second, Transport: transport})
	}
	return func() {
		c.t.Helper()
		for i, client := range clients {
			response, err := client.Post("http://mirror", "application/octet-stream", bytes.NewReader(make([]byte, 200_000)))
			if err == nil {
				_, err = io.Copy(io.Discard, response.Body)
				response.Body.Close()
			}
			if err != nil {
				c.t.Errorf("an open connection, %s: %v", paths[i], err)
			}
		}
	}
}

func TestOnHostsOnlyCoordinatorsAndListedNetworksReachThePodsOfANewCluster(t *testing.T) {
	c := startFlatCluster(t, Binary(t))
	c.awaitAccess("coordinator", true)
	c.awaitAccess(outsideHost, false)
	c.restartCoordinator("--pod-access-from", "192.0.2.0/24,"+c.host(outsideHost)+"/32")
	c.awaitAccess(outsideHost, true)
	c.restartCoordinator()
	c.awaitAccess(outsideHost, false)
}

func TestOnHostsAnUpgradedClusterChangesToVXLANAndBackWithoutARestartOfAPod(t *testing.T) {
	onlyInSoak(t)
	newer := Binary(t)
	older := os.Getenv("MUSTER_BASELINE_BIN")
	if older == "" {
		t.Skip("needs version 0.1.0: make soak SUITE=networks runs it")
	}
	c := startFlatCluster(t, older)
	c.mustRoute(spec.PodNetworkDirect)
	containers := c.instances("")
	checkConnections := c.keepConnections()

	t.Log("the upgrade changes nothing")
	c.bin = newer
	c.restartCoordinator()
	c.restartAgent("m1")
	c.restartAgent("m2")
	c.eventuallyPrints("set --pod-access-from", "status")
	c.mustUse(spec.PodNetworkDirect)
	c.awaitAccess(outsideHost, true)

	t.Log("the change waits for the last agent, and then for its port")
	c.net.SetFirewall(simhost.Rule{To: "m3", Protocol: simhost.UDP, Port: spec.TunnelPort})
	c.restartCoordinator("--pod-network", "vxlan", "--pod-access-from", "")
	c.eventuallyPrints("waits: an older version of muster runs on m3:", "status")
	c.awaitAccess(outsideHost, false)
	c.restartAgent("m3")
	c.eventuallyPrints("waits: the tunnel fails on m3, and needs UDP port 7708", "status")
	t.Log(c.Muster("status"))
	c.mustUse(spec.PodNetworkDirect)
	checkConnections()

	t.Log("the change goes on without the flags")
	c.restartCoordinator()
	c.net.SetFirewall()
	c.mustUse(spec.PodNetworkVXLAN)
	checkConnections()
	checkTunneledConnections := c.keepConnections()

	t.Log("older servers can't join")
	c.bin = older
	const refusal = "too old for the cluster's pod network"
	c.StartAgent(outsideHost).Wait(t, time.Minute)
	c.hostOf["second"] = outsideHost
	token := strings.TrimSpace(c.Muster("token", "create", "--role", "coordinator"))
	c.start("second", "coordinator", "--data-dir", c.dataDir("second"), "--name", "second", "--advertise", c.host(outsideHost),
		"--join", c.join, "--token", token).Wait(t, time.Minute)
	for _, server := range []string{outsideHost, "second"} {
		if len(c.logged(server, refusal)) == 0 {
			t.Errorf("%s has logged\n%s", server, tail(c.Process(server).Log))
		}
	}

	t.Log("an older leader that rewrites the settings changes nothing, even for an agent that restarts")
	c.restartCoordinator("--snapshot-keep", "5")
	c.bin = newer
	c.restartAgent("m1")
	c.mustRoute(spec.PodNetworkVXLAN)
	c.awaitAccess(outsideHost, false)

	t.Log("a restore keeps the mode")
	snapshot := filepath.Join(c.Dir, "snapshot")
	c.Muster("snapshot", "save", snapshot)
	c.terminate("coordinator")
	c.restore(snapshot)
	c.StartCoordinator()
	c.mustUse(spec.PodNetworkVXLAN)

	t.Log("the way back leaves no tunnel")
	c.restartCoordinator("--pod-network", "direct")
	for _, node := range tutorialMachines {
		c.Eventually(time.Minute, node+" has no tunnel", func() bool {
			links, err := c.net.Run(node, "ip", "link", "show", "type", "vxlan")
			return err == nil && strings.TrimSpace(links) == ""
		})
	}
	c.mustUse(spec.PodNetworkDirect)
	c.awaitAccess(outsideHost, false)
	checkConnections()
	checkTunneledConnections()
	c.Eventually(time.Minute, "the pods are still "+containers, func() bool { return c.instances("") == containers })
}
