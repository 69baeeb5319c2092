package loadtest

import (
	"debug/buildinfo"
	"fmt"
	"net/netip"
	"os/exec"
	"strings"
	"time"
)

// contender is one of the compared probers.
type contender struct {
	name  string
	start func(l Load, port, round int) (*runningProber, error)
}

// runningProber is a prober that has been started for a measurement.
type runningProber struct {
	// child is the prober's process. For blackbox_exporter, it is the process that starts the exporter and sends it requests.
	child *child
	// pid identifies the process to measure.
	pid int
	// count stores the prober's own counters in f. It returns the number of connections that the target had accepted at about the
	// same time.
	count func(prober, target *child, f *PeerFigures) (connections int64, err error)
}

// peerJob configures the process that runs the kubelet's prober or blackbox_exporter.
type peerJob struct {
	Kind    string
	Targets int
	Period  time.Duration
	// The probes use consecutive addresses that start at Base, all with the same Port.
	Base netip.Addr
	Port int
}

// windowMargin makes muster's prober start its own measurement earlier, and end it later. The prober is then still running when
// Peers takes its last reading.
const windowMargin = 500 * time.Millisecond

func (p *Peers) startMuster(l Load, port, round int) (*runningProber, error) {
	engine, err := startChild([]string{p.cfg.Muster, "loadtest", "engine"}, []int{p.cpu})
	if err != nil {
		return nil, err
	}
	err = engine.send(&engineJob{
		Kind: l.Kind, Targets: l.Targets, Period: l.Period, Warmup: warmUp(Muster, l) - windowMargin, Duration: p.cfg.Duration + 2*windowMargin,
		Seed: uint64(round + 1), Base: baseAddress, Port: port,
	})
	if err != nil {
		return nil, fmt.Errorf("the engine exited early: %w", engine.exitError())
	}
	return &runningProber{engine, engine.cmd.Process.Pid, queryEngine}, nil
}

// queryEngine waits for the result of muster's prober, stores it in f, and returns the target's connection count.
func queryEngine(engine, target *child, f *PeerFigures) (int64, error) {
	for {
		var s engineMessage
		if err := engine.receive(&s); err != nil {
			return 0, fmt.Errorf("read from the engine: %w", err)
		}
		if s.Run != nil { // the engine has stopped probing
			f.Reported, f.Failed, f.Missed, f.LagP99 = s.Run.TotalAttempts, s.Run.Failed, s.Run.Missed, s.Run.Lag.P99
			return connections(target)
		}
	}
}

func (p *Peers) startKubelet(l Load, port, _ int) (*runningProber, error) {
	kubelet, _, err := startPeer([]string{p.cfg.Kubelet}, []int{p.cpu}, &peerJob{l.Kind, l.Targets, l.Period, baseAddress, port})
	if err != nil {
		return nil, err
	}
	return &runningProber{kubelet, kubelet.cmd.Process.Pid, queryPeer}, nil
}

func (p *Peers) startBlackbox(l Load, port, _ int) (*runningProber, error) {
	scraper, response, err := startPeer(p.cfg.ScrapeArgv, p.otherCPUs, &scrapeJob{
		peerJob{l.Kind, l.Targets, l.Period, baseAddress, port}, p.cfg.Blackbox, p.cpu,
	})
	if err != nil {
		return nil, err
	}
	return &runningProber{scraper, int(response["pid"]), queryPeer}, nil
}

// startPeer starts a child process, sends it the job, and returns the child's first response. That response means that the child
// is ready.
func startPeer(argv []string, cpus []int, job any) (*child, map[string]int64, error) {
	p, err := startChild(argv, cpus)
	if err != nil {
		return nil, nil, err
	}
	var response map[string]int64
	if p.send(job) != nil || p.receive(&response) != nil {
		return nil, nil, fmt.Errorf("%s exited early: %w", argv[0], p.exitError())
	}
	return p, response, nil
}

// queryPeer adds the attempt counts of the prober p to f, and returns the target's connection count. The counts should be from
// the same moment. The target is queried first, because the prober can be slow to respond and does not stop probing.
func queryPeer(p, target *child, f *PeerFigures) (int64, error) {
	seen, err := connections(target)
	if err != nil {
		return 0, err
	}
	counts, err := p.queryCounts()
	if err != nil {
		return 0, fmt.Errorf("query the prober: %w", err)
	}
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
