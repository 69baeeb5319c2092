package membership

import (
	"context"
	"math/rand/v2"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// minRejoin is the shortest delay between two attempts to join the cluster. maxRejoin is the
	// longest delay. The attempts are repeated because memberlist stops contacting a member that it
	// has declared dead. That member has to join again by itself.
	minRejoin, maxRejoin = time.Second, 30 * time.Second
	// maxSeeds limits how many seeds (addresses of known members) one attempt to join dials. Each
	// dead seed delays the attempt by 2 s.
	maxSeeds = 5
)

// NotifyMerge implements memberlist.MergeDelegate. During a join, it receives the other member's
// list from before that join.
//
// If this member has restarted at a new address, the list may still have the old address. The other
// member then rejects the new address until it has declared the old address dead. NotifyMerge
// records this case, so that keepJoined repeats the join.
func (e *events) NotifyMerge(list []*memberlist.Node) error {
	for _, n := range list {
		departed := n.State == memberlist.StateDead || n.State == memberlist.StateLeft
		if n.Name == e.cfg.Name && n.Address() != e.addr && !departed {
			e.addressRejected.Store(true)
		}
	}
	return nil
}

// Rejoin contacts the addresses from Config.Seeds immediately, until one answers, and resets the
// retry backoff. Call it when the local network recovers. After a long partition, both sides
// consider each other dead until one of them rejoins.
func (m *Membership) Rejoin() {
	wake.Notify(m.rejoin)
}

// keepJoined joins the cluster through one seed (an address from Config.Seeds), at startup and
// after Rejoin. A join is expensive, because it exchanges the full member lists. So keepJoined
// repeats a successful join only if the seed has rejected this member's address, and for about 30 s
// at most.
//
// keepJoined also keeps trying each seed that is not a live member. Contact with one live seed is
// not enough, because each side of a partition may have a live seed.
func (m *Membership) keepJoined(ctx context.Context, list *memberlist.Memberlist) error {
	pause := minRejoin
	accepted := false
	for {
		seeds := m.seeds()
		missing := m.missing(seeds)
		candidates := missing
		if !accepted && pause < maxRejoin {
			live := slices.DeleteFunc(seeds, func(seed string) bool { return slices.Contains(missing, seed) })
			candidates = slices.Concat(missing, live)
		}
		for _, seed := range candidates[:min(len(candidates), maxSeeds)] {
			if ctx.Err() != nil {
				return nil
			}
			m.addressRejected.Store(false)
			err := m.join(list, seed)
			if err == nil {
				accepted = !m.addressRejected.Load()
				break
			}
			m.deps.Log.Debug("gossip: a seed does not answer", "seed", seed, "err", err)
		}
		m.prune(time.Now())
		select {
		case <-ctx.Done():
			return nil
		case <-m.rejoin:
			announce(list)
			pause = minRejoin
			accepted = false
		case <-time.After(pause):
			pause = min(2*pause, maxRejoin)
		}
	}
}

// join exchanges the member lists with the member at an address.
func (m *Membership) join(list *memberlist.Memberlist, address string) error {
	if _, err := list.Join([]string{address}); err != nil {
		return err
	}
	if !m.joined.Swap(true) {
		announceOnlySelf(list)
	}
	return nil
}

// announceOnlySelf replaces all queued broadcasts with one that announces this member. Call it only
// after the first join.
//
// During the first join, every member is new to memberlist, so it queues a broadcast about each of
// them. These broadcasts are useless, because the cluster already knows all members. With 5,000
// members, sending them takes 7 minutes. They also delay the message with which a restarted member
// replaces its earlier run.
func announceOnlySelf(list *memberlist.Memberlist) {
	// memberlist 0.7.0 does not export the field with its broadcast queue, so get the field by
	// reflection. The queue's type is exported, and is safe for concurrent use.
	field := reflect.ValueOf(list).Elem().FieldByName("broadcasts")
	if !field.IsValid() || field.Type() != reflect.TypeFor[*memberlist.TransmitLimitedQueue]() {
		return
	}
	(*memberlist.TransmitLimitedQueue)(field.UnsafePointer()).Reset()
	announce(list)
}

// announce raises this member's incarnation number (memberlist's version number of a member's
// state), and queues a broadcast of it. Members that have declared this member dead accept it again
// only with a higher number. A join alone is not enough: it raises the number only if the contacted
// member still lists this member as dead.
func announce(list *memberlist.Memberlist) {
	// UpdateNode queues the broadcast and then waits until it is sent. The short timeout skips that
	// wait.
	_ = list.UpdateNode(time.Nanosecond)
}

// seeds returns the addresses through which this member can join the cluster, in random order. It
// omits the member's own address.
func (m *Membership) seeds() []string {
	if m.cfg.Seeds == nil {
		return nil
	}
	seeds := slices.DeleteFunc(slices.Clone(m.cfg.Seeds()), func(s string) bool { return s == m.addr })
	rand.Shuffle(len(seeds), func(i, j int) { seeds[i], seeds[j] = seeds[j], seeds[i] })
	return seeds
}

// missing returns the addresses at which there is no live member.
func (m *Membership) missing(addresses []string) []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	addresses = slices.Clone(addresses)
	for _, member := range m.members {
		if i := slices.Index(addresses, member.Address); i >= 0 && member.State == Alive {
			addresses = slices.Delete(addresses, i, i+1)
		}
	}
	return addresses
}
