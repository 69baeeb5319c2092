package cluster

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/membership/simnode"
	"github.com/musterhq/muster/internal/model/spec"
)

// BenchmarkLostNodeCost measures the leader's CPU time for one Lost node without pods, among 5,000
// members of the gossip. It runs the build in MUSTER_BASELINE_BIN, if there is one, and then
// MUSTER_BIN. Each takes about five minutes.
func BenchmarkLostNodeCost(b *testing.B) {
	for b.Loop() {
		cost := lostNodeCost(b, Binary(b))
		b.ReportMetric(float64(cost.Microseconds()), "µs/s")
		if baseline := os.Getenv("MUSTER_BASELINE_BIN"); baseline != "" {
			was := lostNodeCost(b, baseline)
			b.ReportMetric(float64(was.Microseconds()), "baseline-µs/s")
			b.ReportMetric(float64(cost)/float64(was), "ratio")
		}
	}
}

// lostNodeCost returns the CPU time per second that one Lost node adds. The cluster has four real
// agents.
func lostNodeCost(b *testing.B, bin string) time.Duration {
	const members, lost = 5000, 64
	// The window covers two of the longest pauses between polls.
	const settle, window = 70 * time.Second, time.Minute
	c := Start(b, 4, func(c *Cluster) { c.bin = bin })
	names := make([]string, members)
	for i := range names {
		names[i] = fmt.Sprint("member-", i)
	}
	nodes, err := simnode.Listen(b.Context(), names)
	c.noError(err)
	ctx, cancel := context.WithCancel(b.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { nodes.Run(ctx) })

	var welcome *agentv1.Welcome
	for i, name := range names[:lost] {
		welcome = c.registerNode(name, &musterv1.NodeInfo{
			Address: simnode.Address(i).String(), BootId: simnode.BootID(i), Capability: int32(spec.OwnCapability),
			GuardAddress: nodes.Ports().GuardAddress(i), GossipAddress: nodes.Ports().GossipAddress(i),
		})
	}
	c.noError(nodes.Join(ctx, simnode.Cluster{ID: welcome.GetClusterId(), Key: welcome.GetGossipKey(), Seed: welcome.GetGossipSeeds()[0]}))
	nodes.Kill(names[:lost])
	measure := func() time.Duration {
		time.Sleep(settle)
		leader := []int{c.Process("coordinator").Pid()}
		before := cpuTime(b, leader)
		time.Sleep(window)
		return (cpuTime(b, leader) - before) / (window / time.Second)
	}
	with := measure()
	if n := strings.Count(c.Muster("get", "nodes"), " Lost "); n != lost {
		b.Fatalf("%d nodes are Lost, want %d", n, lost)
	}
	for _, name := range names[:lost] {
		c.Muster("delete", "node", name)
	}
	without := measure()
	b.Logf("%s: the leader uses %v per second with %d Lost nodes, and %v without them", bin, with, lost, without)
	c.Process("coordinator").cmd.Process.Kill() // it would disturb the next measurement
	return (with - without) / lost
}

// registerNode joins a node, opens one session for it, and closes it again.
func (c *Cluster) registerNode(name string, info *musterv1.NodeInfo) *agentv1.Welcome {
	token, err := identity.ParseToken(strings.TrimSpace(c.Muster("token", "create")))
	c.noError(err)
	key, err := identity.NewKey()
	c.noError(err)
	csr, err := identity.Request(key, name)
	c.noError(err)
	joining, err := grpc.NewClient("passthrough:///"+c.join, grpc.WithTransportCredentials(credentials.NewTLS(identity.JoinTLS(token))))
	c.noError(err)
	defer joining.Close()
	request := &agentv1.JoinRequest{TokenId: token.ID, Secret: token.Secret, Node: name, Csr: csr, Capability: int32(spec.OwnCapability)}
	joined, err := agentv1.NewAgentServiceClient(joining).Join(c.t.Context(), request)
	c.noError(err)
	creds, err := identity.NewCredentials(key, joined.GetCertificate(), joined.GetCa())
	c.noError(err)

	var holder identity.Holder
	holder.Set(creds.TLS())
	agentTLS := credentials.NewTLS(identity.AgentTLS(&holder, creds.CA))
	conn, err := grpc.NewClient("passthrough:///"+c.join, grpc.WithTransportCredentials(agentTLS))
	c.noError(err)
	defer conn.Close()
	stream, err := agentv1.NewAgentServiceClient(conn).Connect(c.t.Context())
	c.noError(err)
	hello := &agentv1.Hello{Node: name, DataDirId: name, BootId: info.GetBootId(), Session: 1, Info: info}
	c.noError(stream.Send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: hello}}))
	first, err := stream.Recv()
	c.noError(err)
	return first.GetWelcome()
}
