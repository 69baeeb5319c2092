package telemetry

import (
	"bufio"
	"io"
	"net/http"

	"github.com/klauspost/compress/gzhttp"
	"github.com/klauspost/compress/gzip"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/internal/sys/connlimit"
)

// maxScrapes limits the concurrent requests for one path. Each of them keeps its data in memory
// until the client has read it.
const maxScrapes = 8

// Text is a function that writes complete metric families in Prometheus' text format or in the
// OpenMetrics format. With a large number of histograms, it is several times faster than a
// prometheus.Collector. A Collector validates and escapes the labels again for every bucket.
type Text func(w io.Writer, openMetrics bool)

// Handler serves only the metrics of t.
func (t Text) Handler() http.Handler { return scrapeHandler(prometheus.NewRegistry(), t) }

// scrapeHandler serves the metrics from the registry and from an optional Text function.
func scrapeHandler(registry *prometheus.Registry, text Text) http.Handler {
	compress, _ := gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed)) // fails only for invalid options
	return compress(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		families, err := registry.Gather()
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		format := expfmt.NegotiateAccept(r.Header, expfmt.DefaultOpenMetricsAcceptedFormats()...)
		openMetrics := format.FormatType() == expfmt.TypeOpenMetrics
		if text != nil && !openMetrics {
			format = expfmt.NewFormat(expfmt.TypeTextPlain) // the text() callback does not support the protobuf format
		}
		w.Header().Set("Content-Type", string(format))
		out := bufio.NewWriter(w) // writes fail only if the client has disconnected
		if text != nil {
			text(out, openMetrics)
		}
		encoder := expfmt.NewEncoder(out, format)
		for _, family := range families {
			// OpenMetrics names a counter's family without "_total". The Go collector also has a
			// gauge of that name, and a strict parser refuses the second family.
			if openMetrics && family.GetName() == "go_memstats_alloc_bytes_total" {
				continue
			}
			_ = encoder.Encode(family)
		}
		if openMetrics {
			_, _ = expfmt.FinalizeOpenMetrics(out)
		}
		_ = out.Flush()
	}))
}

// limitScrapes lets at most maxScrapes requests use a handler at a time. A further request is never
// refused. Instead, it closes the connection of the oldest request from the address that has the
// most. So clients that do not read can't block the others.
func limitScrapes(next http.Handler) http.HandlerFunc {
	scrapes := &connlimit.Limit{Total: maxScrapes, PerConn: 1}
	running := semaphore.NewWeighted(maxScrapes)
	return func(w http.ResponseWriter, r *http.Request) {
		defer scrapes.Add(connlimit.FromContext(r.Context())).Release()
		// The handler of a closed connection needs a moment to return. Wait for that, because it
		// uses its memory until then.
		if running.Acquire(r.Context(), 1) != nil {
			return
		}
		defer running.Release(1)
		next.ServeHTTP(w, r)
	}
}
