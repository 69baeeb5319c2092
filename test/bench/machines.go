package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/machine/devcluster"
	"github.com/musterhq/muster/machine/teardown"
	"github.com/musterhq/muster/test/bench/simhost"
)

// machines implements failover.Machines. The servers run on loopback or on simulated hosts. It is
// not safe for concurrent use.
type machines struct {
	cluster *devcluster.Temporary
	dir     string
	log     io.Writer
	// hosts has one host per server. It is nil if the servers use loopback.
	hosts *simhost.Net
	// started has the nodes that should run, with the time of their last start.
	started map[string]time.Time
}

// coordinator is the name of the cluster's only coordinator, and of its host.
const coordinator = "coordinator"

// newMachines returns a cluster that is not started yet. With initArgv, each server gets a
// simulated host; see simhost.New. The caller must call Stop.
func newMachines(cfg devcluster.Config, initArgv []string, log io.Writer) (_ *machines, err error) {
	m := &machines{dir: cfg.Dir, log: log, started: map[string]time.Time{}}
	names := []string{coordinator}
	for i := range cfg.Nodes {
		node := fmt.Sprint("node-", i+1)
		names = append(names, node)
		m.started[node] = time.Now()
	}
	var hosts devcluster.Hosts
	if initArgv != nil {
		// The measured build may be one without a tunnel, which needs a flat network.
		if m.hosts, err = simhost.New(initArgv, simhost.Fabric{Shape: simhost.Flat}, names...); err != nil {
			return nil, err
		}
		hosts = simulatedHosts{m.hosts}
	}
	if m.cluster, err = devcluster.NewTemporary(cfg, hosts, log); err != nil {
		return nil, errors.Join(err, m.closeHosts())
	}
	return m, nil
}

// simulatedHosts implements devcluster.Hosts. It boots a host when its server starts.
type simulatedHosts struct{ *simhost.Net }

func (h simulatedHosts) Start(name string, cmd *exec.Cmd) error {
	if err := h.Boot(name); err != nil {
		return err
	}
	cmd.Env = append(cmd.Env, "NO_PROXY=*") // a simulated host cannot reach any proxy
	return h.Net.Start(name, cmd)
}

// Start connects from inside the coordinator's simulated host, because this process has no route to
// that host.
func (m *machines) Start(ctx context.Context) (*grpc.ClientConn, error) {
	if m.hosts == nil {
		return m.cluster.Start(ctx)
	}
	return m.cluster.Start(ctx, grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		return m.hosts.Dial(ctx, coordinator, addr)
	}))
}

func (m *machines) nodeProcesses(node string) ([]teardown.Process, error) {
	return teardown.Find(filepath.Join(m.dir, node))
}

// Kill kills all processes of a node. Its kernel still responds. It calls onFault just before it
// sends the first signal.
func (m *machines) Kill(ctx context.Context, node string, onFault func()) error {
	delete(m.started, node)
	n, err := teardown.Kill(ctx, func() ([]teardown.Process, error) {
		found, err := m.nodeProcesses(node)
		if onFault != nil && len(found) > 0 {
			onFault()
			onFault = nil
		}
		return found, err
	})
	if err == nil && n == 0 {
		return fmt.Errorf("%s has no running processes", node)
	}
	return err
}

// Hang pauses all processes of a node with SIGSTOP. It calls onFault just before it sends the first
// signal.
func (m *machines) Hang(ctx context.Context, node string, onFault func()) error {
	stopped := map[teardown.ID]bool{}
	for ctx.Err() == nil {
		found, err := m.nodeProcesses(node)
		if err != nil {
			return err
		}
		fresh := 0
		for _, p := range found {
			if stopped[p.ID] {
				continue
			}
			stopped[p.ID] = true
			if onFault != nil {
				onFault()
				onFault = nil
			}
			fresh++
			if err := p.Signal(unix.SIGSTOP); err != nil {
				return fmt.Errorf("stop process %d: %w", p.PID, err)
			}
		}
		switch { // loop until no new process is found, because a process may fork just before it is stopped
		case len(stopped) == 0:
			return fmt.Errorf("%s has no running processes", node)
		case fresh == 0:
			return nil
		}
	}
	return ctx.Err()
}

// Wake resumes the processes of a node that Hang has paused.
func (m *machines) Wake(node string) error {
	found, err := m.nodeProcesses(node)
	if err != nil {
		return err
	}
	for _, p := range found {
		if err := p.Signal(unix.SIGCONT); err != nil {
			return fmt.Errorf("wake process %d: %w", p.PID, err)
		}
	}
	return nil
}

// Cut calls onFault and then disconnects a node from the network. Its processes keep running.
func (m *machines) Cut(_ context.Context, node string, onFault func()) error {
	if m.hosts == nil {
		return fmt.Errorf("%s has no separate network", node)
	}
	onFault()
	return m.hosts.Cut(node)
}

// PowerOff calls onFault and then powers a node's host off. No FIN or RST leaves the host.
func (m *machines) PowerOff(_ context.Context, node string, onFault func()) error {
	if m.hosts == nil {
		return fmt.Errorf("%s has no separate network", node)
	}
	delete(m.started, node)
	onFault()
	return m.hosts.Kill(node)
}

// Heal reconnects a node that Cut has disconnected.
func (m *machines) Heal(node string) error { return m.hosts.Heal(node) }

// BlockUDP drops all UDP packets between the simulated hosts, except those of the pods' tunnel.
func (m *machines) BlockUDP() error {
	return m.hosts.SetFirewall(simhost.Rule{Protocol: simhost.UDP, Port: spec.TunnelPort, Allow: true}, simhost.Rule{Protocol: simhost.UDP})
}

// Boot starts the agent of a killed node again.
func (m *machines) Boot(node string) error {
	m.started[node] = time.Now()
	return m.cluster.Restart(node)
}

// restartAfter is the minimum time from an agent's start until RestartExited may restart it.
const restartAfter = 500 * time.Millisecond

// RestartExited acts like a service manager: it restarts agents that have exited unexpectedly. For
// example, an agent can exit right after Boot because another process is temporarily using its
// port.
func (m *machines) RestartExited() error {
	for node, at := range m.started {
		if m.cluster.Exited(node) && time.Since(at) > restartAfter {
			fmt.Fprintf(m.log, "%s has exited; restarting it\n", node)
			if err := m.Boot(node); err != nil {
				return err
			}
		}
	}
	return nil
}

// Stop kills all processes of the cluster without a grace period.
func (m *machines) Stop(ctx context.Context) error {
	return errors.Join(m.closeHosts(), m.cluster.Stop(ctx))
}

func (m *machines) closeHosts() error {
	if m.hosts == nil {
		return nil
	}
	return m.hosts.Close()
}
