package membership

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"golang.org/x/time/rate"

	"github.com/musterhq/muster/internal/wake"
)

// A member can't see that the others have declared it dead, but the leader can. So the leader invites such a member to
// join again, in three steps:
//  1. The agent sends the result of RunToConfirm with each lease renewal.
//  2. The leader passes that value to Invite, and returns any invitation in its response.
//  3. The agent passes the invitation to AcceptInvitation.

const (
	// inviteRate and inviteBurst limit the leader's invitations per second. If the leader's own member list is wrong,
	// it would otherwise invite the whole fleet at once. With 5,000 members, a join costs the leader about 20 ms of CPU
	// time, and only 11 member lists fit into maxStreamBytes.
	inviteRate, inviteBurst = 5, 10
	// spreadTime is how long a new member waits before it accepts invitations. In that time, gossip can tell the leader
	// about its first join.
	spreadTime = 3 * time.Second
	// maxInvitationPause is the longest pause of a member after an invitation. The pause doubles from minRejoin.
	maxInvitationPause = 5 * time.Minute
	// stableTime is how long a member must get no invitation before its pause is reset to minRejoin. During a lasting
	// partition, each join makes the member alive, until the others declare it dead again and a new invitation follows.
	// That cycle takes less than a minute, so it does not reset the pause.
	stableTime = 2 * time.Minute
	// During a pause, a member pings repairSample other members once per repairInterval, to notice when the network is
	// repaired.
	repairSample, repairInterval = 8, time.Second
	// missedPings is the number of consecutive pings that a member must miss to count as unreachable. One missed ping
	// may be packet loss.
	missedPings = 2
	// repairBurst is the number of times that a repair of the network may reset the pause in quick succession. After
	// that, one reset is allowed per maxInvitationPause.
	repairBurst = 3
)

// RunToConfirm returns this member's Meta.Run while the member would accept an invitation. It returns "" for the first 3 s, and during
// the pause after an invitation. So a member that backs off does not use up the leader's invitations.
func (m *Membership) RunToConfirm() string {
	if !m.invitable.Load() {
		return ""
	}
	return m.cfg.Meta.Run
}

// Invite decides whether the named member must join again. That is the case unless the local list shows the member as
// alive with the given Meta.Run. Invite then returns this member's address, through which the other should join.
// Otherwise, it returns "".
//
// It also returns "" if run is empty, or if the rate limit is reached: 5 invitations per second, after a burst of 10.
func (m *Membership) Invite(name, run string) string {
	if run == "" {
		return ""
	}
	member, _ := m.Member(name)
	confirmed := member.State == Alive && member.Meta.Run == run
	if confirmed || !m.inviteLimit.Allow() {
		return ""
	}
	return m.addr
}

// AcceptInvitation makes this member join through the HOST:PORT address from the leader's Invite. It does not block, and does
// nothing while RunToConfirm returns "".
func (m *Membership) AcceptInvitation(address string) {
	select {
	case m.invitations <- address:
	default:
	}
}

// followInvitations joins once for each invitation, until ctx ends. The pause after a join doubles while invitations keep coming, and
// ends early when the network is repaired.
func (m *Membership) followInvitations(ctx context.Context, list *memberlist.Memberlist) error {
	if !wake.Sleep(ctx, spreadTime) {
		return nil
	}
	repairs := rate.NewLimiter(rate.Every(maxInvitationPause), repairBurst)
	pause := minRejoin
	var watched []watchedMember
	for {
		began := time.Now()
		address, ok := m.awaitInvitation(ctx)
		if !ok {
			return nil
		}
		if time.Since(began) > stableTime {
			pause = minRejoin
		}
		announce(list)
		if err := m.join(list, address); err != nil {
			m.deps.Log.Debug("gossip: cannot join through the leader", "address", address, "err", err)
		}
		// Choose the members to watch only for the first pause. Later pauses keep them and their counts of missed
		// pings, so that they also notice a repair that happened during the join.
		if pause == minRejoin {
			watched = m.sample(repairSample)
		}
		if m.pauseUntilRepair(ctx, pause, watched, repairs) {
			pause = minRejoin
		} else {
			pause = min(2*pause, maxInvitationPause)
		}
	}
}

// awaitInvitation returns the address in the next invitation, or false when ctx ends.
func (m *Membership) awaitInvitation(ctx context.Context) (address string, ok bool) {
	m.invitable.Store(true)
	defer m.invitable.Store(false)
	select {
	case <-ctx.Done():
		return "", false
	case address = <-m.invitations:
		return address, true
	}
}

// watchedMember is a member that is pinged to detect a repair of the network.
type watchedMember struct {
	Member
	// missed counts the pings since its last answer.
	missed int
}

// pauseUntilRepair waits for the pause, and reports whether a repair of the network has ended it early. The limiter keeps a flapping
// link from ending every pause.
func (m *Membership) pauseUntilRepair(ctx context.Context, pause time.Duration, watched []watchedMember, repairs *rate.Limiter) bool {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	ticker := time.NewTicker(repairInterval)
	defer ticker.Stop()
	for {
		repaired := m.pingWatched(watched)
		if repaired && repairs.Allow() {
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-ticker.C:
		}
	}
}

// pingWatched pings the members concurrently, and updates their counts of missed pings. It reports whether a member has
// answered that was unreachable before. It takes at most 250 ms.
func (m *Membership) pingWatched(watched []watchedMember) bool {
	var repaired atomic.Bool
	var pinging sync.WaitGroup
	for i := range watched {
		pinging.Go(func() {
			w := &watched[i]
			if _, err := m.ping(w.Name, w.Address); err != nil {
				w.missed++
				return
			}
			if w.missed >= missedPings {
				repaired.Store(true)
			}
			w.missed = 0
		})
	}
	pinging.Wait()
	return repaired.Load()
}

// sample returns up to n arbitrary other members that have not left. They may be dead.
func (m *Membership) sample(n int) []watchedMember {
	m.mu.Lock()
	defer m.mu.Unlock()
	var sample []watchedMember
	for _, member := range m.members {
		if len(sample) == n {
			break
		}
		if member.Name != m.cfg.Name && member.State != Left {
			sample = append(sample, watchedMember{Member: member})
		}
	}
	return sample
}
