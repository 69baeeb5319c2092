package peers

import (
	"debug/buildinfo"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
)

// contender is one of the compared probers.
type contender struct {
	name  string
	start func(l load, j peerJob, round int) (*runningProber, error)
}

// runningProber is a prober that has been started for a measurement.
type runningProber struct {
	// child is the prober's process. If the prober is blackbox_exporter, child is a helper that starts the exporter and sends
	// requests to it.
	child *harness.Child
	// pid identifies the process to measure.
	pid int
	// count reads the prober's counters into f. It also returns how many connections the probed server has accepted so far.
	count func(prober, target *harness.Child, f *figures) (connections int64, err error)
}

// peerJob describes the targets of a prober.
type peerJob struct {
	Kind    string
	Targets int
	Period  time.Duration
	// The probes use consecutive addresses that start at Base, all with the same Port.
	Base netip.Addr
	Port int
	// CAFile has the root certificate of the targets. It exists only if Kind is probes.KindHTTPS.
	CAFile string `json:"-"`
}

// targets returns the address of each target, or its URL for HTTP and HTTPS.
func (j *peerJob) targets() []string {
	all := make([]string, j.Targets)
	address := j.Base
	for i := range all {
		all[i] = netip.AddrPortFrom(address, uint16(j.Port)).String()
		if strings.HasPrefix(j.Kind, "http") {
			all[i] = fmt.Sprintf("%s://%s/ready/%d", j.Kind, all[i], i)
		}
		address = address.Next()
	}
	return all
}

// windowMargin is the extra time that muster's prober measures before the benchmark's own measurement.
const windowMargin = 500 * time.Millisecond

func (p *comparison) startMuster(l load, j peerJob, round int) (*runningProber, error) {
	if l.ofChecks() {
		return p.startProber([]string{p.cfg.Muster, "loadtest", "check-engine"}, probes.ChecksJob{URLs: j.targets(), Period: j.Period})
	}
	engine, err := harness.Start([]string{p.cfg.Muster, "loadtest", "engine"}, []int{p.cpu}, &probes.EngineJob{
		Kind: l.Kind, Targets: l.Targets, Period: l.Period, Warmup: warmUp(musterName, l) - windowMargin,
		Duration: harness.MaxDuration, Seed: uint64(round + 1), Base: j.Base, Port: j.Port,
	})
	if err != nil {
		return nil, err
	}
	return &runningProber{engine, engine.PID(), queryEngine}, nil
}

// queryEngine stops engine, the process that runs muster's prober, and stores its measurements in f. It returns the
// number of connections that the probed server has accepted.
func queryEngine(engine, target *harness.Child, f *figures) (int64, error) {
	r, err := probes.ReadRun(engine, func(s probes.Sample) {
		if !s.WarmUp {
			engine.CloseStdin()
		}
	})
	if err != nil {
		return 0, err
	}
	f.Reported = r.TotalAttempts
	f.Failed = r.Failed
	f.Missed = r.Missed
	f.LagP99 = r.Lag.P99
	return probes.Connections(target) // the result has arrived, so probing has stopped
}

func (p *comparison) startKubelet(_ load, j peerJob, _ int) (*runningProber, error) {
	return p.startProber([]string{p.cfg.Kubelet}, j)
}

// startProber starts a program that probes by itself and reports its counts.
func (p *comparison) startProber(argv []string, job any) (*runningProber, error) {
	prober, _, err := startPeer(argv, []int{p.cpu}, job)
	if err != nil {
		return nil, err
	}
	return &runningProber{prober, prober.PID(), queryPeer}, nil
}

func (p *comparison) startBlackbox(l load, j peerJob, _ int) (*runningProber, error) {
	scraper, response, err := startPeer(p.cfg.ScrapeArgv, p.otherCPUs, &scrapeJob{j, l.Kind, p.cfg.Blackbox, p.cpu})
	if err != nil {
		return nil, err
	}
	return &runningProber{scraper, int(response["pid"]), queryPeer}, nil
}

// startPeer starts a child process, sends it the job, and returns the child's first response. That response means that the child
// is ready.
func startPeer(argv []string, cpus []int, job any) (*harness.Child, map[string]int64, error) {
	return harness.StartReady(argv[0]+" exited early", argv, cpus, job)
}

// queryPeer adds the attempt counts of the prober p to f. It returns the number of connections that the probed server (target)
// has received.
//
// It queries the server first, because p can be slow to respond. The server's count would keep growing during that wait.
func queryPeer(p, target *harness.Child, f *figures) (int64, error) {
	seen, err := probes.Connections(target)
	if err != nil {
		return 0, err
	}
	counts, err := p.Counts()
	if err != nil {
		return 0, fmt.Errorf("query the prober: %w", err)
	}
	delete(counts, "pid")
	for result, n := range counts {
		f.Reported += n
		if result != "successful" {
			f.Failed += n
		}
	}
	return seen, nil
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

// blackboxVersion parses the output of the exporter's --version flag.
func blackboxVersion(program string) (string, error) {
	out, err := exec.Command(program, "--version").CombinedOutput() //nolint:gosec // the user chose the program
	if err != nil {
		return "", fmt.Errorf("run %s --version: %w", program, err)
	}
	version := strings.Fields(string(out)) // "blackbox_exporter, version 0.23.0 (branch: …, revision: …)"
	goVersion := "an unknown Go version"
	for line := range strings.Lines(string(out)) {
		if _, v, ok := strings.Cut(line, "go version:"); ok {
			goVersion = strings.TrimSpace(v)
		}
	}
	if len(version) < 3 || version[1] != "version" {
		return "", fmt.Errorf("%s is not blackbox_exporter: --version printed %q", program, out)
	}
	return fmt.Sprintf("%s, built with %s", version[2], goVersion), nil
}
