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

	"github.com/musterhq/muster/agent/supervisor"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/hosts"
)

// Machines is a cluster whose nodes can be lost and come back, for a program that measures that: on loopback, or with a host for
// each part. One goroutine at a time may use it.
type Machines struct {
	d       *Cluster
	join    string
	conn    *grpc.ClientConn
	drained sync.WaitGroup
	// agents are those that nobody has killed, by their node.
	agents map[string]startedAgent
}

// startedAgent is an agent and when it was.
type startedAgent struct {
	*child
	at time.Time
}

// maxConcurrentStarts is how many agents start at a time: more would take the processors from each other, and from those that run.
func maxConcurrentStarts() int { return max(4, 2*runtime.NumCPU()) }

// NewMachines checks cfg, of which Program, Dir, Nodes and Host count: nothing else is touched. Logs go to log.
func NewMachines(cfg Config, log io.Writer) (*Machines, error) {
	d, err := New(Config{
		Program: cfg.Program, Dir: cfg.Dir, Nodes: cfg.Nodes, AgentFlags: []string{"--images", "ignore"}, FreePorts: true, Host: cfg.Host,
	}, nil, log, log)
	if err != nil {
		return nil, err
	}
	return &Machines{d: d, agents: map[string]startedAgent{}}, nil
}

// Start starts the cluster and returns, once every node is Ready, an admin's connection, which Stop closes. Stop must follow, also
// after an error.
func (m *Machines) Start(ctx context.Context) (*grpc.ClientConn, error) {
	m.drained.Go(func() { // ends with Stop: that a part has ended is no news here
		for range m.d.exited {
		}
	})
	if len(m.d.cfg.Host) > 0 {
		names := []string{"coordinator"}
		for i := range m.d.cfg.Nodes {
			names = append(names, nodeName(i))
		}
		var err error
		if m.d.hosts, err = hosts.New(m.d.cfg.Host, names...); err != nil {
			return nil, err
		}
	}
	addresses, err := m.d.startCoordinator(ctx)
	if err != nil {
		return nil, err
	}
	m.join = addresses.Listen
	target, err := m.d.writeContext()
	if err != nil {
		return nil, err
	}
	if m.conn, err = target.Dial(m.dialer()...); err != nil {
		return nil, err
	}
	token, err := m.d.createToken(ctx, musterv1.NewClusterServiceClient(m.conn))
	if err != nil {
		return nil, err
	}
	nodes := musterv1.NewNodeServiceClient(m.conn)
	for i := range m.d.cfg.Nodes {
		if before := i - maxConcurrentStarts(); before >= 0 {
			if err := m.d.waitForNode(ctx, nodes, m.d.children[1+before]); err != nil {
				return nil, err
			}
		}
		if err := m.start(nodeName(i), token); err != nil {
			return nil, err
		}
	}
	return m.conn, m.d.waitForNodes(ctx, nodes)
}

// dialer has a connection to the coordinator begin on its own host, if it has one: this process is on none.
func (m *Machines) dialer() []grpc.DialOption {
	if m.d.hosts == nil {
		return nil
	}
	return []grpc.DialOption{grpc.WithContextDialer(func(ctx context.Context, addr string) (conn net.Conn, err error) {
		err = m.d.hosts.Do("coordinator", func() (err error) {
			conn, err = (&net.Dialer{}).DialContext(ctx, "tcp", addr)
			return err
		})
		return conn, err
	})}
}

func (m *Machines) start(node, token string) error {
	if err := m.d.startAgent(node, m.join, token); err != nil {
		return err
	}
	m.agents[node] = startedAgent{m.d.children[len(m.d.children)-1], time.Now()}
	return nil
}

// nodeProcesses finds the processes of a node, in the order in which they should die.
func (m *Machines) nodeProcesses(node string) ([]process, error) {
	dir := m.d.dir(node)
	return findProcesses(singleDir(dir), dir)
}

