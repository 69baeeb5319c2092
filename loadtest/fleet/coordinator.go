package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/coordinator"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

const anyPort = "127.0.0.1:0"

// coordinatorJob configures the coordinator process. Port 0 in Listen selects a free port.
type coordinatorJob struct {
	Dir, Listen, Name string
	LeaseTTL          time.Duration
	// Join and Token are set for all coordinators but the first.
	Join  []string
	Token string
}

// RunCoordinator implements the child process that runs the coordinator under test. Its input is a coordinatorJob. It prints one
// line as soon as the coordinator is serving. When the input is closed, it stops the coordinator and removes the data directory.
func RunCoordinator(ctx context.Context, in io.Reader, out io.Writer, heap coordinator.Heap) error {
	signal.Ignore(syscall.SIGPIPE) // keep running after the parent exits, in order to remove the data directory
	var j coordinatorJob
	ctx, cancel, _, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	dir := j.Dir
	settings := coordinator.DefaultSettings()
	settings.LeaseTTL = j.LeaseTTL
	c, err := coordinator.New(coordinator.Config{
		DataDir: dir, Listen: j.Listen, HTTPListen: anyPort, GossipListen: anyPort, Advertise: "127.0.0.1", Name: j.Name,
		Join: j.Join, Token: j.Token, Settings: settings, Heap: heap, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.Run(ctx) })
	g.Go(func() error {
		for wake.Sleep(ctx, 20*time.Millisecond) {
			if _, err := os.Stat(filepath.Join(dir, "client.yaml")); err == nil {
				_, err := io.WriteString(out, "{}\n")
				return err
			}
		}
		return nil
	})
	err = errors.Join(g.Wait(), os.RemoveAll(dir))
	_ = os.Remove(filepath.Dir(dir)) // it works only for the last coordinator
	return err
}

// coordinators are the processes of the coordinators under test.
type coordinators struct {
	test *Test
	dir  string
	// running is keyed by the coordinator's name.
	running map[string]*harness.Child
}

// firstCoordinator is the name of the coordinator that creates the cluster, and so leads it.
const firstCoordinator = "loadtest"

// clientConfig returns the path of the admin's client config.
func (c *coordinators) clientConfig() string {
	return filepath.Join(c.dir, firstCoordinator, "client.yaml")
}

// start starts a coordinator and waits until it is serving. It sets j.Dir and j.LeaseTTL.
func (c *coordinators) start(j coordinatorJob) error {
	j.Dir = filepath.Join(c.dir, j.Name)
	j.LeaseTTL = c.test.cfg.LeaseTTL
	child, _, err := harness.StartReady("start the coordinator", c.test.cfg.CoordinatorArgv, c.test.coordinatorCPUs, j)
	if err == nil {
		c.running[j.Name] = child
	}
	return err
}

// addFollowers starts the other coordinators. They join after the pods are placed, because placing is much slower with them.
func (c *coordinators) addFollowers(ctx context.Context) error {
	target, conn, err := c.dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	for i := 2; i <= c.test.cfg.Coordinators; i++ {
		made, err := musterv1.NewClusterServiceClient(conn).CreateToken(ctx, &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_COORDINATOR})
		if err != nil {
			return fmt.Errorf("create a token: %w", err)
		}
		name := fmt.Sprintf("%s-coordinator-%d", firstCoordinator, i)
		if err := c.start(coordinatorJob{Name: name, Listen: anyPort, Join: []string{target.Server}, Token: made.GetToken()}); err != nil {
			return err
		}
	}
	return nil
}

func (c *coordinators) dial() (clientconfig.Context, *grpc.ClientConn, error) {
	target, err := harness.LoadContext(c.clientConfig())
	if err != nil {
		return target, nil, err
	}
	conn, err := target.Dial()
	return target, conn, err
}

// leader returns the admin's credentials, and the name of the coordinator that leads.
func (c *coordinators) leader(ctx context.Context) (clientconfig.Context, string, error) {
	target, conn, err := c.dial()
	if err != nil {
		return target, "", err
	}
	defer conn.Close()
	list, err := musterv1.NewCoordinatorServiceClient(conn).ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{})
	for _, one := range list.GetCoordinators() {
		if one.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER {
			return target, one.GetName(), nil
		}
	}
	return target, "", fmt.Errorf("find the leader: %w", cmp.Or(err, errors.New("there is none")))
}

// stop stops all coordinators, and removes their data. A killed one has left its directory behind.
func (c *coordinators) stop() error {
	for _, child := range c.running {
		child.CloseStdin() // all at once, or the last ones would wait for a quorum
	}
	for _, child := range c.running {
		_ = child.Stop() // the measurements are complete
	}
	return os.RemoveAll(c.dir)
}
