package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/musterhq/muster/agent/lease"
	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

// joinedName returns the node's name in the agent's certificate, or "" if the agent has none.
func (m *machine) joinedName() string {
	own, err := identity.Load(m.dataFile(agent, "identity.pem"))
	if err != nil {
		return ""
	}
	return own.Principal().Name
}

// releaseName lets an agent that has never joined start under another name. Its failed start has
// reserved the data directory for the old name, which may have been taken.
func (m *machine) releaseName() error {
	dir := m.settings[agent]["data-dir"]
	if _, err := lease.DataDirID(dir); m.joined(agent) || !errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return datadir.RenameAgent(dir, m.Node)
}

// ownStatus returns this machine's coordinator as the leader sees it, and the number of
// coordinators that have a vote.
func (m *machine) ownStatus(ctx context.Context) (own *musterv1.Coordinator, voters int, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	addresses, err := datadir.ReadAddresses(m.settings[coordinator]["data-dir"])
	if err != nil {
		return nil, 0, err
	}
	c, err := client.FromConfig(m.dataFile(coordinator, "client.yaml"), "muster")
	if err != nil {
		return nil, 0, err
	}
	defer c.Close()
	list, err := c.Coordinators.ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{})
	if err != nil {
		return nil, 0, err
	}
	all := list.GetCoordinators()
	i := slices.IndexFunc(all, func(c *musterv1.Coordinator) bool { return c.GetAddress() == addresses.Listen })
	if i < 0 {
		return nil, 0, fmt.Errorf("the leader does not know the address %s", addresses.Listen)
	}
	for _, c := range all {
		if votes(c) {
			voters++
		}
	}
	return all[i], voters, nil
}

func votes(c *musterv1.Coordinator) bool {
	return c.GetRole() != musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER
}

// keepsCoordinator reports whether a running coordinator must be left alone. The cluster may need
// its vote for the quorum, so it restarts only if it has not finished its join, or for other
// settings. If other voters rely on it, it keeps its address, and restarts only if it may stop.
func (m *machine) keepsCoordinator(ctx context.Context) bool {
	if systemctl(ctx, "is-active", unit(coordinator)) != nil || !exists(m.dataFile(coordinator, "client.yaml")) {
		return false
	}
	changes := m.changes[coordinator]
	if len(changes) == 0 {
		return true
	}
	own, voters, err := m.ownStatus(ctx)
	if err != nil {
		return true
	}
	othersRelyOnIt := voters > 1 && own.GetReachable() && votes(own)
	moves := slices.Contains(changes, "advertise") || slices.Contains(changes, "listen")
	return othersRelyOnIt && (moves || !own.GetMayStop())
}

// awaitAddress waits until this machine's coordinator serves. It creates its cluster first, and
// publishes its addresses last.
func (m *machine) awaitAddress(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	for m.runningHost(coordinator) == "" {
		if !wake.Sleep(ctx, pollInterval) {
			return fmt.Errorf(`the coordinator has not finished its start: "journalctl -u %s" has its log`, unit(coordinator))
		}
	}
	return nil
}

// awaitLeader waits until the leader reaches this machine's coordinator. A leader of version 0.1.0
// adds a member without testing that.
func (m *machine) awaitLeader(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.Timeout)
	defer cancel()
	for {
		if own, _, _ := m.ownStatus(ctx); own.GetReachable() { // errors are normal while the coordinator starts
			return nil
		}
		if !wake.Sleep(ctx, pollInterval) {
			return fmt.Errorf(`the coordinator has joined, but has no contact with a leader: check the firewalls, or repeat this command `+
				`with another --advertise; "journalctl -u %s" has its log`, unit(coordinator))
		}
	}
}
