package peers

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
)

// maxRemoved limits Roster.Removed. The oldest IDs are dropped.
const maxRemoved = 100

// RosterKey is the key under which the store keeps the Roster, as JSON.
var RosterKey = store.Key{Family: store.Config, Name: "coordinators"}

// Roster lists the coordinators of the cluster.
type Roster struct {
	// Members is sorted by name. With the embedded etcd, a coordinator is added here before it
	// joins Raft, and is removed here after it has left Raft.
	Members []Member `json:"Members"`
	// Removed has the IDs of removed coordinators.
	Removed []string `json:"Removed"`

	revision int64
}

// Member is one coordinator. The leader creates the entry at a join, and the coordinator completes
// it at each start.
type Member struct {
	// ID identifies the coordinator. With the embedded etcd, it is the result of RaftID. With an
	// external etcd, it equals Directory.
	ID string `json:"ID"`
	// Directory is the ID of the coordinator's data directory.
	Directory string `json:"Directory"`
	Name      string `json:"Name"`
	// Address is the HOST:PORT of the coordinator's API. Gossip is the HOST:PORT of its gossip
	// listener.
	Address string `json:"Address"`
	Gossip  string `json:"Gossip"`
	// Version is the coordinator's version. It is empty until the coordinator has started for the
	// first time.
	Version string `json:"Version"`
	// RotationStep is the step of the CA rotation (trust.Authority.Step) with which the coordinator
	// has started.
	RotationStep int `json:"RotationStep,omitempty"`
}

// RaftID converts the ID of a member of the embedded etcd to the ID of the coordinator that runs
// this member.
func RaftID(id uint64) string { return strconv.FormatUint(id, 16) }

func (m Member) raftID() uint64 {
	// Parsing can't fail, because raftID is called only with the embedded etcd, where m.ID comes
	// from RaftID.
	id, _ := strconv.ParseUint(m.ID, 16, 64)
	return id
}

// ReadRoster returns the roster in a view. It is empty before the first coordinator has registered.
func ReadRoster(v *store.View) (r Roster, err error) {
	if rec := v.Lookup(RosterKey); rec != nil {
		r.revision = rec.Revision
		err = rec.DecodeJSON(&r)
	}
	return r, err
}

// roster is like ReadRoster, but decodes each revision only once. Do not modify the result.
func (p *Peers) roster(view *store.View) (*Roster, error) {
	record := view.Lookup(RosterKey)
	if known := p.decoded.Load(); known != nil && record != nil && known.revision == record.Revision {
		return known, nil
	}
	r, err := ReadRoster(view)
	if err == nil {
		p.decoded.Store(&r)
	}
	return &r, err
}

// Members returns the coordinators, sorted by name. The caller may modify the result.
func (p *Peers) Members() []Member {
	r, _ := p.roster(p.deps.Cache.View()) // Run reports the error
	return slices.Clone(r.Members)
}

// hasOthers reports whether the roster has more than one coordinator.
func (p *Peers) hasOthers(view *store.View) bool {
	r, _ := p.roster(view) // Run reports the error
	return len(r.Members) > 1
}

// Leads implements election.Raft.
func (p *Peers) Leads() bool { return p.deps.Raft.Leads() }

// Alone implements election.Raft.
func (p *Peers) Alone() bool {
	r, err := p.roster(p.deps.Cache.View())
	return err == nil && len(r.Members) <= 1 && len(r.Removed) == 0 && p.deps.Raft.Alone()
}

func (r *Roster) addresses() (all []string) {
	for _, m := range r.Members {
		all = append(all, m.Address)
	}
	return all
}

func (r *Roster) find(match func(Member) bool) (Member, bool) {
	if i := slices.IndexFunc(r.Members, match); i >= 0 {
		return r.Members[i], true
	}
	return Member{}, false
}

func (r *Roster) put(m Member) {
	r.Members = append(slices.DeleteFunc(r.Members, func(old Member) bool { return old.ID == m.ID }), m)
	slices.SortFunc(r.Members, func(a, b Member) int { return strings.Compare(a.Name, b.Name) })
	r.Removed = slices.DeleteFunc(r.Removed, func(id string) bool { return id == m.ID })
}

func (r *Roster) remove(id string) {
	r.Members = slices.DeleteFunc(r.Members, func(m Member) bool { return m.ID == id })
	r.Removed = append(r.Removed[max(0, len(r.Removed)+1-maxRemoved):], id)
}

// updateRoster calls change with the current roster, stores the result, and waits until the cache
// has it. After a conflict, it starts again.
func (p *Peers) updateRoster(ctx context.Context, s store.Store, change func(*Roster) error) error {
	for {
		view := p.deps.Cache.View()
		was, _ := ReadRoster(view)
		r, err := ReadRoster(view)
		if err == nil {
			err = change(&r)
		}
		if err != nil || reflect.DeepEqual(r, was) {
			return err
		}
		revision, err := s.Commit(ctx, store.Swap(RosterKey, r.revision, store.EncodeJSON(r)))
		if err != nil && !errors.Is(err, store.ErrConflict) {
			return fmt.Errorf("write %s: %w", RosterKey, err)
		}
		if waitErr := p.deps.Cache.Wait(ctx, revision); waitErr != nil || err == nil {
			return waitErr
		}
	}
}

// ErrRefused means that a coordinator can't be part of the cluster with its current flags.
var ErrRefused = errors.New("refused")

// Register enters this coordinator in the roster, or updates its entry. It needs a quorum, and a
// cache that is ready.
func (p *Peers) Register(ctx context.Context, s store.Store, self Member) error {
	if raft := p.deps.Raft; raft != nil && !raft.Alone() {
		if err := raft.Advertise(ctx, self.Address); err != nil {
			return fmt.Errorf("tell the other members this address: %w: %w", store.ErrUnknown, err)
		}
	}
	return p.updateRoster(ctx, s, func(r *Roster) error {
		if slices.Contains(r.Removed, self.ID) {
			// This coordinator was removed from the cluster. Do not add it again. Peers.Run reports
			// the removal.
			return nil
		}
		if other, taken := r.find(func(m Member) bool { return m.Name == self.Name && m.ID != self.ID }); taken {
			if was, ok := r.find(func(m Member) bool { return m.ID == self.ID }); ok {
				return fmt.Errorf("%w: --name %s belongs to another coordinator: this data directory has --name %s", ErrRefused, self.Name, was.Name)
			}
			// With an external etcd, a coordinator with a new data directory may take the name of
			// an old one that can't be running.
			// That is certain if both have the same address, or if the cluster has no leader.
			otherMayRun := other.Address != self.Address && p.deps.Cache.View().Lookup(election.Key) != nil
			if p.deps.Raft != nil || otherMayRun {
				return nameTaken(other)
			}
			r.remove(other.ID)
		}
		r.put(self)
		return nil
	})
}

func nameTaken(by Member) error {
	return fmt.Errorf(`%w: --name %s belongs to the coordinator at %s: choose another name, or replace that one after `+
		`"muster delete coordinator %[2]s"`, ErrRefused, by.Name, by.Address)
}
