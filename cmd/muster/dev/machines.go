package dev

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/muster/teardown"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/dirtree"
	"github.com/musterhq/muster/test/bench/simhost"
)

// Machines is the cluster of the failover load test. The test can kill, pause, disconnect and restore its nodes. The servers run
// on loopback or on simulated hosts. Machines is not safe for concurrent use.
type Machines struct {
	cluster *Cluster
	join    string
	conn    *grpc.ClientConn
	drained sync.WaitGroup
	// agents maps node names to their agents. The Kill method removes the entry of the killed node.
	agents map[string]startedAgent
}

// startedAgent is an agent process and its start time.
type startedAgent struct {
	*child
	startedAt time.Time
}

// maxConcurrentStarts returns how many agents may start at the same time. The limit leaves enough CPU for the agents that are
// already running.
func maxConcurrentStarts() int { return max(4, 2*runtime.NumCPU()) }

// NewMachines validates cfg and returns a cluster that is not started yet. It uses only cfg.Program, cfg.Dir, cfg.Nodes and
// cfg.Host. The output of all servers goes to log.
func NewMachines(cfg Config, log io.Writer) (*Machines, error) {
	d, err := New(Config{
		Program: cfg.Program, Dir: cfg.Dir, Nodes: cfg.Nodes, Coordinators: 1, AgentFlags: []string{"--images", "ignore"},
		FreePorts: true, Host: cfg.Host,
	}, nil, log, log)
	if err != nil {
		return nil, err
	}
	return &Machines{cluster: d, agents: map[string]startedAgent{}}, nil
}

// Start starts the cluster, waits until all nodes are Ready, and returns an admin connection. The caller must call Stop, even
// after an error. Stop closes the connection.
func (m *Machines) Start(ctx context.Context) (*grpc.ClientConn, error) {
	m.drained.Go(func() { // ignore server exits, which are expected in this test
		for range m.cluster.exited {
		}
	})
	if len(m.cluster.cfg.Host) > 0 {
		names := []string{"coordinator"}
		for i := range m.cluster.cfg.Nodes {
			names = append(names, nodeName(i))
		}
		var err error
		if m.cluster.hosts, err = simhost.New(m.cluster.cfg.Host, names...); err != nil {
			return nil, err
		}
	}
	addresses, target, err := m.cluster.startCoordinators(ctx)
	if err != nil {
		return nil, err
	}
	m.join = addresses.Listen
	if err := m.cluster.writeContext(target); err != nil {
		return nil, err
	}
	if m.conn, err = target.Dial(m.dialer()...); err != nil {
		return nil, err
	}
	token, err := m.cluster.createToken(ctx, m.conn, musterv1.Role_ROLE_NODE, m.cluster.cfg.Nodes)
	if err != nil {
		return nil, err
	}
	nodes := musterv1.NewNodeServiceClient(m.conn)
	for i := range m.cluster.cfg.Nodes {
		if before := i - maxConcurrentStarts(); before >= 0 {
			if err := m.cluster.waitForNode(ctx, nodes, m.cluster.agents()[before]); err != nil {
				return nil, err
			}
		}
		if err := m.start(nodeName(i), token); err != nil {
			return nil, err
		}
	}
	return m.conn, m.cluster.waitForNodes(ctx, nodes)
}

// dialer returns gRPC options that dial from inside the coordinator's simulated host, because this process has no route to that
// host. It returns nil if the servers use loopback.
func (m *Machines) dialer() []grpc.DialOption {
	if m.cluster.hosts == nil {
		return nil
	}
	return []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (conn net.Conn, err error) {
		err = m.cluster.hosts.Do("coordinator", func() (err error) {
			conn, err = (&net.Dialer{}).DialContext(ctx, "tcp", addr)
			return err
		})
		return conn, err
	})}
}

func (m *Machines) start(node, token string) error {
	if err := m.cluster.startAgent(node, m.join, token); err != nil {
		return err
	}
	m.agents[node] = startedAgent{m.cluster.children[len(m.cluster.children)-1], time.Now()}
	return nil
}

// nodeProcesses returns the processes of a node, in the order in which they should be killed.
func (m *Machines) nodeProcesses(node string) ([]teardown.Process, error) {
	dir := m.cluster.dir(node)
	return teardown.Find(dir)
}

// Kill kills all processes of a node, like a power failure. It calls onFault just before it sends the first signal.
func (m *Machines) Kill(ctx context.Context, node string, onFault func()) error {
	delete(m.agents, node)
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

// Hang pauses all processes of a node with SIGSTOP. It calls onFault just before it sends the first signal.
func (m *Machines) Hang(ctx context.Context, node string, onFault func()) error {
	stopped := map[teardown.ID]bool{}
	for ctx.Err() == nil {
		found, err := m.nodeProcesses(node)
		if err != nil {
			return err
		}
		fresh := 0
		for _, p := range found {
			id := p.ID
			if stopped[id] {
				continue
			}
			if stopped[id] = true; onFault != nil {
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
func (m *Machines) Wake(node string) error {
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

// Cut calls onFault and then disconnects a node from the network. Its processes keep running. Cut requires Config.Host.
func (m *Machines) Cut(_ context.Context, node string, onFault func()) error {
	if m.cluster.hosts == nil {
		return fmt.Errorf("%s has no separate network", node)
	}
	onFault()
	return m.cluster.hosts.Cut(node)
}

// Heal reconnects a node that Cut has disconnected.
func (m *Machines) Heal(node string) error { return m.cluster.hosts.Heal(node) }

// Boot starts the agent of a killed node again. The agent reuses its data directory.
func (m *Machines) Boot(node string) error { return m.start(node, "") }

// restartAfter is the minimum time from an agent's start until RestartExited may restart it.
const restartAfter = 500 * time.Millisecond

// RestartExited acts like a service manager: it restarts agents that have exited unexpectedly. For example, an agent can exit
// right after Boot because another process is temporarily using its port.
func (m *Machines) RestartExited() error {
	for node, a := range m.agents {
		if a.exited() && time.Since(a.startedAt) > restartAfter {
			m.cluster.logf("%s exited (%s); restarting it", node, a.exitStatus())
			if err := m.start(node, ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// Stop kills all processes of the cluster without a grace period.
func (m *Machines) Stop(ctx context.Context) error {
	if m.conn != nil {
		m.conn.Close()
	}
	var err error
	if m.cluster.hosts != nil {
		err = m.cluster.hosts.Close() // also kills the processes on the hosts
	}
	_, killed := teardown.Kill(context.WithoutCancel(ctx), m.cluster.processes)
	for _, p := range m.cluster.children {
		<-p.done
	}
	m.cluster.waiters.Wait()
	close(m.cluster.exited)
	m.drained.Wait()
	return errors.Join(err, killed)
}

// Discard kills the remaining processes of the cluster in dir and removes dir with all its contents.
func Discard(ctx context.Context, dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if _, err := teardown.Kill(context.WithoutCancel(ctx), func() ([]teardown.Process, error) { return clusterProcesses(dir) }); err != nil {
		return err
	}
	if err := cleanKernel(dir); err != nil {
		return err
	}
	return dirtree.RemoveAll(dir)
}
