package membership

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/internal/wake"
)

type mergeCounter struct {
	*events
	count *atomic.Int32
}

func (c mergeCounter) NotifyMerge(list []*memberlist.Node) error {
	c.count.Add(1)
	return c.events.NotifyMerge(list)
}

// joinsDuring waits, and returns the number of joins since its previous call. Each join delivers
// two lists.
func (c *cluster) joinsDuring(d time.Duration) int {
	time.Sleep(d)
	return int(c.merges.Swap(0)) / 2
}

// session simulates the lease renewals of an agent until the test ends.
type session struct{ down atomic.Bool }

func (c *cluster) openSession(agent, leader *member) *session {
	s := &session{}
	go func() {
		for wake.Sleep(c.t.Context(), time.Second) {
			if s.down.Load() {
				continue
			}
			if address := leader.Invite(agent.cfg.Name, agent.RunToConfirm()); address != "" {
				agent.AcceptInvitation(address)
			}
		}
	}()
	return s
}

var threeSeeds = []string{"10.0.0.1:7702", "10.0.0.2:7702", "10.0.0.3:7702"}

func withThreeSeeds(cfg *Config) { cfg.Seeds = func() []string { return threeSeeds } }

// startThreeAndAgents starts three coordinators and n agents, and lets them settle. The agents have
// no sessions yet.
func startThreeAndAgents(t *testing.T, n int) (c *cluster, coordinators, agents []*member) {
	c = newCluster(t)
	for i, address := range threeSeeds {
		coordinators = append(coordinators, c.start(fmt.Sprint("c", i), address, withThreeSeeds))
	}
	for i := range n {
		agents = append(agents, c.start(fmt.Sprint("n", i), fmt.Sprintf("10.0.1.%d:7702", i), withThreeSeeds))
	}
	c.joinsDuring(time.Minute)
	return c, coordinators, agents
}

// hasAlive reports whether m has the current runs of all others as alive.
func (m *member) hasAlive(others ...*member) bool {
	return !slices.ContainsFunc(others, func(other *member) bool {
		got, _ := m.Member(other.cfg.Name)
		return got.State != Alive || got.Meta.Run != other.cfg.Meta.Run
	})
}

func TestStartingAgentJoinsOnce(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	for name, before := range map[string]func(earlier *member){
		"new":                   nil,
		"after a graceful stop": func(earlier *member) { earlier.stop() },
		"right after a crash":   func(earlier *member) { earlier.crash() },
		"some time after a crash": func(earlier *member) {
			earlier.crash()
			time.Sleep(20 * time.Second)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, coordinators, agents := startThreeAndAgents(t, 2)
				name, address := "new", "10.0.1.99:7702"
				if before != nil {
					name, address = agents[0].cfg.Name, agents[0].addr
					before(agents[0])
				}
				agent := c.start(name, address, withThreeSeeds)
				c.openSession(agent, coordinators[0])
				until(t, 2*time.Second, "the leader has the agent", func() bool { return coordinators[0].hasAlive(agent) })
				if got := c.joinsDuring(2 * time.Minute); got != 1 {
					t.Errorf("%d joins, want 1", got)
				}
			})
		})
	}
}

func TestJoinSkipsDeadSeeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, coordinators, _ := startThreeAndAgents(t, 0)
		c.net.Cut(func(a, _ string) bool { return slices.Contains(threeSeeds[:2], a) })
		var agents []*member
		for i := range 6 { // each tries the seeds in its own order
			agents = append(agents, c.start(fmt.Sprint("n", i), fmt.Sprintf("10.0.1.%d:7702", i), withThreeSeeds))
		}
		until(t, 4500*time.Millisecond, "the live seed has all agents", func() bool { return coordinators[2].hasAlive(agents...) })
	})
}

