package harness

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/clientconfig"
)

// LoadContext returns the current context of a client config file.
func LoadContext(config string) (clientconfig.Context, error) {
	conf, err := clientconfig.Load(config)
	if err != nil {
		return clientconfig.Context{}, err
	}
	return conf.Context("")
}

// Uninterrupted sends a write request and lets it finish, even if ctx is canceled during the call.
// This is needed because a canceled write could still take effect after the test has cleaned up. If
// ctx is already canceled, the request is not sent.
func Uninterrupted(ctx context.Context, request func(context.Context) error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
	defer cancel()
	return request(ctx)
}

// requestTimeout is the timeout of write requests that ignore cancellation. The function
// [Uninterrupted] applies it.
const requestTimeout = 30 * time.Second

// Follow passes each message of a watch stream to the function take. It returns the error that ends
// the stream. The parameters stream and err are the results of the call that opened the watch. If
// err is not nil, Follow only returns that error.
func Follow[M any](stream interface{ Recv() (*M, error) }, err error, take func(*M)) error {
	for m := (*M)(nil); err == nil; {
		if m, err = stream.Recv(); err == nil {
			take(m)
		}
	}
	return fmt.Errorf("watch the cluster: %w", err)
}

// metricsTimeout limits one request for a server's metrics.
const metricsTimeout = 15 * time.Second

// UnknownUsage is the usage of a process that can't be measured.
var UnknownUsage = Usage{CPU: -1, RSS: -1, Anon: -1}

// Metrics reads the Prometheus endpoint of a coordinator or an agent.
type Metrics struct {
	Client *http.Client
	URL    string
}

// NewMetrics returns a client for the metrics at HOST:PORT.
func NewMetrics(address string, conf *tls.Config) *Metrics {
	client := &http.Client{Timeout: metricsTimeout, Transport: &http.Transport{TLSClientConfig: conf}}
	return &Metrics{client, "https://" + address + "/metrics"}
}

// CoordinatorMetrics returns a client for a coordinator's metrics. The host comes from
// target.Server. The port comes from the given addresses, which the coordinator reports in
// GetStatus.
func CoordinatorMetrics(target *clientconfig.Context, addresses map[string]string) (*Metrics, error) {
	_, port, err := net.SplitHostPort(addresses["http"])
	if err != nil {
		return nil, errors.New("the coordinator does not report a metrics address")
	}
	host, _, err := net.SplitHostPort(target.Server)
	conf, errTLS := target.TLS()
	return NewMetrics(net.JoinHostPort(host, port), conf), errors.Join(err, errTLS)
}

// Usage reads the CPU time and the resident memory of the server.
func (s *Metrics) Usage(ctx context.Context) (Usage, error) {
	u := UnknownUsage
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.URL, nil)
	if err != nil {
		return u, err
	}
	resp, err := s.Client.Do(req)
	if err != nil {
		return u, fmt.Errorf("read the metrics: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return u, fmt.Errorf("read the metrics: %s: %s", s.URL, resp.Status)
	}
	lines := bufio.NewScanner(resp.Body)
	for {
		if !lines.Scan() {
			break
		}
		name, text, _ := strings.Cut(lines.Text(), " ")
		value, err := strconv.ParseFloat(text, 64)
		switch {
		case err != nil:
		case name == "process_cpu_seconds_total":
			u.CPU = time.Duration(value * float64(time.Second))
		case name == "process_resident_memory_bytes":
			u.RSS = int64(value)
		}
	}
	if err := lines.Err(); err != nil {
		return u, fmt.Errorf("read the metrics: %w", err)
	}
	if u.CPU < 0 || u.RSS < 0 {
		return u, fmt.Errorf("no process metrics at %s", s.URL)
	}
	return u, nil
}
