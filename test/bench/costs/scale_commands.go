package costs

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// memoryInterval is the time between two readings of a client's memory. The kernel's ru_maxrss
	// can't replace them, because a child starts with the peak of its parent.
	memoryInterval = 20 * time.Millisecond
	// warmUp is the time from the start of a watcher or a tab to the window. They read all objects
	// in that time.
	warmUp = 5 * time.Second
	// listings is how often a row repeats its list. One garbage collection of the coordinator can
	// cost as much as one list, so a single list would measure chance.
	listings = 10
)

// clientProcess is a muster command on the host of a cluster.
type clientProcess struct {
	cmd *exec.Cmd
	// exited is closed when the process has ended. Only then may stdout be read.
	exited chan struct{}
	stdout strings.Builder
	stderr harness.TailBuffer
}

// startClient starts a command, which is killed when ctx ends.
func (c *scaleCluster) startClient(ctx context.Context, args ...string) (*clientProcess, error) {
	env := []string{"MUSTER_CONFIG=" + c.servers.config(c.lab)}
	argv := append([]string{c.servers.build.installedPath()}, args...)
	p := &clientProcess{cmd: c.lab.command(ctx, c.host, env, argv...), exited: make(chan struct{})}
	p.cmd.Stdout = &p.stdout
	p.cmd.Stderr = &p.stderr
	if err := c.lab.hosts.Start(c.host, p.cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", commandName(argv), err)
	}
	c.lab.background.Go(func() {
		_ = p.cmd.Wait() // ProcessState has the result
		close(p.exited)
	})
	return p, nil
}

// stop kills the process. It returns an error if the process has exited by itself.
func (p *clientProcess) stop() error {
	_ = p.cmd.Process.Kill() // fails if the process has ended
	<-p.exited
	if p.cmd.ProcessState.Exited() {
		return p.exitError()
	}
	return nil
}

func (p *clientProcess) exitError() error {
	return fmt.Errorf("%v has ended (%v): %s", p.cmd, p.cmd.ProcessState, strings.TrimSpace(p.stderr.String()))
}

// clientCost is the CPU time of a command, and the peak of its resident memory.
type clientCost struct {
	cpu       time.Duration
	peakBytes int64
}

func (p *clientProcess) wait() (cost clientCost) {
	for {
		select {
		case <-p.exited:
			cost.cpu = p.cmd.ProcessState.UserTime() + p.cmd.ProcessState.SystemTime()
			return cost
		case <-time.After(memoryInterval):
			usage, _ := harness.ProcessUsage(p.cmd.Process.Pid) // zero if the process has just ended
			cost.peakBytes = max(cost.peakBytes, usage.RSS)
		}
	}
}

// expect runs a command. It fails unless the command succeeds, and prints a text n times.
func (c *scaleCluster) expect(ctx context.Context, n int, text string, args ...string) (clientCost, error) {
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	p, err := c.startClient(ctx, args...)
	if err != nil {
		return clientCost{}, err
	}
	cost := p.wait()
	if !p.cmd.ProcessState.Success() {
		return cost, p.exitError()
	}
	if got := strings.Count(p.stdout.String(), text); got != n {
		return cost, fmt.Errorf("muster %s has printed %q %d times, want %d", strings.Join(args, " "), text, got, n)
	}
	return cost, nil
}

// submit runs "apply" or "delete", which must print the confirmation for each manifest.
func (c *scaleCluster) submit(ctx context.Context, command, confirmation string, manifests ...string) (clientCost, error) {
	if err := c.lab.writeFile(c.host, manifestFile, strings.Join(manifests, "")); err != nil {
		return clientCost{}, err
	}
	return c.expect(ctx, len(manifests), confirmation, command, "-f", manifestFile)
}

func millis(d time.Duration) float64 { return harness.Millis(d.Microseconds()) }

// measureApply includes the work for the first verdicts.
func (c *scaleCluster) measureApply(ctx context.Context, n int) (float64, error) {
	used, err := c.coordinatorCPU(func() error { return c.growTo(ctx, n, smallChecks) })
	if err != nil {
		return 0, err
	}
	_, err = c.expect(ctx, n, " Up ", "get", "checks")
	return millis(used), err
}

func (c *scaleCluster) measureTable(ctx context.Context, n int) (float64, error) {
	cost, err := c.expect(ctx, n, " Up ", "get", "checks")
	return millis(cost.cpu), err
}

func (c *scaleCluster) measureYAML(ctx context.Context, n int) (float64, error) {
	cost, err := c.expect(ctx, n, "kind: Check\n", "get", "checks", "-o", "yaml")
	return float64(cost.peakBytes) / (1 << 20), err
}

// measureDelete includes the work that the coordinator does after the command has ended.
func (c *scaleCluster) measureDelete(ctx context.Context, n int) (float64, error) {
	var cost clientCost
	used, err := c.coordinatorCPU(func() (err error) {
		if cost, err = c.submit(ctx, "delete", " deleted", smallChecks.manifests(c.deleted, c.deleted+n)...); err != nil {
			return err
		}
		return c.awaitQuiet(ctx)
	})
	if err != nil {
		return 0, err
	}
	c.deleted += n
	_, err = c.expect(ctx, c.created-c.deleted, " Up ", "get", "checks")
	return millis(cost.cpu + used), err
}

// listOf returns the measurement of "muster get", whose table must have a text in each line. The
// cost is the mean of all listings.
func listOf(kind, text string) func(*scaleCluster, context.Context, int) (float64, error) {
	return func(c *scaleCluster, ctx context.Context, n int) (float64, error) {
		used, err := c.coordinatorCPU(func() error {
			for range listings {
				if _, err := c.expect(ctx, n, text, "get", kind); err != nil {
					return err
				}
			}
			return nil
		})
		return millis(used / listings), err
	}
}

func (c *scaleCluster) measureOutage(ctx context.Context, n int) (float64, error) {
	watcher, err := c.startClient(ctx, "get", "checks", "--watch")
	if err != nil {
		return 0, err
	}
	if err := sleep(ctx, warmUp); err != nil {
		return 0, err
	}
	cost, err := c.measureWindow(ctx, c.coordinatorPID)
	if err != nil {
		return 0, err
	}
	if err := watcher.stop(); err != nil {
		return 0, err
	}
	if output := watcher.stdout.String(); !strings.Contains(output, " Down ") {
		return 0, fmt.Errorf("the watcher has printed no check that is Down: %.500q", output)
	}
	_, err = c.expect(ctx, n, " Down ", "get", "targets")
	return cost, err
}
