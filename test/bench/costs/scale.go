package costs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/report"
)

const (
	// MinScale and MaxScale limit Scale.Targets. At MaxScale, the long lists have all the targets
	// that a cluster allows.
	MinScale, MaxScale = 10, 25_000
	// ScalePeriod is the period of the checks in a measured window. It is the default of a check.
	ScalePeriod = 30 * time.Second
)

// Scale measures commands, the page and an outage in a cluster with many TCP targets. Each build
// has one CPU for its coordinator, its outpost and its clients.
type Scale struct {
	// Targets is from MinScale to MaxScale.
	Targets int
	// Rows selects at least one of ScaleRows.
	Rows []string
}

// Name implements Benchmark.
func (*Scale) Name() string { return "scale" }

// span is the time in which a row counts costs.
type span int

const (
	// inCommand is the time of a command. The runs take turns, because a command on a shared CPU
	// would last longer, and so count more of the coordinator's periodic work.
	inCommand span = iota
	// inWindow is a window of fixed length. The CPUs are mostly idle then, so the runs can share
	// them.
	inWindow
)

// scaleRow is one measured piece of work.
type scaleRow struct {
	name string
	span span
	// title has %s for the size, and ends with the unit.
	title string
	// size is the number of objects in the work.
	size int
	// prepare brings a cluster into the state that the row needs, whichever earlier rows have run.
	// It may be nil.
	prepare func(c *scaleCluster, ctx context.Context) error
	// measure returns the cost. It fails unless the work was done.
	measure func(c *scaleCluster, ctx context.Context, size int) (float64, error)
}

// scalePart has rows that share a cluster, in the order in which they run.
type scalePart struct {
	rows []scaleRow
	// runsAtOnce is more than 1 if the rows mostly wait.
	runsAtOnce int
}

func scaleParts(n int) []scalePart {
	withChecks := func(count int) func(*scaleCluster, context.Context) error {
		return func(c *scaleCluster, ctx context.Context) error { return c.growTo(ctx, count, smallChecks) }
	}
	// The coordinator may still collect the garbage of the previous row.
	beforeList := func(c *scaleCluster, ctx context.Context) error {
		if err := c.growTo(ctx, 4*n, smallChecks); err != nil {
			return err
		}
		return c.awaitQuiet(ctx)
	}
	allUp := func(c *scaleCluster, ctx context.Context) error { return c.growTo(ctx, n, largeChecks) }
	allDown := func(c *scaleCluster, ctx context.Context) error {
		if err := allUp(c, ctx); err != nil {
			return err
		}
		return c.failAll(ctx)
	}
	return []scalePart{
		{runsAtOnce: 1, rows: []scaleRow{
			{"apply", inCommand, "applying %s checks: coordinator, ms", n, nil, (*scaleCluster).measureApply},
			{"table", inCommand, "a table of %s checks: client, ms", n, withChecks(n), (*scaleCluster).measureTable},
			{"yaml", inCommand, "YAML of %s checks: client, MiB", n, withChecks(n), (*scaleCluster).measureYAML},
			{"delete", inCommand, "deleting %s checks: client and coordinator, ms", n / 5, withChecks(n), (*scaleCluster).measureDelete},
			{"checks", inCommand, "listing %s checks: coordinator, ms", 4 * n, beforeList, listOf("checks", " Up ")},
			{"targets", inCommand, "listing %s targets: coordinator, ms", 4 * n, beforeList, listOf("targets", " Up ")},
		}},
		{runsAtOnce: 3, rows: []scaleRow{
			{"page", inWindow, "one tab, %s targets: page, ms/s", n, allUp, (*scaleCluster).measureSteadyPage},
			{"flap", inWindow, "one tab, %s targets, and one flaps: page, ms/s", n, allUp, (*scaleCluster).measureFlappingPage},
			{"down", inWindow, "one watcher, %s targets Down: coordinator, ms/s", n, allDown, (*scaleCluster).measureOutage},
			{"alerts", inCommand, "listing %s alerts: coordinator, ms", n, allDown, listOf("alerts", "CheckDown")},
		}},
	}
}

