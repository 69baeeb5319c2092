package membership

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// confirmPause limits the second tests. If UDP is blocked, every probe fails.
const confirmPause = 500 * time.Millisecond

// probeMissed is memberlist's Config.DisableTcpPingsForNode. memberlist has no event for a failed probe, but it calls this function
// exactly when a direct probe has got no answer.
//
// The member's state would not show such a failure. A node that only the coordinator can reach refutes each suspicion through it.
func (m *Membership) probeMissed(name string) (disableTCPPing bool) {
	select {
	case m.missed <- name:
	default:
	}
	return false
}

// confirmMisses tests the agents that have missed a probe, until ctx ends. Most misses are lost packets, and the leader of a large
// fleet could not follow them all.
func (m *Membership) confirmMisses(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case name := <-m.missed:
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
	report := m.TestPaths(ctx, &spec.PathTest{
		Mode: spec.TestPoll, Paths: []spec.NodePath{spec.PathGossipUDP, spec.PathGossipTCP}, Target: name, GossipAddress: member.Address,
	})
	if !report.Reached() {
		m.suspect.Store(&name)
	}
}

// TakeSuspect returns the last agent that has missed a gossip probe of this agent, and has not answered a second test either. It
// returns "" if there was none since the previous call. It does not block.
func (m *Membership) TakeSuspect() string {
	if name := m.suspect.Swap(nil); name != nil {
		return *name
	}
	return ""
}
