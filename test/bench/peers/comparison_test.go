package peers

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
	"github.com/musterhq/muster/test/bench/report"
)

func window(attempts int64, cpu time.Duration, anonMiB int64) figures {
	return figures{
		Seconds: 10, Attempts: attempts, CPU: cpu, Anon: anonMiB << 20, Reported: attempts, Connections: attempts, Missed: -1, LagP99: -1,
	}
}

func TestRatiosAreComputedPerRound(t *testing.T) {
	// In the second round, both probers are twice as slow. The ratio between them must still be 3.
	muster := []figures{
		window(1000, 100*time.Millisecond, 10), window(1000, 200*time.Millisecond, 10), window(1000, 100*time.Millisecond, 10),
	}
	peer := []figures{
		window(1000, 300*time.Millisecond, 40), window(1000, 600*time.Millisecond, 40), window(500, 300*time.Millisecond, 45),
	}
	if got := report.Range(ratios(peer, muster, (*figures).perProbe), formatRatio); got != "3.0× (3.0×–6.0×)" {
		t.Errorf("CPU time: %s", got)
	}
	if got := report.Range(ratios(peer, muster, (*figures).anonMiB), formatRatio); got != "4.0× (4.0×–4.5×)" {
		t.Errorf("memory: %s", got)
	}
	if got := report.Range([]float64{2.04, 2.01}, formatRatio); got != "2.0×" {
		t.Errorf("values that print the same: %s", got)
	}
}

func TestRatioFormatting(t *testing.T) {
	for v, want := range map[float64]string{0.84: "0.8×", 9.94: "9.9×", 9.96: "10×", 123.4: "123×"} {
		if got := formatRatio(v); got != want {
			t.Errorf("%v: %s, want %s", v, got, want)
		}
	}
}

// aResult returns a typical result of a comparison.
func aResult() *result {
	muster := func(missed int64, lag float64) figures {
		f := window(10_000, 800*time.Millisecond, 40)
		f.Missed, f.LagP99 = missed, lag
		return f
	}
	failing := window(1300, 300*time.Millisecond, 320)
	failing.Failed, failing.Connections = 650, 2600
	return &result{
		Machine: harness.Machine{CPU: "A processor", CPUs: 2, Kernel: "6.1", Go: "go1.26"}, Rounds: 2, Duration: 10 * time.Second,
		Versions: map[string]string{kubeletName: "v1.37.2"}, Skipped: map[string]string{blackboxName: "no such program"},
		Loads: []loadFigures{{
			Load: load{probes.KindHTTP, 10_000, 10 * time.Second},
			ByProber: map[string][]figures{
				musterName: {muster(0, 4), muster(3, 6)}, kubeletName: {window(10_000, 2400*time.Millisecond, 320), failing},
			},
		}},
	}
}

func TestTableListsMeasuredAndSkippedProbers(t *testing.T) {
	r := aResult()
	text := r.markdown("make bench NAME=peers")
	for _, want := range []string{
		"`make bench NAME=peers`: medians of 2 rounds, with minimum and maximum, windows of 10s.",
		"A processor, 2 processors, Linux 6.1, go1.26.",
		"kubelet: v1.37.2.\nblackbox_exporter: not measured (no such program).",
		"| HTTP, 10,000 at 10s | muster | 80 | 1 | 1,000 | 8 | 40 | 1 |",
		"|  | kubelet | 235 (231–240) | 2.9× (2.9×–3.0×) | 565 (130–1,000) of 1,000, 5.8 % failed | 14 (3–24) | 320 | 8.0× |",
		"- http:10000:10s: muster missed 3, lag p99 5.0 (4.0–6.0) ms.",
		"- http:10000:10s: the target saw 1.50 connections per attempt that the kubelet reported.",
	} {
		if !strings.Contains(text, want+"\n") {
			t.Errorf("there is no %q in\n%s", want, text)
		}
	}
	if strings.Contains(text, "| blackbox_exporter") || strings.Contains(text, "busy machine") {
		t.Errorf("unexpected row for a skipped prober, or busy warning, in\n%s", text)
	}
}

