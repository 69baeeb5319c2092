package peers

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// maxScrapes limits concurrent requests to blackbox_exporter. It equals muster's limit on
	// concurrent attempts.
	maxScrapes = 256
	// scrapeTimeout limits one request to blackbox_exporter. It must exceed the exporter's probe
	// timeout.
	scrapeTimeout = 3 * time.Second
	// scrapeTick is how often the scraper starts the requests that are due.
	scrapeTick = time.Millisecond
	// exporterStartTimeout limits the wait for the exporter to become healthy.
	exporterStartTimeout = 10 * time.Second
)

// exporterConfig configures blackbox_exporter with one module per kind of load. The timeout is the
// same as for the other probers.
// Like muster's, the probes verify no certificate, and the checks speak HTTP/1.1.
const exporterConfig = `modules:
  http: &http {prober: http, timeout: 1s, http: {preferred_ip_protocol: ip4}}
  https: {prober: http, timeout: 1s, http: {preferred_ip_protocol: ip4, tls_config: {insecure_skip_verify: true}}}
  tcp: &tcp {prober: tcp, timeout: 1s, tcp: {preferred_ip_protocol: ip4}}
  grpc: {prober: grpc, timeout: 1s, grpc: {preferred_ip_protocol: ip4}}
  check-http: *http
  check-names: *http
  check-tcp: *tcp
  check-https: {prober: http, timeout: 1s, http: {preferred_ip_protocol: ip4, enable_http2: false, tls_config: {server_name: localhost}}}
`

// runScraper implements a child process of the comparison. It starts blackbox_exporter and scrapes
// each probe once per period. The scrapes are spread evenly over the period. Unlike Prometheus, it
// disables compression, so the exporter has less work.
//
// The first input line is the configuration, and runScraper responds to each line with the
// exporter's PID and the counts of probe results. It returns when the input is closed.
//
// The calling goroutine must be locked to the main thread. If the calling thread exited, the kernel
// would kill the exporter.
func runScraper(ctx context.Context, in io.Reader, out io.Writer) error {
	var j driverJob
	ctx, cancel, queries, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	e, err := startExporter(ctx, &j)
	if err != nil {
		return err
	}
	defer e.stop()
	s := &scraper{job: &j, client: e.client, base: e.base}
	return harness.During(ctx, func(ctx context.Context, g *errgroup.Group) error {
		g.Go(func() error {
			s.run(ctx)
			return nil
		})
		return answer(ctx, queries, out, func() map[string]int64 {
			return map[string]int64{"pid": int64(e.cmd.Process.Pid), "successful": s.successful.Load(), "failed": s.failed.Load()}
		})
	})
}

// exporter is a running blackbox_exporter.
type exporter struct {
	cmd    *exec.Cmd
	ended  chan struct{}
	base   string
	client *http.Client
}

func startExporter(ctx context.Context, j *driverJob) (*exporter, error) {
	address, err := freeAddress()
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "muster-peers-exporter-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	config := filepath.Join(dir, "blackbox.yaml") // not a pipe, because version 0.29 reads the file twice
	if err := os.WriteFile(config, []byte(exporterConfig), 0o600); err != nil {
		return nil, err
	}
	e := &exporter{ended: make(chan struct{}), base: "http://" + address, client: &http.Client{
		Timeout: scrapeTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: maxScrapes, DisableCompression: true},
	}}
	stderr := &harness.TailBuffer{}
	e.cmd = exec.Command(j.Program, "--config.file", config, "--web.listen-address", address,
		"--log.level", "error") //nolint:gosec // the user chose the program
	e.cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
	e.cmd.Stderr = stderr
	e.cmd.WaitDelay = time.Second
	e.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := harness.StartOn([]int{j.CPU}, e.cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", j.Program, err)
	}
	go func() {
		defer close(e.ended)
		_ = e.cmd.Wait()
	}()
	for limit := time.Now().Add(exporterStartTimeout); ; {
		resp, err := e.client.Get(e.base + "/-/healthy")
		if err == nil {
			resp.Body.Close()
			if resp.StatusCode == http.StatusOK {
				return e, nil
			}
			err = errors.New(resp.Status)
		}
		select {
		case <-e.ended:
			return nil, fmt.Errorf("%s exited: %v: %s", j.Program, e.cmd.ProcessState, stderr)
		default:
		}
		if time.Now().After(limit) || !wake.Sleep(ctx, 20*time.Millisecond) {
			e.stop() // this also waits until all of the exporter's stderr has been read
			return nil, fmt.Errorf("%s does not respond: %w: %s", j.Program, err, stderr)
		}
	}
}

func (e *exporter) stop() {
	_ = e.cmd.Process.Kill() // the exporter needs no cleanup
	<-e.ended
}

// freeAddress returns an unused loopback address and port for blackbox_exporter. It derives the IP
// address from the PID. On the shared address 127.0.0.1, another process could take the port before
// the exporter starts.
func freeAddress() (string, error) {
	pid := os.Getpid()
	l, err := net.Listen("tcp4", fmt.Sprintf("127.98.%d.%d:0", pid>>8&0xff, pid&0xff))
	if err != nil {
		return "", err
	}
	defer l.Close()
	return l.Addr().String(), nil
}

// scraper sends probe requests to an exporter.
type scraper struct {
	job                *driverJob
	client             *http.Client
	base               string
	successful, failed atomic.Int64
}

// run sends requests to the exporter until ctx is canceled. If all workers are busy when a request
// is due, the request is skipped. Prometheus also skips scrapes that would overlap.
func (s *scraper) run(ctx context.Context) {
	work := make(chan int)
	var all sync.WaitGroup
	urls := s.urls()
	for range maxScrapes {
		all.Go(func() {
			for i := range work {
				s.scrape(ctx, urls[i])
			}
		})
	}
	interval := float64(s.job.Period) / float64(len(urls))
	start := time.Now()
	next := 0
	for {
		if !wake.Sleep(ctx, scrapeTick) {
			break
		}
		for due := int(float64(time.Since(start)) / interval); next < due; next++ {
			select {
			case work <- next % len(urls):
			default:
			}
		}
	}
	close(work)
	all.Wait()
}

// urls returns the exporter URL of each probe.
func (s *scraper) urls() []string {
	urls := s.job.targets()
	for i, target := range urls {
		urls[i] = s.base + "/probe?" + url.Values{"module": {s.job.Module}, "target": {target}}.Encode()
	}
	return urls
}

// successLine appears in the exporter's response if the probe succeeded.
var successLine = []byte("\nprobe_success 1\n")

func (s *scraper) scrape(ctx context.Context, url string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		s.failed.Add(1)
		return
	}
	var body []byte
	resp, err := s.client.Do(req)
	if err == nil {
		body, err = io.ReadAll(io.LimitReader(resp.Body, 1<<20))
		resp.Body.Close()
	}
	switch {
	case ctx.Err() != nil:
	case err == nil && bytes.Contains(body, successLine):
		s.successful.Add(1)
	default:
		s.failed.Add(1)
	}
}
