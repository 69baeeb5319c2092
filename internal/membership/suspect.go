package membership

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// confirmPause is the minimum time between two calls of confirmMiss. If a member's UDP traffic is
// blocked, all its gossip probes fail.
// Without the pause, that member would call confirmMiss constantly.
const confirmPause = 500 * time.Millisecond

// probeMissed is the callback for memberlist's Config.DisableTcpPingsForNode. It is used only to
// learn of failed probes, and always returns false. memberlist has no event for a failed probe, but
// it calls this function exactly when a direct probe has got no answer.
//
// Watching the member's state would not reveal such a failure. If only the coordinator can reach a
// node, the node refutes each suspicion through the coordinator, and so stays Alive.
func (m *Membership) probeMissed(name string) (disableTCPPing bool) {
	select {
	case m.missed <- name:
	default:
	}
	return false
}

// confirmMisses runs a second test for each agent that has missed a probe, until ctx ends. Only an
// agent that fails this test is reported to the leader. Most misses are just lost packets, and the
// leader of a large fleet could not investigate them all.
func (m *Membership) confirmMisses(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case name := <-m.missed:
			// A distant member misses every probe. This ping waits long enough, and measures the
			// distance.
			if m.ping(ctx, name).Reached() {
				continue
			}
			m.confirmMiss(ctx, name)
			wake.Sleep(ctx, confirmPause)
		}
	}
}

func (m *Membership) confirmMiss(ctx context.Context, name string) {
	member, _ := m.Member(name)
	if m.cfg.Meta.Role != Agent || member.Meta.Role != Agent {
		return
	}
	report := m.TestPaths(ctx, &spec.NodePathTest{
		Mode: spec.TestPoll, Paths: []spec.NodePath{spec.PathGossipUDP, spec.PathGossipTCP}, Target: name, GossipAddress: member.Address,
	})
	if !report.Reached() {
		m.suspect.Store(&name)
	}
}

// TakeSuspect returns the name of the last agent that this agent could not reach. That agent has
// missed a gossip probe, and has failed a second test too. TakeSuspect returns "" if there was no
// such agent since the previous call. It does not block.
func (m *Membership) TakeSuspect() string {
	if name := m.suspect.Swap(nil); name != nil {
		return *name
	}
	return ""
}
