package peers

import (
	"context"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
)

// contender is one of the compared probers.
type contender struct {
	name, program string
	start         func(program string, l load, j peerJob, round int) (*runningProber, error)
}

// runningProber is a prober that has been started for a measurement.
type runningProber struct {
	// child is the prober's process, or a driver that has started it; see driverJob.
	child *harness.Child
	// pid identifies the process to measure.
	pid int
	// count reads the counters of the prober and of its target into f.
	count func(prober *harness.Child, target *targetServer, f *figures) error
}

// peerJob describes the targets of a prober.
type peerJob struct {
	Kind    string
	Targets int
	Period  time.Duration
	// The probes use consecutive addresses that start at Base, all with the same Port.
	Base netip.Addr
	Port int
	// Named means that the targets have host names in place of their addresses.
	Named bool `json:",omitempty"`
}

// driverJob configures a driver, which is a child process that starts a prober and gives it work.
type driverJob struct {
	peerJob
	// Module is a module of exporterConfig. An agent needs none.
	Module string
	// Program is the path of the prober, and CPU is the CPU to pin it to.
	Program string
	CPU     int
}

// targets returns the address of each target, or its URL for HTTP and HTTPS.
func (j *peerJob) targets() []string {
	all := make([]string, j.Targets)
	address := j.Base
	for i := range all {
		all[i] = netip.AddrPortFrom(address, uint16(j.Port)).String()
		if j.Named {
			all[i] = fmt.Sprintf("%s:%d", hostName(address), j.Port)
		}
		if strings.HasPrefix(j.Kind, "http") {
			all[i] = fmt.Sprintf("%s://%s/ready/%d", j.Kind, all[i], i)
		}
		address = address.Next()
	}
	return all
}

// windowMargin is the extra time that muster's prober measures before the benchmark's own
// measurement.
const windowMargin = 500 * time.Millisecond

func (p *comparison) startMuster(program string, l load, j peerJob, round int) (*runningProber, error) {
	if l.ofChecks() {
		driver, response, err := startPeer([]string{p.cfg.Self, agentChild}, p.otherCPUs, &driverJob{j, "", program, p.cpu})
		if err != nil {
			return nil, err
		}
		return &runningProber{driver, int(response["pid"]), queryAgent}, nil
	}
	engine, err := harness.Start([]string{program, "loadtest", "engine"}, []int{p.cpu}, &probes.EngineJob{
		Kind: l.Kind, Targets: l.Targets, Period: l.Period, Warmup: warmUp(musterName, l) - windowMargin,
		Duration: harness.MaxDuration, Seed: uint64(round + 1), Base: j.Base, Port: j.Port,
	})
	if err != nil {
		return nil, err
	}
	return &runningProber{engine, engine.PID(), queryEngine}, nil
}

// queryEngine stops engine, the process that runs muster's prober, and stores its measurements in
// f.
func queryEngine(engine *harness.Child, target *targetServer, f *figures) error {
	r, err := probes.ReadRun(engine, func(s probes.Sample) {
		if !s.WarmUp {
			engine.CloseStdin()
		}
	})
	if err != nil {
		return err
	}
	f.Reported = r.TotalAttempts
	f.Failed = r.Failed
	f.Missed = r.Missed
	f.LagP99 = r.Lag.P99
	return target.count(f) // the result has arrived, so probing has stopped
}

// queryAgent is like queryPeer. An agent reports its attempts in batches, so queryAgent waits up to
// a second for the next one.
func queryAgent(driver *harness.Child, target *targetServer, f *figures) error {
	err := queryPeer(driver, target, f)
	before := f.Reported
	for limit := time.Now().Add(time.Second); err == nil && f.Reported == before && time.Now().Before(limit); {
		time.Sleep(20 * time.Millisecond)
		err = queryPeer(driver, target, f)
	}
	return err
}

func (p *comparison) startKubelet(program string, _ load, j peerJob, _ int) (*runningProber, error) {
	prober, _, err := startPeer([]string{program}, []int{p.cpu}, j)
	if err != nil {
		return nil, err
	}
	return &runningProber{prober, prober.PID(), queryPeer}, nil
}

func (p *comparison) startBlackbox(program string, l load, j peerJob, _ int) (*runningProber, error) {
	scraper, response, err := startPeer([]string{p.cfg.Self, scrapeChild}, p.otherCPUs, &driverJob{j, l.Kind, program, p.cpu})
	if err != nil {
		return nil, err
	}
	return &runningProber{scraper, int(response["pid"]), queryPeer}, nil
}

// startPeer starts a child process, sends it the job, and returns the child's first response. That
// response means that the child is ready.
func startPeer(argv []string, cpus []int, job any) (*harness.Child, map[string]int64, error) {
	return harness.StartReady(argv[0]+" exited early", argv, cpus, job)
}

// answer runs in a child process. It prints the counts at once and for each query, until ctx ends;
// see harness.Child.Counts.
func answer(ctx context.Context, queries <-chan []byte, out io.Writer, counts func() map[string]int64) (err error) {
	for err == nil && ctx.Err() == nil {
		err = json.NewEncoder(out).Encode(counts())
		select {
		case <-ctx.Done():
		case <-queries:
		}
	}
	return err
}

// queryPeer stores the counts of the prober p and of its target server in f.
//
// It queries the server first, because p can be slow to respond. The server's count would keep
// growing during that wait.
func queryPeer(p *harness.Child, target *targetServer, f *figures) error {
	if err := target.count(f); err != nil {
		return err
	}
	counts, err := p.Counts()
	if err != nil {
		return fmt.Errorf("query the prober: %w", err)
	}
	delete(counts, "pid")
	f.Reported, f.Failed = 0, 0
	for result, n := range counts {
		f.Reported += n
		if result != "successful" {
			f.Failed += n
		}
	}
	return nil
}

// kubeletVersion reads the Kubernetes and Go versions from the program's build info.
func kubeletVersion(program string) (string, error) {
	info, err := buildinfo.ReadFile(program)
	if err != nil {
		return "", fmt.Errorf("read the build info of %s: %w", program, err)
	}
	for _, d := range info.Deps {
		if d.Path == "k8s.io/kubernetes" {
			return fmt.Sprintf("%s, built with %s", d.Version, info.GoVersion), nil
		}
	}
	return "", fmt.Errorf("%s was not built with k8s.io/kubernetes", program)
}
