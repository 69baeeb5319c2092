package costs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/test/bench/report"
)

const (
	httpsPeriod = 10 * time.Second
	// linkRate is the speed of each prober's link, in bits per second.
	linkRate = 100_000_000
	// httpsSettle is the time from the last verdict Up to the window. The attempts of the start end
	// in that time.
	httpsSettle = 5 * time.Second
	// oneThread makes the cost of an attempt independent of the number of CPUs.
	oneThread = "GOMAXPROCS=1"

	// The exporter uses HTTP/2 by default, and muster uses HTTP/1.1. So the table has the exporter
	// with both.
	exporterName, exporterHTTP1Name = "blackbox_exporter", "blackbox_exporter, HTTP/1.1"
)

// HTTPS measures the cost of an attempt at a host name over a paced link.
type HTTPS struct {
	// Chains has "rsa", "ecdsa" or both.
	Chains []string
	// Versions has the HTTP versions of muster's checks: "1.1", "2" or both.
	Versions []string
	// Targets is the number of host names, from 1 to check.MaxTargets.
	Targets int
	// Blackbox is the path or the name of blackbox_exporter. If it is empty, the exporter is not
	// measured.
	Blackbox string
}

// Name implements Benchmark.
func (*HTTPS) Name() string { return "https" }

// contender is a prober on its own host.
type contender struct {
	name, host string
	work       workload
	prober
}

// prober is an *installation or an *exporter.
type prober interface {
	// start returns when the prober makes its attempts at a steady rate. The prober runs until ctx
	// ends.
	start(ctx context.Context, l *lab) error
	// failures returns the problems that the prober itself has seen in a window that has just
	// ended. Earlier failures don't count, because the first attempts of all probers together can
	// overload the site.
	failures(ctx context.Context, l *lab, window time.Duration) ([]string, error)
}

func (b *HTTPS) check(window time.Duration) error {
	if len(b.Chains) == 0 || len(b.Versions) == 0 {
		return errors.New("want at least one chain and one HTTP version")
	}
	for _, version := range b.Versions {
		if version != "1.1" && version != "2" {
			return fmt.Errorf("HTTP version %q: want 1.1 or 2", version)
		}
	}
	return errors.Join(harness.CheckRange("targets", b.Targets, 1, check.MaxTargets), workload{period: httpsPeriod}.checkWindow(window))
}

func (b *HTTPS) measure(ctx context.Context, s *session) (err error) {
	if err := b.check(s.Duration); err != nil {
		return err
	}
	var blackbox program
	if b.Blackbox != "" {
		if blackbox, err = s.locate(program{exporterName, b.Blackbox}, report.BlackboxVersion); err != nil {
			return fmt.Errorf("%w; install prometheus-blackbox-exporter, or pass --blackbox=", err)
		}
	}
	var chains []*chain
	for _, name := range b.Chains {
		c, err := newChain(name, b.Targets)
		if err != nil {
			return err
		}
		chains = append(chains, c)
	}
	s.table.headings = rowKey{"chain", "prober"}
	s.table.subjects = []string{musterName, baselineName, exporterName, exporterHTTP1Name}
	s.table.columns = []column{
		{"CPU per attempt, µs", (*figures).cpuMicrosPerAttempt, report.Thousands, []string{baselineName, musterName}},
		{"wake-ups per attempt", (*figures).wakeUpsPerAttempt, oneDecimal, nil},
		{"DNS queries per attempt", (*figures).queriesPerAttempt, oneDecimal, nil},
		{"anonymous memory, MiB", (*figures).anonMiB, harness.Whole, nil},
	}
	for run := range s.Runs {
		for _, version := range b.Versions {
			for _, c := range chains {
				if err := b.measureRun(ctx, s, run, c, version, blackbox); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// contenders returns the probers of one run, and the hosts of their coordinators.
func (b *HTTPS) contenders(builds []program, blackbox program, version string) (all []contender, coordinatorHosts []string) {
	work := workload{targets: b.Targets, period: httpsPeriod, http2: version == "2"}
	for _, build := range builds {
		in := &installation{
			build: build, coordinatorHost: build.name + "-coordinator", agentHost: build.name, outpost: true, agentEnv: []string{oneThread},
			work: work, targetsPerCheck: b.Targets,
		}
		all = append(all, contender{build.name, in.agentHost, work, in})
		coordinatorHosts = append(coordinatorHosts, in.coordinatorHost)
	}
	if blackbox.path == "" {
		return all, coordinatorHosts
	}
	addExporter := func(name, host string, http2 bool) {
		e := &exporter{program: blackbox, host: host, work: workload{b.Targets, httpsPeriod, http2}}
		all = append(all, contender{name, host, e.work, e})
	}
	addExporter(exporterName, "exporter", true)
	if !work.http2 {
		addExporter(exporterHTTP1Name, "exporter-http1", false)
	}
	return all, coordinatorHosts
}

// measureRun measures all probers at the same time, each on its own link to the site.
func (b *HTTPS) measureRun(ctx context.Context, s *session, run int, c *chain, version string, blackbox program) error {
	setting := c.title
	if version == "2" {
		setting += ", HTTP/2"
	}
	s.logf("run %d of %d, %s: starting", run+1, s.Runs, setting)
	contenders, coordinatorHosts := b.contenders(s.buildsOf(run), blackbox, version)
	var hosts []string
	for _, each := range contenders {
		hosts = append(hosts, each.host)
	}
	return s.inLab(ctx, slices.Concat(siteHosts, hosts, coordinatorHosts), func(ctx context.Context, l *lab) error {
		if err := l.startSite(ctx, c, hosts); err != nil {
			return err
		}
		for _, host := range hosts {
			if err := l.hosts.Pace(host, linkRate); err != nil {
				return err
			}
		}
		if err := l.together(ctx, len(contenders), func(i int) error { return contenders[i].start(ctx, l) }); err != nil {
			return err
		}
		if !wake.Sleep(ctx, httpsSettle) {
			return ctx.Err()
		}
		w, err := l.measure(ctx, s.Duration, hosts)
		if err != nil {
			return err
		}
		s.invalidate(fmt.Sprintf("run %d, %s", run+1, setting), w.problems...)
		for _, each := range contenders {
			failures, err := each.failures(ctx, l, s.Duration)
			if err != nil {
				return err
			}
			f := w.total(each.host)
			s.record(run, rowKey{setting, each.name}, f, append(failures, each.work.problems(&f)...)...)
		}
		return nil
	})
}
