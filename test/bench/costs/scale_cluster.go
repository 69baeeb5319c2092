package costs

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

// Ports on the host of a scaleCluster.
const targetPort, flappingPort, webhookPort, pagePort = 8001, 8002, 8003, 8004

const (
	// scaleTimeout limits a command, and each wait for all targets.
	scaleTimeout = 10 * time.Minute
	// A coordinator is quiet if it takes less than quietCPU in quietWindow.
	quietCPU, quietWindow = 150 * time.Millisecond, 3 * time.Second
	// manifestFile is the input of "apply" and "delete" on a host.
	manifestFile = "/run/checks.yaml"
)

// checkShape describes the checks of a cluster.
type checkShape struct {
	targets int
	period  time.Duration
}

var (
	// smallChecks are probed rarely, so that a command is nearly all the work of the coordinator.
	smallChecks = checkShape{targets: 1, period: time.Hour}
	largeChecks = checkShape{targets: 1000, period: ScalePeriod}
)

// manifests returns one YAML document for each check. The checks have the targets with the numbers
// from first to end-1, each on its own loopback address.
func (s checkShape) manifests(first, end int) (all []string) {
	for ; first < end; first += s.targets {
		var urls []string
		for i := first; i < min(first+s.targets, end); i++ {
			urls = append(urls, fmt.Sprintf(`"tcp://127.%d.%d.%d:%d"`, 1+i/250/250, i/250%250, 1+i%250, targetPort))
		}
		spec := fmt.Sprintf("targets: [%s], periodSeconds: %.0f, alertAfterSeconds: 5", strings.Join(urls, ", "), s.period.Seconds())
		all = append(all, checkManifest(fmt.Sprint("c", first), spec))
	}
	return all
}

func checkManifest(name, spec string) string {
	return fmt.Sprintf("---\napiVersion: muster.dev/v1\nkind: Check\nmetadata: {name: %s}\nspec: {%s}\n", name, spec)
}

// scaleCluster is a coordinator and an outpost on one host, with their targets and a webhook. The
// targets and the webhook show the cluster's progress, so a wait costs the coordinator nothing.
type scaleCluster struct {
	lab      *lab
	servers  installation
	host     string
	run, cpu int
	window   time.Duration

	coordinatorPID int
	// listener serves all targets.
	listener net.Listener
	// The targets with the numbers from deleted to created-1 exist.
	deleted, created int
	// probed and alerted have the targets that have had a connection, and a message at the webhook.
	probed, alerted targetSet
	// problems has the reasons why the current row is invalid.
	problems []string
}

func newScaleCluster(build program, run, cpu int, window time.Duration) *scaleCluster {
	host := fmt.Sprintf("%s-%d", build.name, run+1)
	return &scaleCluster{host: host, run: run, cpu: cpu, window: window, servers: installation{
		build: build, coordinatorHost: host, agentHost: host, outpost: true,
		coordinatorEnv: []string{fmt.Sprintf("MUSTER_COORDINATOR_WEBHOOK=http://127.0.0.1:%d/", webhookPort)},
	}}
}

// start returns when the outpost is Ready. The cluster has no checks then.
func (c *scaleCluster) start(ctx context.Context) (err error) {
	if c.listener, err = c.serveTargets(ctx, targetPort, &c.probed); err != nil {
		return err
	}
	hook, err := c.lab.listen(ctx, c.host, webhookPort)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: http.HandlerFunc(c.receiveAlerts), ReadHeaderTimeout: callTimeout}
	c.lab.background.Go(func() { c.lab.fail(server.Serve(hook)) })
	if err := c.servers.startServers(ctx, c.lab); err != nil {
		return err
	}
	for _, p := range c.lab.hosts.Processes(c.host) {
		if slices.Contains(p.Argv, "coordinator") {
			c.coordinatorPID = p.PID
		}
	}
	return await(ctx, startTimeout, "the outpost on "+c.host, func() error {
		_, err := c.expect(ctx, 1, " Ready", "get", "nodes")
		return err
	})
}