func TestTableWarnsAboutBusyMachine(t *testing.T) {
	r := aResult()
	for _, runs := range r.Loads[0].ByProber {
		for i := range runs {
			runs[i].Others = time.Second
		}
	}
	if text := r.markdown(""); !strings.Contains(text, "used 10% of the prober's CPU in the median window, and at most 10%") ||
		!strings.Contains(text, "**These figures are from a busy machine**") {
		t.Error(text)
	}
}

func TestParseLoad(t *testing.T) {
	for _, l := range defaultLoads {
		if got, err := parseLoad(l.String()); err != nil || got != l {
			t.Errorf("%s: %v, %v", l, got, err)
		}
	}
	for text, want := range map[string]string{
		"": "want KIND:TARGETS:PERIOD", "http:10": "want KIND", "http:x:1s": "want KIND", "http:10:1": "want KIND", "http:10:1s:": "want KIND",
		"exec:10:1s": "kind", "http:0:1s": "targets", "http:200001:1s": "targets",
		"tcp:1:1500ms": "period", "tcp:1:0s": "period", "tcp:1:2h": "period",
	} {
		if _, err := parseLoad(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want it to name %s", text, err, want)
		}
	}
}

func TestRejectsInvalidConfig(t *testing.T) {
	self := self(t)
	good := config{Loads: defaultLoads, Rounds: 1, Duration: time.Second, Muster: self, Kubelet: self}
	for want, change := range map[string]func(*config){
		"loads": func(c *config) { c.Loads = nil }, "load ": func(c *config) { c.Loads = []load{{}} },
		"rounds": func(c *config) { c.Rounds = 0 }, "duration": func(c *config) { c.Duration = time.Millisecond },
		"nowhere":           func(c *config) { c.Kubelet = "/nowhere" },
		"k8s.io/kubernetes": func(*config) {}, // fails because the test binary does not contain this module
	} {
		c := good
		change(&c)
		if _, err := newComparison(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want it to name %s", err, want)
		}
	}
}

func self(t *testing.T) string {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return program
}

// testComparison returns a comparison of muster with a fake blackbox_exporter.
func testComparison(t *testing.T) *comparison {
	t.Helper()
	cpus, others, err := harness.SplitCPUs(1)
	if err != nil {
		t.Fatal(err)
	}
	if len(others) == 0 {
		t.Skip("one processor")
	}
	p := &comparison{cpu: cpus[0], otherCPUs: others, cfg: config{
		Loads: []load{{probes.KindHTTP, 50, time.Second}}, Rounds: 2, Duration: time.Second,
		Muster: self(t), Self: self(t),
	}}
	p.contenders = []contender{{musterName, self(t), p.startMuster}, {blackboxName, self(t), p.startBlackbox}}
	return p
}

func TestProbersAreMeasuredInRotatingOrder(t *testing.T) {
	testenv.Slow(t, "takes 12 s")
	t.Parallel()
	p := testComparison(t)
	var order []string
	r, err := p.run(t.Context(), func(p progress) { order = append(order, p.Prober) })
	if err != nil {
		t.Fatal(err)
	}
	if got := strings.Join(order, " "); got != "muster blackbox_exporter blackbox_exporter muster" {
		t.Errorf("measured %s: want another one first in each round", got)
	}
	for name, runs := range r.Loads[0].ByProber {
		if len(runs) != 2 {
			t.Fatalf("%s: %d windows, want 2", name, len(runs))
		}
		for _, f := range runs {
			if f.Seconds < 1 || f.Attempts < 1 || f.Attempts > f.Connections || f.CPU <= 0 || f.Anon < 1<<20 || f.RSS < f.Anon {
				t.Errorf("%s: implausible: %+v", name, f)
			}
			// Up to maxScrapes attempts are unfinished. Rates and timeouts depend on the machine.
			if f.Connections > f.Reported+maxScrapes || f.Failed >= f.Reported {
				t.Errorf("%s: %d connections of %d attempts, %d failed", name, f.Connections, f.Reported, f.Failed)
			}
			if punctual := f.Missed >= 0 && f.LagP99 >= 0; punctual != (name == musterName) {
				t.Errorf("%s: missed %d, lag %v", name, f.Missed, f.LagP99)
			}
		}
	}
}

