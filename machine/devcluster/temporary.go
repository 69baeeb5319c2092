package devcluster

import (
	"cmp"
	"context"
	"io"
	"path/filepath"
	"runtime"
	"slices"
	"sync"

	"google.golang.org/grpc"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/sys/dirtree"
	"github.com/musterhq/muster/machine/teardown"
)

// Temporary is the cluster of a load test. It has one coordinator and no web page. It is not safe
// for concurrent use.
type Temporary struct {
	cluster *Cluster
	join    string
	conn    *grpc.ClientConn
	drained sync.WaitGroup
}

// maxConcurrentStarts returns how many agents may start at the same time. The limit leaves enough
// CPU for the agents that are already running.
func maxConcurrentStarts() int { return max(4, 2*runtime.NumCPU()) }

// NewTemporary validates cfg and returns a cluster that is not started yet. It uses only
// cfg.Program, cfg.Dir and cfg.Nodes. If hosts is nil, the servers use loopback. Their output goes
// to log.
func NewTemporary(cfg Config, hosts Hosts, log io.Writer) (*Temporary, error) {
	d, err := New(Config{
		Program: cfg.Program, Dir: cfg.Dir, Nodes: cfg.Nodes, Coordinators: 1, AgentFlags: []string{"--images", "ignore"}, FreePorts: true,
	}, nil, log, log)
	if err != nil {
		return nil, err
	}
	d.hosts = cmp.Or(hosts, d.hosts)
	return &Temporary{cluster: d}, nil
}

// Start starts the cluster, waits until all nodes are Ready, and returns an admin connection. The
// caller must call Stop, even after an error. Stop closes the connection.
func (t *Temporary) Start(ctx context.Context, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	// A load test may kill servers on purpose. Discard the notifications of their exits.
	t.drained.Go(func() {
		for range t.cluster.exited {
		}
	})
	addresses, target, err := t.cluster.startCoordinators(ctx)
	if err != nil {
		return nil, err
	}
	t.join = addresses.Listen
	if err := t.cluster.writeContext(target); err != nil {
		return nil, err
	}
	if t.conn, err = target.Dial(options...); err != nil {
		return nil, err
	}
	token, err := t.cluster.createToken(ctx, t.conn, musterv1.Role_ROLE_NODE, t.cluster.cfg.Nodes)
	if err != nil {
		return nil, err
	}
	nodes := musterv1.NewNodeServiceClient(t.conn)
	for i := range t.cluster.cfg.Nodes {
		if before := i - maxConcurrentStarts(); before >= 0 {
			if err := t.cluster.waitForNode(ctx, nodes, t.cluster.agents()[before]); err != nil {
				return nil, err
			}
		}
		if err := t.cluster.startAgent(nodeName(i), t.join, token); err != nil {
			return nil, err
		}
	}
	return t.conn, t.cluster.waitForNodes(ctx, nodes)
}

// Restart starts the agent of a node again, with its old data directory.
func (t *Temporary) Restart(node string) error { return t.cluster.startAgent(node, t.join, "") }

// Exited reports whether all agents that were started for the node have exited.
func (t *Temporary) Exited(node string) bool {
	return !slices.ContainsFunc(t.cluster.children, func(p *child) bool { return p.name == node && !p.exited() })
}

// Stop kills all processes of the cluster without a grace period.
func (t *Temporary) Stop(ctx context.Context) error {
	if t.conn != nil {
		t.conn.Close()
	}
	_, err := teardown.Kill(context.WithoutCancel(ctx), t.cluster.processes)
	for _, p := range t.cluster.children {
		<-p.done
	}
	t.cluster.waiters.Wait()
	close(t.cluster.exited)
	t.drained.Wait()
	return err
}

// Discard kills the remaining processes of the cluster in dir and removes dir with all its
// contents.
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