// Kill ends all processes of a node, as a machine that loses its power. It calls first just before the first of them.
func (m *Machines) Kill(ctx context.Context, node string, first func()) error {
	delete(m.agents, node)
	n, err := kill(ctx, func() ([]process, error) {
		found, err := m.nodeProcesses(node)
		if first != nil && len(found) > 0 {
			first()
			first = nil
		}
		return found, err
	})
	if err == nil && n == 0 {
		return fmt.Errorf("nothing of %s was running", node)
	}
	return err
}

// Hang stops all processes of a node, as a machine that stands still. It calls first just before the first of them.
func (m *Machines) Hang(ctx context.Context, node string, first func()) error {
	stopped := map[processID]bool{}
	for ctx.Err() == nil {
		found, err := m.nodeProcesses(node)
		if err != nil {
			return err
		}
		fresh := 0
		for _, p := range found {
			id := processID{p.pid, p.start}
			if stopped[id] {
				continue
			}
			if stopped[id] = true; first != nil {
				first()
				first = nil
			}
			fresh++
			if err := p.signal(unix.SIGSTOP); err != nil {
				return fmt.Errorf("stop process %d: %w", p.pid, err)
			}
		}
		switch { // what was about to be started when its parent was stopped is found the next time
		case len(stopped) == 0:
			return fmt.Errorf("nothing of %s was running", node)
		case fresh == 0:
			return nil
		}
	}
	return ctx.Err()
}

// processID names a process for good.
type processID struct {
	pid   int
	start string
}

// Wake has the processes of a node that hangs go on.
func (m *Machines) Wake(node string) error {
	found, err := m.nodeProcesses(node)
	if err != nil {
		return err
	}
	for _, p := range found {
		if err := p.signal(unix.SIGCONT); err != nil {
			return fmt.Errorf("wake process %d: %w", p.pid, err)
		}
	}
	return nil
}

// Cut takes a node's network away: nothing comes or goes, and all there runs on. It calls first just before. Only nodes with hosts
// have one of their own.
func (m *Machines) Cut(_ context.Context, node string, first func()) error {
	if m.d.hosts == nil {
		return fmt.Errorf("%s has no network of its own", node)
	}
	first()
	return m.d.hosts.Cut(node)
}

// Heal undoes Cut.
func (m *Machines) Heal(node string) error { return m.d.hosts.Heal(node) }

// Boot starts the agent of a node that was killed, with the data that it had.
func (m *Machines) Boot(node string) error { return m.start(node, "") }

// restartAfter is how soon after its start an agent that has ended is started again.
const restartAfter = 500 * time.Millisecond

// Mend starts agents again that have ended by themselves, as a machine's service manager does: another process of this machine may
// have got the port that a killed agent had, for as long as it needs it.
func (m *Machines) Mend() error {
	for node, a := range m.agents {
		if m.d.checkRunning(a.child) != nil && time.Since(a.at) > restartAfter {
			m.d.logf("%s has ended (%s) and is started again", node, a.exitStatus())
			if err := m.start(node, ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// Stop kills whatever of the cluster runs, at once.
func (m *Machines) Stop(ctx context.Context) error {
	if m.conn != nil {
		m.conn.Close()
	}
	var err error
	if m.d.hosts != nil {
		err = m.d.hosts.Close() // with all that runs on them
	}
	_, killed := kill(context.WithoutCancel(ctx), m.d.processes)
	for _, p := range m.d.children {
		<-p.done
	}
	m.d.waiters.Wait()
	close(m.d.exited)
	m.drained.Wait()
	return errors.Join(err, killed)
}

// Discard kills what a cluster in dir has left, and takes dir away with all that is in it.
func Discard(ctx context.Context, dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if _, err := kill(context.WithoutCancel(ctx), func() ([]process, error) { return clusterProcesses(dir) }); err != nil {
		return err
	}
	if err := cleanKernel(dir); err != nil {
		return err
	}
	return supervisor.RemoveAll(dir)
}
