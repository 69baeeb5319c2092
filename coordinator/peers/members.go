package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxMembers limits the coordinators of a cluster. Each one makes writes slower, and etcd
	// advises at most seven members.
	maxMembers = 7
	// changeTimeout limits a change of Raft's membership.
	changeTimeout = 5 * time.Second
)

var (
	// ErrQuorumRisk means that the removal of a coordinator would stop or endanger the cluster.
	ErrQuorumRisk = errors.New("its removal endangers the quorum")
	// ErrBusy means that a coordinator can't join now, because two others have joined and have no
	// vote yet. It may try again later.
	ErrBusy = errors.New("two other coordinators have no vote yet")
)

// Join implements PeerService.
func (f *Followers) Join(ctx context.Context, req *peerv1.JoinRequest) (*peerv1.JoinResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout+changeTimeout)
	defer cancel()
	var m Member
	var unreachable error
	locked := false
	defer func() {
		if locked {
			f.changing.Unlock()
		}
	}()
	resp, err := f.termDeps.Admit(ctx, req, func() (err error) {
		// Admit has checked the token. A caller without a valid one must not cause connections, or
		// delay other changes.
		if !locked {
			unreachable = f.reach(ctx, req)
			f.changing.Lock()
			locked = true
		}
		lost := func(s status) bool {
			return s.Name == req.GetName() && s.Address == req.GetAddress() && s.Directory != req.GetDirectory() && !s.reachable
		}
		if req.GetReplace() && unreachable != nil {
			return unreachable
		}
		if req.GetReplace() && slices.ContainsFunc(f.settled(), lost) {
			if err := f.remove(ctx, req.GetName(), false); err != nil {
				return err
			}
			f.deps.Log.Warn("replacing a coordinator that has lost its data directory", "name", req.GetName())
		}
		if m, err = f.newMember(req); err != nil {
			return err
		}
		return unreachable
	})
	if err == nil {
		err = f.updateRoster(ctx, f.term.Store(), func(r *Roster) error {
			r.put(m)
			return nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("coordinator %.80s: %w", req.GetName(), err)
	}
	if raft := f.deps.Raft; raft == nil {
		resp.Coordinators = (&Roster{Members: f.Members()}).addresses()
	} else {
		if err = raft.Advertise(ctx, f.cfg.Address); err == nil {
			err = raft.AddLearner(ctx, m.raftID(), m.Address)
		}
		if err != nil {
			return nil, fmt.Errorf("add the member of %s: %w: %w", m.Name, store.ErrUnknown, err)
		}
		resp.Coordinators = raft.Addresses()
	}
	f.deps.Log.Info("coordinator joined", "name", m.Name, "address", m.Address)
	return resp, nil
}

// newMember checks a join request against the list of coordinators, and returns the entry for the
// joining coordinator. A coordinator that has joined but never started may repeat its request, and
// keeps its ID.
func (f *Followers) newMember(req *peerv1.JoinRequest) (Member, error) {
	m := Member{ID: req.GetDirectory(), Directory: req.GetDirectory(), Name: req.GetName(), Address: req.GetAddress()}
	if f.deps.Raft != nil {
		m.ID = RaftID(rand.Uint64())
	}
	if validation.CheckNodeName(m.Directory) != "" {
		return m, fmt.Errorf("%w: directory: not an ID", ErrRefused)
	}
	others, learners := 0, 0
	for _, s := range f.statuses() {
		switch {
		case s.Directory == m.Directory && s.Version == "":
			m.ID = s.ID
			continue
		case s.Name == m.Name:
			return m, nameTaken(s.Member)
		case s.Address == m.Address, s.Directory == m.Directory:
			return m, fmt.Errorf(`%w: its address or data directory belongs to %s: to replace that one, run "muster delete coordinator %[2]s"`,
				ErrRefused, s.Name)
		case !s.votes:
			learners++
		}
		others++
	}
	if others >= maxMembers {
		return m, fmt.Errorf("%w: the cluster has %d coordinators, which is the limit", ErrRefused, others)
	}
	if learners >= store.MaxLearners {
		return m, fmt.Errorf(`%w: wait for them, or delete one that "muster get coordinators" shows as not started`, ErrBusy)
	}
	return m, nil
}

// checkAddress fails if the joining coordinator and the leader can't both reach each other.
func checkAddress(joining, leader string) error {
	loopback := func(address string) bool {
		host, _, _ := net.SplitHostPort(address)
		ip, _ := netip.ParseAddr(host)
		return ip.IsLoopback() || host == "localhost"
	}
	host, port, err := net.SplitHostPort(joining)
	_, ipErr := netip.ParseAddr(host)
	validHost := ipErr == nil || validation.CheckNodeName(host) == ""
	if err != nil || port == "" || !validHost {
		return fmt.Errorf("%w: --advertise %.80q: want an IP address, or a host name in lower case", ErrRefused, host)
	}
	if loopback(joining) != loopback(leader) {
		return fmt.Errorf("%w: it advertises %s and the leader %s: set --listen and --advertise so that they reach each other",
			ErrRefused, joining, leader)
	}
	return nil
}

// promote gives votes to learners that are in sync, so that the number of voters becomes or stays
// odd.
func (f *Followers) promote(ctx context.Context, all []status) {
	voters, _ := f.count(all)
	learners := slices.DeleteFunc(slices.Clone(all), func(s status) bool { return s.votes || !s.ready() })
	need := 1 + voters%2
	if len(learners) < need || !f.changing.TryLock() {
		return
	}
	defer f.changing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for _, s := range learners[:need] {
		for {
			if err := f.deps.Raft.Promote(ctx, s.raftID()); err == nil {
				break
			}
			if !wake.Sleep(ctx, 20*time.Millisecond) {
				// Give up for now. The next call counts the voters again.
				return
			}
		}
		f.deps.Log.Info("coordinator has a vote", "name", s.Name)
	}
}

// ListCoordinators implements CoordinatorService.
func (f *Followers) ListCoordinators(context.Context, *musterv1.ListCoordinatorsRequest) (*musterv1.ListCoordinatorsResponse, error) {
	return f.List(), nil
}

// DeleteCoordinator implements CoordinatorService.
func (f *Followers) DeleteCoordinator(ctx context.Context, req *musterv1.DeleteCoordinatorRequest) (
	*musterv1.DeleteCoordinatorResponse, error,
) {
	f.changing.Lock()
	defer f.changing.Unlock()
	if err := f.remove(ctx, req.GetName(), req.GetForce()); err != nil {
		return nil, fmt.Errorf("coordinator %.80q: %w", req.GetName(), err)
	}
	f.deps.Log.Info("coordinator removed", "name", req.GetName())
	return &musterv1.DeleteCoordinatorResponse{}, nil
}

func (f *Followers) remove(ctx context.Context, name string, force bool) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	all := f.settled()
	raft := f.deps.Raft
	i := slices.IndexFunc(all, func(s status) bool { return s.Name == name })
	if i < 0 {
		return store.ErrNotFound
	}
	gone := all[i]
	switch voters, spare := f.count(slices.Delete(all, i, i+1)); {
	case spare < 0:
		return fmt.Errorf(`%w: too few of the others are running ("muster get coordinators" shows them)`, ErrQuorumRisk)
	case raft != nil && voters == 2 && gone.votes && gone.reachable && !force:
		return fmt.Errorf("%w: two voters would be left, and the loss of either would stop the cluster", ErrQuorumRisk)
	case gone.self:
		f.HandOver(ctx, "it is being removed")
		return fmt.Errorf("it hands over first: %w", election.ErrNotLeader) // the caller repeats the call
	}
	if raft != nil {
		if err := raft.Remove(ctx, gone.raftID()); err != nil {
			return fmt.Errorf("%w: %w", store.ErrUnknown, err)
		}
	}
	// The roster changes last, so the call can be repeated after a failure.
	if err := f.termDeps.Revoke(ctx, name); err != nil {
		return err
	}
	return f.updateRoster(ctx, f.term.Store(), func(r *Roster) error {
		r.remove(gone.ID)
		return nil
	})
}
