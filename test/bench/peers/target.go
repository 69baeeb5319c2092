package peers

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
)

// targetServer serves the targets of one measurement, so that the TIME_WAIT sockets of other
// measurements don't affect it.
type targetServer struct {
	job    peerJob
	server *harness.Child
	// names is the name server, or nil.
	names *harness.Child
}

// startTarget starts the servers of a load. For HTTPS, it writes the root certificate to caFile.
// The caller must call stop.
func (p *comparison) startTarget(l load, caFile string) (*targetServer, error) {
	argv := []string{p.cfg.Muster, "loadtest", "target", "--kind", l.protocol(), "--ca-file", caFile, "--driven"}
	var job any
	if l.testsSchedule() {
		argv, job = []string{p.cfg.Self, targetChild}, l
	}
	server, ports, err := harness.StartReady("start the targets", argv, p.otherCPUs, job)
	if err != nil {
		return nil, err
	}
	t := &targetServer{server: server, job: peerJob{
		l.protocol(), l.Targets, l.Period, probes.BaseAddress, int(ports[l.protocol()]), l.Kind == checkNames,
	}}
	if t.job.Named {
		t.names, _, err = harness.StartReady("start the name server", []string{p.cfg.Self, namesChild}, p.otherCPUs, nameServer+":53")
		if err != nil {
			t.stop()
			return nil, err
		}
	}
	return t, nil
}

func (t *targetServer) stop() {
	_ = t.server.Stop() // count reports a server that has failed
	if t.names != nil {
		_ = t.names.Stop()
	}
}

// count stores the totals of the servers in f.
func (t *targetServer) count(f *figures) error {
	counts, err := t.server.Counts()
	if err != nil {
		return fmt.Errorf("query the targets: %w", err)
	}
	f.Connections = counts[t.job.Kind]
	f.Gaps = gaps{time.Duration(counts["longest"]), counts["missed"]}
	if t.names == nil {
		return nil
	}
	counts, err = t.names.Counts()
	if err != nil {
		return fmt.Errorf("query the name server: %w", err)
	}
	f.Queries = counts["queries"]
	return nil
}
