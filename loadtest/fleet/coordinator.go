package fleet

import (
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
	// Join has the addresses of the cluster to join, and Token is the join token. Both are empty
	// for the first coordinator, which creates the cluster.
	Join  []string
	Token string
}

// RunCoordinator implements the child process that runs the coordinator under test. Its input is a
// coordinatorJob. It prints one line as soon as the coordinator is serving. When the input is
// closed, it stops the coordinator and removes its data and its log.
func RunCoordinator(ctx context.Context, in io.Reader, out io.Writer, heap coordinator.Heap) error {
	signal.Ignore(syscall.SIGPIPE) // keep running after the parent exits, in order to remove the data directory
	var j coordinatorJob
	ctx, cancel, _, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	dir := j.Dir
	log, err := os.OpenFile(dir+".log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	settings := coordinator.DefaultSettings()
	settings.LeaseTTL = j.LeaseTTL
	c, err := coordinator.New(coordinator.Config{
		DataDir: dir, Listen: j.Listen, HTTPListen: anyPort, GossipListen: anyPort, Advertise: "127.0.0.1", Name: j.Name,
		Join: j.Join, Token: j.Token, Settings: settings, Heap: heap, Log: slog.New(slog.NewTextHandler(log, nil)),
	})
	if err != nil {
		return err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return c.Run(ctx) })
	g.Go(func() error {
		for {
			if !wake.Sleep(ctx, 20*time.Millisecond) {
				return nil
			}
			if _, err := os.Stat(filepath.Join(dir, "client.yaml")); err == nil {
				_, err := io.WriteString(out, "{}\n")
				return err
			}
		}
	})
	if err := g.Wait(); err != nil {
		fmt.Fprintln(log, err)
		return err
	}
	err = errors.Join(os.RemoveAll(dir), os.Remove(log.Name()))
	// Remove the common parent directory. That succeeds only for the last coordinator, when the
	// directory is empty.
	_ = os.Remove(filepath.Dir(dir))
	return err
}

// coordinators are the processes of the coordinators under test.
type coordinators struct {
	test *Test
	dir  string
	// children and pids are keyed by the coordinator's name. A killed coordinator is removed from
	// pids, but stays in children.
	children map[string]*harness.Child
	pids     map[string]int
	// tokens has a join token for each follower.
	tokens []string
}

// firstCoordinator is the name of the coordinator that creates the cluster. That coordinator is
// also the first leader.
const firstCoordinator = "loadtest"

// clientConfig returns the path of the admin's client config.
func (c *coordinators) clientConfig() string {
	return filepath.Join(c.dir, firstCoordinator, "client.yaml")
}

// start starts a coordinator and waits until it is serving. It sets j.Dir and j.LeaseTTL.
func (c *coordinators) start(ctx context.Context, j coordinatorJob) error {
	j.Dir = filepath.Join(c.dir, j.Name)
	j.LeaseTTL = c.test.cfg.LeaseTTL
	child, err := harness.Start(c.test.cfg.CoordinatorArgv, c.test.coordinatorCPUs, j)
	if err != nil {
		return err
	}
	c.children[j.Name] = child
	c.pids[j.Name] = child.PID()
	ctx, cancel := context.WithTimeout(ctx, phaseGrace)
	defer cancel()
	defer context.AfterFunc(ctx, child.Kill)()
	if child.Receive(&struct{}{}) != nil {
		return fmt.Errorf("start coordinator %s within %v: %w", j.Name, phaseGrace, child.ExitError())
	}
	return nil
}

// followersPerStep is how many coordinators join together. Each agent then opens a connection to
// each of them. With four at once, these TLS handshakes would take more than a core, which the
// test's coordinators and agents have to share.
const followersPerStep = 2

// addFollowers starts followersPerStep more coordinators. The test calls it only after the pods are
// placed, because placing pods is much slower with several coordinators.
func (c *coordinators) addFollowers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, phaseGrace)
	defer cancel()
	target, err := harness.LoadContext(c.clientConfig())
	if err != nil {
		return err
	}
	// Create all tokens before any follower starts. Once a follower has joined, an election can
	// break the connection.
	isFirstStep := len(c.children) == 1
	if isFirstStep {
		if err := c.createTokens(ctx, target); err != nil {
			return err
		}
	}
	for range followersPerStep {
		name := fmt.Sprintf("%s-coordinator-%d", firstCoordinator, len(c.children)+1)
		token := c.tokens[len(c.children)-1]
		if err := c.start(ctx, coordinatorJob{Name: name, Listen: anyPort, Join: []string{target.Server}, Token: token}); err != nil {
			return err
		}
	}
	return nil
}

func (c *coordinators) createTokens(ctx context.Context, target clientconfig.Context) error {
	conn, err := target.Dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	for range c.test.cfg.Coordinators - 1 {
		made, err := musterv1.NewClusterServiceClient(conn).CreateToken(ctx, &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_COORDINATOR})
		if err != nil {
			return fmt.Errorf("create a token: %w", err)
		}
		c.tokens = append(c.tokens, made.GetToken())
	}
	return nil
}

const (
	// throttleDivisor sets the CPU limit of the method throttle: all coordinators together get
	// 1/throttleDivisor of a core.
	throttleDivisor = 10
	// throttleStep is how often the method throttle reads the coordinators' CPU time. With this
	// value, busy coordinators get to run about every 100 ms, as they would under a cgroup's CPU
	// quota.
	throttleStep = 5 * time.Millisecond
)

// throttle limits the coordinators together to a tenth of a core, for the given time. It sends
// SIGSTOP whenever they have used more than that, and SIGCONT otherwise. A cgroup could set the
// same limit, but would need root privileges.
func (c *coordinators) throttle(ctx context.Context, length time.Duration) {
	defer c.signal(syscall.SIGCONT)
	before := c.cpu()
	began := time.Now()
	for time.Since(began) < length {
		if !wake.Sleep(ctx, throttleStep) {
			return
		}
		if c.cpu()-before > time.Since(began)/throttleDivisor {
			c.signal(syscall.SIGSTOP)
		} else {
			c.signal(syscall.SIGCONT)
		}
	}
}

func (c *coordinators) cpu() (sum time.Duration) {
	for _, pid := range c.pids {
		// This can't fail, because even a dead child process exists until its parent has waited for
		// it.
		u, _ := harness.ProcessUsage(pid)
		sum += u.CPU
	}
	return sum
}

func (c *coordinators) signal(s syscall.Signal) {
	for _, pid := range c.pids {
		_ = syscall.Kill(pid, s)
	}
}

// stop kills all coordinators, because a graceful shutdown is slow if a coordinator is overloaded.
// It removes their data directories, but keeps their logs.
func (c *coordinators) stop() (err error) {
	for name, child := range c.children {
		child.Kill()
		_ = child.Stop() // the error only says that the process was killed
		err = errors.Join(err, os.RemoveAll(filepath.Join(c.dir, name)))
	}
	return err
}