// ScaleRows returns the names of all rows.
func ScaleRows() (names []string) {
	for _, part := range scaleParts(0) {
		for _, row := range part.rows {
			names = append(names, row.name)
		}
	}
	return names
}

// selectedParts returns the parts with only the selected rows, and omits those without any.
func (b *Scale) selectedParts() (parts []scalePart, _ error) {
	isUnknown := func(name string) bool { return !slices.Contains(ScaleRows(), name) }
	if len(b.Rows) == 0 || slices.ContainsFunc(b.Rows, isUnknown) {
		return nil, fmt.Errorf("rows %v: want some of %s", b.Rows, strings.Join(ScaleRows(), ", "))
	}
	for _, part := range scaleParts(b.Targets) {
		part.rows = slices.DeleteFunc(part.rows, func(row scaleRow) bool { return !slices.Contains(b.Rows, row.name) })
		if len(part.rows) > 0 {
			parts = append(parts, part)
		}
	}
	return parts, nil
}

func (b *Scale) measure(ctx context.Context, s *session) error {
	parts, err := b.selectedParts()
	err = errors.Join(err, harness.CheckRange("targets", b.Targets, MinScale, MaxScale), workload{period: ScalePeriod}.checkWindow(s.Duration))
	if err != nil {
		return err
	}
	cpus, _, err := harness.SplitCPUs(len(s.builds))
	if err != nil {
		return fmt.Errorf("each build needs a CPU: %w", err)
	}
	s.table.headings = rowKey{"work", "build"}
	s.table.subjects = []string{musterName, baselineName}
	s.table.columns = []column{{"cost", func(f *figures) float64 { return f.amount }, report.Thousands, []string{baselineName}}}
	for _, part := range parts {
		var clusters []*scaleCluster
		for run := range s.Runs {
			for i, build := range s.buildsOf(run) {
				clusters = append(clusters, newScaleCluster(build, run, cpus[i], s.Duration))
			}
		}
		for group := range slices.Chunk(clusters, part.runsAtOnce*len(s.builds)) {
			if err := part.measure(ctx, s, group); err != nil {
				return err
			}
		}
	}
	return nil
}

// measure starts the clusters, and records the part's rows.
func (p scalePart) measure(ctx context.Context, s *session, clusters []*scaleCluster) error {
	var hosts []string
	for _, c := range clusters {
		hosts = append(hosts, c.host)
	}
	s.logf("starting %s", strings.Join(hosts, ", "))
	return s.inLab(ctx, hosts, func(ctx context.Context, l *lab) error {
		for _, c := range clusters {
			c.lab = l
			l.cpus[c.host] = c.cpu
		}
		if err := l.together(ctx, len(clusters), func(i int) error { return clusters[i].start(ctx) }); err != nil {
			return err
		}
		for _, row := range p.rows {
			atOnce := len(s.builds)
			if row.span == inWindow {
				atOnce = len(clusters)
			}
			for group := range slices.Chunk(clusters, atOnce) {
				if err := row.record(ctx, s, l, group); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// record prepares all clusters, and then measures the row in all of them at the same time.
func (r scaleRow) record(ctx context.Context, s *session, l *lab, clusters []*scaleCluster) error {
	inEach := func(do func(int, *scaleCluster) error) error {
		return l.together(ctx, len(clusters), func(i int) error {
			if err := do(i, clusters[i]); err != nil {
				return fmt.Errorf("row %s on %s: %w", r.name, clusters[i].host, err)
			}
			return nil
		})
	}
	if r.prepare != nil {
		if err := inEach(func(_ int, c *scaleCluster) error { return r.prepare(c, ctx) }); err != nil {
			return err
		}
	}
	costs := make([]figures, len(clusters))
	err := inEach(func(i int, c *scaleCluster) (err error) {
		c.problems = nil
		costs[i].amount, err = r.measure(c, ctx, r.size)
		return err
	})
	if err != nil {
		return err
	}
	title := fmt.Sprintf(r.title, report.Thousands(float64(r.size)))
	for i, c := range clusters {
		s.record(c.run, rowKey{title, c.servers.build.name}, costs[i], c.problems...)
	}
	return nil
}