// The test is not parallel, because the roots reach the probers through the environment.
func TestHTTPSChecksPassOnlyWithTheRootOfTheirTarget(t *testing.T) {
	testenv.Slow(t, "starts blackbox_exporter")
	p := testComparison(t)
	var err error
	if p.contenders[1].program, err = exec.LookPath("prometheus-blackbox-exporter"); err != nil {
		testenv.Unavailable(t, err)
	}
	ca := filepath.Join(t.TempDir(), "ca.pem")
	l := load{checkHTTPS, 10, time.Second}
	target, err := p.startTarget(l, ca)
	if err != nil {
		t.Fatal(err)
	}
	defer target.stop()
	for _, of := range p.contenders {
		for file, trusted := range map[string]bool{ca: true, os.DevNull: false} {
			t.Setenv("SSL_CERT_FILE", file)
			r, err := of.start(of.program, l, target.job, 0)
			if err != nil {
				t.Fatal(err)
			}
			var f figures
			// A busy machine can make an attempt time out, so wait for a success if one is
			// expected.
			for end := time.Now().Add(30 * time.Second); err == nil && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
				f = figures{}
				err = r.count(r.child, target, &f)
				if f.Reported > f.Failed || !trusted && f.Failed >= 3 {
					break
				}
			}
			if err := errors.Join(err, r.child.Stop()); err != nil || f.Reported == 0 || (f.Reported > f.Failed) != trusted {
				t.Errorf("%s, trusted %t: %d of %d attempts failed, %v", of.name, trusted, f.Failed, f.Reported, err)
			}
		}
	}
}

func TestEachAttemptAtAHostNameQueriesThePrivateNameServer(t *testing.T) {
	testenv.Slow(t, "takes 4 s")
	t.Parallel()
	if err := withPrivateResolver(t.TempDir(), func() error { return nil }); errors.Is(err, os.ErrPermission) {
		t.Skip(err)
	}
	p := testComparison(t)
	p.cfg.Rounds = 1
	p.contenders = p.contenders[:1]
	l, err := p.measureLoad(t.Context(), load{checkNames, 20, time.Second}, func(progress) {})
	if err != nil {
		t.Fatal(err)
	}
	if f := l.ByProber[musterName][0]; f.Queries < f.Connections || f.Failed >= f.Reported {
		t.Errorf("%d queries for %d connections, and %d of %d attempts failed", f.Queries, f.Connections, f.Failed, f.Reported)
	}
}

func TestTableOfChecksHasNoKubeletAndNoLag(t *testing.T) {
	r := aResult()
	r.Loads[0] = loadFigures{load{checkHTTPS, 1000, 10 * time.Second}, map[string][]figures{
		musterName: {window(1000, time.Second, 10)}, blackboxName: {window(1000, 3*time.Second, 10)},
	}}
	text := r.markdown("")
	if !strings.Contains(text, "| checks: HTTPS, 1,000 at 10s | muster | 1,000 | 1 |") || strings.Contains(text, "| kubelet") ||
		!strings.Contains(text, "| blackbox_exporter | 3,000 | 3.0× |") || strings.Contains(text, "lag") {
		t.Error(text)
	}
}