// serveTargets accepts and closes connections until the returned listener is closed.
func (c *scaleCluster) serveTargets(ctx context.Context, port int, probed *targetSet) (net.Listener, error) {
	listener, err := c.lab.listen(ctx, c.host, port)
	if err != nil {
		return nil, err
	}
	c.lab.background.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			probed.add(conn.LocalAddr().String())
			conn.Close()
		}
	})
	return listener, nil
}

func (c *scaleCluster) receiveAlerts(_ http.ResponseWriter, r *http.Request) {
	var message struct {
		Alerts []struct{ Labels map[string]string }
	}
	if err := json.NewDecoder(r.Body).Decode(&message); err != nil {
		c.lab.fail(fmt.Errorf("read a message at the webhook of %s: %w", c.host, err))
	}
	for _, alert := range message.Alerts {
		if alert.Labels["alertname"] == "CheckDown" {
			c.alerted.add(alert.Labels["instance"])
		}
	}
}

// growTo applies checks until the cluster has n targets. It returns when each target has been
// probed, and the coordinator is quiet.
func (c *scaleCluster) growTo(ctx context.Context, n int, shape checkShape) error {
	manifests := shape.manifests(c.created, c.deleted+n)
	if len(manifests) == 0 {
		return nil
	}
	if _, err := c.submit(ctx, "apply", " created", manifests...); err != nil {
		return err
	}
	c.created = c.deleted + n
	if err := c.probed.await(ctx, "the first attempts", c.created); err != nil {
		return err
	}
	return c.awaitQuiet(ctx)
}

// failAll closes the port of the targets, and returns when the webhook has an alert for each.
func (c *scaleCluster) failAll(ctx context.Context) error {
	c.listener.Close()
	return c.alerted.await(ctx, "the alerts", c.created-c.deleted)
}

func (c *scaleCluster) awaitQuiet(ctx context.Context) error {
	for range scaleTimeout / quietWindow {
		used, err := c.coordinatorCPU(func() error { return sleep(ctx, quietWindow) })
		if err != nil || used < quietCPU {
			return err
		}
	}
	return fmt.Errorf("the coordinator is still busy after %v", scaleTimeout)
}

// coordinatorCPU returns the CPU time that the coordinator takes during a call of work.
func (c *scaleCluster) coordinatorCPU(work func() error) (time.Duration, error) {
	before, err := harness.ProcessUsage(c.coordinatorPID)
	if err != nil {
		return 0, err
	}
	if err := work(); err != nil {
		return 0, err
	}
	after, err := harness.ProcessUsage(c.coordinatorPID)
	return after.CPUSince(before), err
}

// measureWindow returns the CPU time of a process in one window, in ms per second.
func (c *scaleCluster) measureWindow(ctx context.Context, pid int) (float64, error) {
	w, err := c.lab.measure(ctx, c.window, []string{c.host})
	if err != nil {
		return 0, err
	}
	c.problems = append(c.problems, w.problems...)
	for _, p := range w.byHost[c.host] {
		if p.PID == pid {
			return p.cpuMillisPerSecond(), nil
		}
	}
	return 0, fmt.Errorf("process %d has ended before the window", pid)
}

func sleep(ctx context.Context, d time.Duration) error {
	wake.Sleep(ctx, d)
	return ctx.Err()
}

// targetSet is a set of targets. It is safe for concurrent use.
type targetSet struct {
	mu  sync.Mutex
	has map[string]bool
}

func (s *targetSet) add(target string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.has == nil {
		s.has = map[string]bool{}
	}
	s.has[target] = true
}

// await waits until the set has n targets.
func (s *targetSet) await(ctx context.Context, what string, n int) error {
	return await(ctx, scaleTimeout, what, func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.has) < n {
			return fmt.Errorf("got those of %d targets, want %d", len(s.has), n)
		}
		return nil
	})
}
