package costs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/wake"
)

const (
	exporterAddress = "127.0.0.1:9115"
	// exporterConfig has the timeout of muster's checks. Its argument says whether the exporter
	// offers HTTP/2.
	exporterConfig = "modules: {site: {prober: http, timeout: 5s, http: {preferred_ip_protocol: ip4, enable_http2: %t}}}\n"
	// maxScrapes limits the concurrent requests to an exporter.
	maxScrapes = 256
	// maxScrapeBytes limits the response to one of them.
	maxScrapeBytes = 1 << 20
)

// exporter is a blackbox_exporter with its scraper. The scraper keeps its connections and asks for
// no compression, so the exporter has less work than with Prometheus.
type exporter struct {
	program program
	host    string
	work    workload
	// lastFailure is nil if no scrape has failed.
	lastFailure atomic.Pointer[time.Time]
}

// start starts the exporter, and returns after its first successful probe. The scraper then runs
// until ctx ends.
func (e *exporter) start(ctx context.Context, l *lab) error {
	const config = "/run/blackbox.yaml"
	if err := l.writeFile(e.host, config, fmt.Sprintf(exporterConfig, e.work.http2)); err != nil {
		return err
	}
	path, err := l.install(e.host, e.program)
	if err != nil {
		return err
	}
	err = l.start(e.host, []string{trustSite, oneThread}, path,
		"--config.file", config, "--web.listen-address", exporterAddress, "--log.level", "error")
	if err != nil {
		return err
	}
	client := &http.Client{Timeout: callTimeout, Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
			return l.hosts.Dial(ctx, e.host, address)
		},
		MaxIdleConnsPerHost: maxScrapes, DisableCompression: true,
	}}
	first := e.work.urls()[0]
	if err := await(ctx, startTimeout, "the exporter on "+e.host, func() error { return scrape(ctx, client, first) }); err != nil {
		return err
	}
	l.background.Go(func() { e.scrapeAll(ctx, client) })
	return nil
}

// scrapeAll scrapes each target once per period, evenly spread, until ctx ends.
func (e *exporter) scrapeAll(ctx context.Context, client *http.Client) {
	var scrapes errgroup.Group
	scrapes.SetLimit(maxScrapes)
	targets := e.work.urls()
	interval := e.work.period / time.Duration(len(targets))
	began := time.Now()
	for n := 0; ctx.Err() == nil; n++ {
		scrapes.Go(func() error {
			if scrape(ctx, client, targets[n%len(targets)]) != nil {
				e.lastFailure.Store(new(time.Now()))
			}
			return nil
		})
		wake.Sleep(ctx, time.Until(began.Add(time.Duration(n+1)*interval)))
	}
	_ = scrapes.Wait() // failures are in lastFailure
}

func scrape(ctx context.Context, client *http.Client, target string) error {
	query := url.Values{"module": {"site"}, "target": {target}}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+exporterAddress+"/probe?"+query.Encode(), nil)
	if err != nil {
		return err
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	metrics, err := io.ReadAll(io.LimitReader(response.Body, maxScrapeBytes))
	if err != nil {
		return err
	}
	if !bytes.Contains(metrics, []byte("\nprobe_success 1\n")) {
		return errors.New("the probe has failed")
	}
	return nil
}

// failures reports a failed scrape in a window that has just ended.
func (e *exporter) failures(_ context.Context, _ *lab, window time.Duration) ([]string, error) {
	if last := e.lastFailure.Load(); last != nil && time.Since(*last) <= window {
		return []string{"attempts have failed"}, nil
	}
	return nil, nil
}
