package collectortest

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// OpenMetrics is the header Accept of a scraper that wants that format.
const OpenMetrics = "application/openmetrics-text;version=1.0.0"

// Decode reads all metrics of a response with Prometheus' strict decoder for its Content-Type.
func Decode(header http.Header, body io.Reader) error {
	decoder := expfmt.SampleDecoder{Dec: expfmt.NewDecoder(body, expfmt.Format(header.Get("Content-Type"))), Opts: &expfmt.DecodeOptions{}}
	for {
		err := decoder.Decode(new(model.Vector))
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// BenchmarkScrape measures a scrape of h. It reports the CPU time of a gzip-compressed scrape,
// including garbage collection. It also reports the uncompressed size of the response. It fails if
// the time exceeds maxCPU or the size exceeds maxBytes.
func BenchmarkScrape(b *testing.B, h http.Handler, maxCPU time.Duration, maxBytes int) {
	scrape := func(encoding string) int {
		w := httptest.NewRecorder()
		r := httptest.NewRequestWithContext(b.Context(), http.MethodGet, "/metrics", nil)
		r.Header.Set("Accept", OpenMetrics)
		r.Header.Set("Accept-Encoding", encoding)
		h.ServeHTTP(w, r)
		if w.Code != http.StatusOK {
			b.Fatal(w.Body)
		}
		return w.Body.Len()
	}
	size := scrape("identity")
	compressed := 0
	start := cpuTime(b)
	for b.Loop() {
		compressed = scrape("gzip")
	}
	cpu := (cpuTime(b) - start) / time.Duration(b.N)
	b.ReportMetric(cpu.Seconds()*1000, "cpu-ms/op")
	b.ReportMetric(float64(size), "bytes/op")
	b.ReportMetric(float64(compressed), "gzip-bytes/op")
	if cpu > maxCPU || size > maxBytes {
		b.Errorf("a scrape takes %v of CPU time and has %d bytes, want at most %v and %d", cpu, size, maxCPU, maxBytes)
	}
}

func cpuTime(b *testing.B) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
