// Package teardown finds and ends the processes of servers on this machine, and removes what a node
// has left in the kernel. It identifies a server by its data directory, so it needs no cooperation
// from the server. It deletes no data.
package teardown

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

// StopNode ends all processes of the agent with this data directory, and removes what they have
// left in the kernel. The processes of pods get SIGTERM, and SIGKILL after the grace period. The
// files in the directory stay.
func StopNode(ctx context.Context, dataDir string, grace time.Duration) error {
	if !datadir.Is(dataDir) {
		return nil
	}
	set := singleDir(dataDir)
	find := func() ([]Process, error) { return Find(dataDir) }
	found, err := find()
	for _, p := range found {
		// Send no SIGTERM to the node's guard process and DNS server, because the pods need both
		// while they stop. Kill ends these two processes later.
		if r := p.role(set); r != roleGuard && r != roleDNS {
			err = errors.Join(err, p.Signal(syscall.SIGTERM))
		}
	}
	isPod := func(p Process) bool { return p.role(set) == rolePod }
	// After SIGTERM, a supervisor (the parent process of a pod's containers) exits when its last
	// container has exited. Wait for that until the grace period ends.
	end := time.Now().Add(grace)
	for err == nil && slices.ContainsFunc(found, isPod) && time.Now().Before(end) {
		if !wake.Sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
		found, err = find()
	}
	if err == nil {
		_, err = Kill(ctx, find)
	}
	if err != nil {
		return err
	}
	return CleanNode(dataDir)
}

// CleanNode removes the mounts, cgroups, routes and nftables rules of a node that has no processes.
func CleanNode(dataDir string) error {
	agent.UnmountVolumes(dataDir)
	groups, err := cgroup.New(cgroup.Config{DataDir: dataDir})
	if err != nil {
		return err
	}
	_, err = groups.Sweep(func(string) bool { return false }, 2*time.Second)
	groups.Close()
	if err != nil {
		return err
	}
	if err := agent.CleanNetwork(dataDir); !errors.Is(err, agent.ErrNoIdentity) {
		return err
	}
	return nil
}
