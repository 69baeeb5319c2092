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

// A member can't see that the others have declared it dead, but the leader can. So the leader
// invites such a member to join again, in three steps:
//  1. The agent sends the result of RunToConfirm with each lease renewal.
//  2. The leader passes that value to Invite, and returns any invitation in its response.
//  3. The agent passes the invitation to AcceptInvitation.

const (
	// inviteRate is the number of invitations to join again that the leader may send per second.
	// inviteBurst is the number that it may send at once. Without this limit, a leader with a wrong
	// member list would invite the whole fleet at once. With 5,000 members, a join costs the leader
	// about 20 ms of CPU time, and only 11 member lists fit into maxStreamBytes.
	inviteRate, inviteBurst = 5, 10
	// spreadTime is how long a new member ignores the leader's invitations to join again. In that
	// time, gossip can carry the news of the member's first join to the leader.
	spreadTime = 3 * time.Second
	// maxInvitationPause is the longest time for which a member ignores further invitations after
	// it has followed one. This pause starts at minRejoin, and doubles with each invitation.
	maxInvitationPause = 5 * time.Minute
	// stableTime is how long a member must get no invitation before its pause between invitations
	// is reset to minRejoin. A lasting partition must not reset the pause. During such a partition,
	// the member joins, is declared dead again, and gets a new invitation. That cycle takes less
	// than a minute, which is shorter than stableTime.
	stableTime = 2 * time.Minute
	// repairSample is the number of other members that a member pings while it ignores invitations.
	// The answers show when the network works again. repairInterval is the time between these
	// pings.
	repairSample, repairInterval = 8, time.Second
	// missedPings is the number of consecutive pings that a member must miss to count as
	// unreachable. One missed ping may be packet loss.
	missedPings = 2
	// repairBurst limits how often a member may end its pause between invitations early, because
	// the network works again. It may do so repairBurst times in quick succession, and after that
	// once per maxInvitationPause.
	repairBurst = 3
)

// RunToConfirm returns this member's Meta.Run, the random ID of this process. The agent sends it to
// the leader. If the leader does not list this process as alive, it invites the member to join
// again. RunToConfirm returns "" while the member ignores invitations: for the first 3 s, and
// during the pause after an invitation. So such a member does not use up the leader's rate limit
// for invitations.
func (m *Membership) RunToConfirm() string {
	if !m.invitable.Load() {
		return ""
	}
	return m.cfg.Meta.Run
}

// Invite decides whether the named member must join the gossip again. The parameter run is that
// member's Meta.Run. If the local list shows the member as alive with this value, Invite returns
// "". Otherwise it returns the local address, through which the named member should join.
//
// Invite also returns "" if the parameter run is empty, or if the rate limit is reached: 5
// invitations per second, after a burst of 10.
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

// AcceptInvitation makes this member join through the HOST:PORT address from the leader's Invite.
// It does not block, and does nothing while RunToConfirm returns "".
func (m *Membership) AcceptInvitation(address string) {
	select {
	case m.invitations <- address:
	default:
	}
}

// followInvitations joins the cluster again each time the leader invites this member, until ctx
// ends. After each join, it ignores invitations for a pause. The pause doubles while invitations
// keep coming, and ends early when the network works again.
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
		// During the pause, some members are pinged to notice when the network works again. Choose
		// them only for the first pause. Later pauses keep the same members and their counts of
		// missed pings, so that a recovery during the join is noticed too.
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

// pauseUntilRepair waits until the pause is over, or until a watched member that was unreachable
// answers again. It reports whether such an answer has ended the pause early. The rate limiter
// repairs keeps a flapping link from ending every pause.
func (m *Membership) pauseUntilRepair(ctx context.Context, pause time.Duration, watched []watchedMember, repairs *rate.Limiter) bool {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	ticker := time.NewTicker(repairInterval)
	defer ticker.Stop()
	for {
		repaired := m.pingWatched(context.WithoutCancel(ctx), watched)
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

// pingWatched pings the members concurrently, and updates their counts of missed pings. It reports
// whether a member has answered that was unreachable before. It takes at most 250 ms and a round
// trip.
func (m *Membership) pingWatched(ctx context.Context, watched []watchedMember) bool {
	var repaired atomic.Bool
	var pinging sync.WaitGroup
	for i := range watched {
		pinging.Go(func() {
			w := &watched[i]
			if !m.ping(ctx, w.Name).Reached() {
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
