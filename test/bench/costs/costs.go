// Package costs measures what muster's servers cost, and compares the current build with a
// baseline. It has four benchmarks: HTTPS (https.go), Idle (idle.go), Fleet (fleet.go) and Scale
// (scale.go). docs/reference/performance.md has their results.
//
// The compared programs run at the same time, so a drift in the machine's speed affects all of
// them. A ratio compares two programs of one run, and each run has new processes. All figures come
// from the kernel, from the targets and from the public API, so any build can be the baseline.
//
// Each program runs on a simulated host, so no packet and no process leaves the benchmark. That
// needs root.
package costs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/report"
	"github.com/musterhq/muster/test/bench/simhost"
)

// Names of the compared builds.
const musterName, baselineName = "muster", "baseline"

// maxWindow limits Config.Duration. The steady phase of a load test lasts at most a day, and must
// contain the window.
const maxWindow = 12 * time.Hour

// ErrInvalid means that the figures of a run allow no conclusion, for example because attempts have
// failed.
var ErrInvalid = errors.New("the measurement is invalid")

// Config has the settings that all benchmarks share.
type Config struct {
	// Muster is the path of the current build. Baseline is the path of another build, or empty.
	Muster, Baseline string
	// Runs is the number of measurements of each program, from 1 to harness.MaxRuns.
	Runs int
	// Duration is the length of the measured window of a run, from 1 s to 12 h.
	Duration time.Duration
	// Write is the path of a Markdown file that gets the table, or empty.
	Write string
	// Args are the flags that the table's caption shows.
	Args []string
	// InitArgv is the command of a simulated host's init process. See simhost.New.
	InitArgv []string
}

// Benchmark is *HTTPS, *Idle, *Fleet or *Scale.
type Benchmark interface {
	// Name is the value of NAME for "make bench".
	Name() string
	// measure validates the benchmark's own settings. It then sets the layout of the session's
	// table, and records all runs.
	measure(ctx context.Context, s *session) error
}

// program is one of the compared executables.
type program struct{ name, path string }

// installedPath returns the path that lab.install gives the program on a host.
func (p program) installedPath() string { return filepath.Join("/run", filepath.Base(p.path)) }

// session is one invocation of a benchmark. It is not safe for concurrent use.
type session struct {
	Config
	builds   []program
	table    table
	progress io.Writer
}

// Run measures a benchmark, and prints its table to stdout. It prints the figures of each run to
// stderr as soon as they are known.
// If a run is invalid, Run still prints the table, but returns an error that wraps ErrInvalid, and
// leaves cfg.Write unchanged.
func Run(ctx context.Context, b Benchmark, cfg Config, stdout, stderr io.Writer) error {
	makeTarget := "bench NAME=" + b.Name()
	s, err := newSession(cfg, makeTarget, stderr)
	if err != nil {
		return err
	}
	if err := b.measure(ctx, s); err != nil {
		return err
	}
	return s.publish(makeTarget, stdout)
}

func newSession(cfg Config, makeTarget string, progress io.Writer) (*session, error) {
	err := cmp.Or(harness.CheckRange("runs", cfg.Runs, 1, harness.MaxRuns),
		harness.CheckRange("duration", cfg.Duration, time.Second, maxWindow))
	if err != nil {
		return nil, err
	}
	if cfg.Write != "" {
		if err := report.CheckPlace(cfg.Write, makeTarget); err != nil {
			return nil, err
		}
	}
	s := &session{Config: cfg, progress: progress}
	s.table.caption = caption(makeTarget, &cfg, harness.ThisMachine())
	builds := []program{{musterName, cfg.Muster}}
	if cfg.Baseline != "" {
		builds = append(builds, program{baselineName, cfg.Baseline})
	}
	for _, build := range builds {
		found, err := s.locate(build, report.MusterVersion)
		if err != nil {
			return nil, err
		}
		s.builds = append(s.builds, found)
	}
	return s, simhost.CheckSupport()
}

// locate returns a program with its absolute path, and adds its version to the caption.
func (s *session) locate(p program, version func(path string) (string, error)) (program, error) {
	path, err := exec.LookPath(p.path)
	if err == nil {
		p.path, err = filepath.Abs(path)
	}
	if err != nil {
		return p, fmt.Errorf("find %s: %w", p.name, err)
	}
	text, err := version(p.path)
	s.table.caption = append(s.table.caption, fmt.Sprintf("%s: %s.", p.name, text))
	return p, err
}

// buildsOf returns the builds in the order in which a run starts them. The order changes with each
// run, so that it favours no build.
func (s *session) buildsOf(run int) []program {
	if run%2 == 0 || len(s.builds) == 1 {
		return s.builds
	}
	return []program{s.builds[1], s.builds[0]}
}

func (s *session) logf(format string, args ...any) {
	fmt.Fprintf(s.progress, format+"\n", args...)
}

// record adds the figures of one run to the table. Runs count from 0. Each problem makes the run
// invalid.
func (s *session) record(run int, r rowKey, f figures, problems ...string) {
	s.table.add(r, f)
	where := fmt.Sprintf("run %d, %s, %s", run+1, r.setting, r.subject)
	s.logf("%s: %s", where, s.table.describe(&f))
	s.invalidate(where, problems...)
}

// invalidate records the problems of a measurement.
func (s *session) invalidate(where string, problems ...string) {
	for _, problem := range problems {
		s.table.problems = append(s.table.problems, where+": "+problem)
		s.logf("invalid: %s: %s", where, problem)
	}
}

// publish prints the table. It also writes the table into the document, if all runs are valid.
func (s *session) publish(makeTarget string, stdout io.Writer) error {
	text := s.table.markdown()
	if _, err := io.WriteString(stdout, text); err != nil {
		return err
	}
	if len(s.table.problems) > 0 {
		return fmt.Errorf("%w: %s", ErrInvalid, s.table.problems[0])
	}
	if s.Write == "" {
		return nil
	}
	return report.Write(s.Write, makeTarget, text)
}