func TestScraperProbesEachTargetAndStopsExporter(t *testing.T) {
	t.Parallel()
	p := testComparison(t)
	// Only the first of the two addresses has a listener, so half of the probes fail.
	l, err := net.Listen("tcp4", "127.93.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	port := l.Addr().(*net.TCPAddr).Port
	job := driverJob{peerJob{probes.KindTCP, 2, time.Second, netip.MustParseAddr("127.93.0.1"), port, false}, probes.KindTCP, self(t), p.cpu}
	scraper, counts, err := startPeer([]string{self(t), "scrape"}, p.otherCPUs, &job)
	if err != nil {
		t.Fatal(err)
	}
	pid := int(counts["pid"])
	if err := syscall.Kill(pid, 0); err != nil {
		t.Errorf("the exporter, process %d: %v", pid, err)
	}
	for deadline := time.Now().Add(30 * time.Second); counts["failed"] < 2 || counts["successful"] < 2; time.Sleep(50 * time.Millisecond) {
		counts, err = scraper.Counts()
		if err != nil {
			t.Fatal(err)
		}
		if time.Now().After(deadline) {
			t.Fatalf("still %+v, want two of each", counts)
		}
	}
	if err := scraper.Stop(); err != nil {
		t.Error(err)
	}
	if err := syscall.Kill(pid, 0); !errors.Is(err, syscall.ESRCH) {
		t.Errorf("the exporter, process %d, is left: %v", pid, err)
	}
}

func TestExporterExitsWhenScraperIsKilled(t *testing.T) {
	t.Parallel()
	p := testComparison(t)
	job := driverJob{peerJob{probes.KindTCP, 1, time.Second, netip.MustParseAddr("127.93.0.1"), 9, false}, probes.KindTCP, self(t), p.cpu}
	scraper, counts, err := startPeer([]string{self(t), "scrape"}, p.otherCPUs, &job)
	if err != nil {
		t.Fatal(err)
	}
	scraper.Kill()
	_ = scraper.Stop()
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", counts["pid"]))
		if err != nil || strings.Contains(string(stat), ") Z ") { // init may be slow to reap the zombie
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the exporter, process %d, is left", counts["pid"])
		}
	}
}

func TestExporterFailureIncludesStderr(t *testing.T) {
	t.Parallel()
	p := testComparison(t)
	// Run /bin/ls in place of blackbox_exporter. It fails immediately, because it does not know the
	// flags.
	job := driverJob{peerJob{probes.KindTCP, 1, time.Second, netip.MustParseAddr("127.93.0.1"), 9, false}, probes.KindTCP, "/bin/ls", p.cpu}
	_, _, err := startPeer([]string{self(t), "scrape"}, p.otherCPUs, &job)
	if err == nil || !strings.Contains(err.Error(), "config.file") {
		t.Errorf("%v, want the error of ls about --config.file", err)
	}
}

func TestBlackboxVersion(t *testing.T) {
	if v, err := report.BlackboxVersion(self(t)); err != nil || v != "0.0.1, built with go1.19" {
		t.Errorf("%q, %v", v, err)
	}
	if _, err := report.BlackboxVersion("/bin/echo"); err == nil || !strings.Contains(err.Error(), "not blackbox_exporter") {
		t.Errorf("%v, want echo to be rejected", err)
	}
}

// fakeExporter implements the parts of blackbox_exporter that runScraper uses. It really connects
// to the targets.
func fakeExporter(args []string) error {
	if args[0] == "--version" {
		_, err := fmt.Println("blackbox_exporter, version 0.0.1 (branch: b, revision: r)\n  go version:       go1.19")
		return err
	}
	address := ""
	for i, arg := range args {
		if arg == "--web.listen-address" {
			address = args[i+1]
		}
	}
	var first sync.Once
	http.HandleFunc("/-/healthy", func(w http.ResponseWriter, _ *http.Request) {
		first.Do(func() { w.WriteHeader(http.StatusServiceUnavailable) }) // simulate a slow start
	})
	http.HandleFunc("/probe", func(w http.ResponseWriter, r *http.Request) {
		success, target := 0, r.FormValue("target")
		switch r.FormValue("module") {
		case probes.KindHTTP:
			if resp, err := http.Get(target); err == nil { //nolint:gosec // test server
				resp.Body.Close()
				success = 1
			}
		case probes.KindTCP:
			if conn, err := net.Dial("tcp", target); err == nil {
				conn.Close()
				success = 1
			}
		}
		fmt.Fprintf(w, "# HELP probe_success whether it was one\nprobe_success %d\n", success)
	})
	return http.ListenAndServe(address, nil) //nolint:gosec // test server
}
