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
)

// maxScrapes limits the concurrent requests of one handler.
const maxScrapes = 8

// Text is a function that writes complete metric families in Prometheus' text format or in the OpenMetrics format. With a large
// number of histograms, it is several times faster than a prometheus.Collector. A Collector validates and escapes the labels
// again for every bucket.
type Text func(w io.Writer, openMetrics bool)

// Handler serves only the metrics of t.
func (t Text) Handler() http.Handler { return scrapeHandler(prometheus.NewRegistry(), t) }

// scrapeHandler serves the metrics from the registry and from an optional Text function.
func scrapeHandler(registry *prometheus.Registry, text Text) http.Handler {
	compress, _ := gzhttp.NewWrapper(gzhttp.CompressionLevel(gzip.BestSpeed)) // fails only for invalid options
	slots := semaphore.NewWeighted(maxScrapes)
	return compress(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !slots.TryAcquire(1) {
			http.Error(w, "too many concurrent scrapes", http.StatusServiceUnavailable)
			return
		}
		defer slots.Release(1)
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
			_ = encoder.Encode(family)
		}
		if openMetrics {
			_, _ = expfmt.FinalizeOpenMetrics(out)
		}
		_ = out.Flush()
	}))
}
