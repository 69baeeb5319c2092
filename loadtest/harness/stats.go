package harness

import (
	"slices"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Median uses the callback to get one value from each run, and returns the median of these values.
// There must be at least one run.
func Median[R any, T int64 | float64](runs []R, of func(*R) T) T {
	all := make([]T, len(runs))
	for i := range runs {
		all[i] = of(&runs[i])
	}
	slices.Sort(all)
	n := len(all)
	return (all[(n-1)/2] + all[n/2]) / 2
}

// Spread is the minimum and maximum of a measurement across all runs.
type Spread struct {
	Min float64 `json:"min"`
	Max float64 `json:"max"`
}

// SpreadOf is like Median, but returns the minimum and maximum.
func SpreadOf[R any](runs []R, of func(*R) float64) Spread {
	s := Spread{of(&runs[0]), of(&runs[0])}
	for i := range runs {
		s.Min, s.Max = min(s.Min, of(&runs[i])), max(s.Max, of(&runs[i]))
	}
	return s
}

// histogramMax is the largest value of a histogram, in µs. Larger values are clamped.
const histogramMax = int64(time.Hour / time.Microsecond)

// NewHistogram returns an empty histogram of durations from 1 µs to one hour, with the given number
// of significant digits.
func NewHistogram(digits int) *hdrhistogram.Histogram {
	return hdrhistogram.New(1, histogramMax, digits)
}

// Record converts a duration from ns to µs and adds it to the histogram h.
func Record(h *hdrhistogram.Histogram, ns int64) {
	_ = h.RecordValue(min(max(ns/1000, 0), histogramMax)) // can't fail, because the value is clamped
}

// Millis converts a histogram value from µs to ms.
func Millis(us int64) float64 { return float64(us) / 1000 }

// Point is one percentile of a distribution, in ms. Lag is how late a probe attempt started; it is
// 0 for other measurements.
type Point struct {
	Percentile float64 `json:"percentile"`
	Latency    float64 `json:"latency_ms"`
	Lag        float64 `json:"lag_ms"`
}