// memberlist 0.7.0 queues a broadcast for each member that a join adds to the list (aliveNode in
// state.go). It sends the longest messages first (limitedBroadcast.Less in queue.go), so a
// refutation can wait behind all of them.
func TestJoinDoesNotRepeatTheListByGossip(t *testing.T) {
	testenv.Slow(t, "simulates 200 members")
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(30 * time.Second) })
		const size = 200
		_, meter, _ := newCrowd(t, size).start(size, crowdMeta(size), crowdSeeds)
		time.Sleep(20 * time.Second)
		if got, list := meter.udpBytes.Load(), meter.tcpBytes.Load(); got > list {
			t.Errorf("the agent has sent %d bytes over UDP, want less than the %d of one list", got, list)
		}
	})
}

func TestTakeoverCausesNoJoinsOfAgents(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	synctest.Test(t, func(t *testing.T) {
		c, coordinators, agents := startThreeAndAgents(t, 8)
		coordinators[0].crash()
		coordinators[1].Rejoin()
		for _, agent := range agents {
			c.openSession(agent, coordinators[1])
		}
		if got := c.joinsDuring(2 * time.Minute); got != 1 {
			t.Errorf("%d joins, want only that of the new leader", got)
		}
	})
}

func TestLeaderHasAgentAliveSoonAfterACut(t *testing.T) {
	cuts := []time.Duration{15 * time.Second, 90 * time.Second, 105 * time.Second}
	if testing.Short() {
		cuts = cuts[:1]
	}
	for _, keepsSession := range []bool{false, true} {
		for _, lasts := range cuts {
			t.Run(fmt.Sprintf("session=%t/%v", keepsSession, lasts), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, coordinators, agents := startThreeAndAgents(t, 3)
					leader, agent := coordinators[0], agents[0]
					c.openSession(agent, leader).cutFor(c, agent, lasts, keepsSession)
					if leader.hasAlive(agent) {
						t.Fatal("the leader has not noticed the cut")
					}
					took := until(t, 6*time.Second, "the leader has all agents", func() bool { return leader.hasAlive(agents...) })
					t.Logf("after %v", took)
				})
			})
		}
	}
}

// cutFor cuts an agent off from the gossip for some time.
func (s *session) cutFor(c *cluster, agent *member, lasts time.Duration, keepsSession bool) {
	s.down.Store(!keepsSession)
	c.net.Isolate(agent.addr)
	time.Sleep(lasts)
	c.net.Cut(nil)
	s.down.Store(false)
}

func TestInvitedAgentBacksOff(t *testing.T) {
	testenv.Slow(t, "simulates minutes of gossip")
	for name, flaps := range map[string]bool{"lasting cut": false, "flapping link": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t)
				c.start("c", c.seed)
				c.start("n1", "10.0.0.2:7702")
				agent := c.start("n2", "10.0.0.3:7702")
				time.Sleep(spreadTime)
				invitations := 0
				for second := range 600 {
					if flaps && second%5 == 0 {
						c.net.Cut(nil)
					} else {
						c.net.Cut(func(a, b string) bool { return a == agent.addr && b != c.seed })
					}
					if agent.RunToConfirm() != "" {
						invitations++
						agent.AcceptInvitation(c.seed)
					}
					time.Sleep(time.Second)
				}
				want := 10 // the pauses are 1, 2, 4 s and so on
				if flaps {
					want = 30 // five repairs may reset the pause
				}
				if invitations < 5 || invitations > want {
					t.Errorf("%d invitations in 10 min, want 5 to %d", invitations, want)
				}
			})
		})
	}
}

func TestLeaderInvitesOnlyMissingRunsAtALimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, ms := startFive(t)
		leader := ms[0]
		for run, want := range map[string]string{ms[1].cfg.Meta.Run: "", "": "", "another run": leader.addr} {
			if got := leader.Invite("n1", run); got != want {
				t.Errorf("run %q: got %q, want %q", run, got, want)
			}
		}
		invited := 0
		for i := range 5000 {
			time.Sleep(time.Second / 5000)
			if leader.Invite(fmt.Sprint("unknown-", i), "run") != "" {
				invited++
			}
		}
		if invited < inviteBurst || invited > inviteBurst+inviteRate {
			t.Errorf("%d invitations in one second, want %d to %d", invited, inviteBurst, inviteBurst+inviteRate)
		}
	})
}
