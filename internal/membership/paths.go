package membership

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// attemptInterval is the usual time between the starts of two attempts on one path.
	attemptInterval = 150 * time.Millisecond
	// pings is the number of UDP pings in a poll, which is the quick test of a node whose lease
	// renewal is late.
	pings = 3
	// discardPort is the TCP port to which connectToNode connects. Hardly any machine listens on
	// it, so the kernel usually refuses the connection. That refusal proves that the machine is
	// reachable.
	discardPort = "9"
)

// schedule sets how many attempts the test of one network path makes, and the time between their
// starts. An attempt does not wait for the previous one, because a new connection is quicker than
// TCP's retransmission of a lost SYN.
type schedule struct {
	attempts int
	interval time.Duration
}

// effort sets the attempts and the timeout that a test uses on each path.
type effort struct {
	datagrams, connections schedule
	// timeout limits an attempt on TCP or on the pod network.
	timeout time.Duration
}

// efforts has the attempts and the timeout of each test mode. The values keep each mode within the
// duration that package spec documents for it. TestEach uses the same timeout as TestPoll, so a
// path that passes TestEach is also fast enough for TestPoll.
var efforts = map[spec.NodePathTestMode]effort{
	// TestPoll makes four TCP connections, because the port of the guard may be the only one that a
	// firewall leaves open. With 20% packet loss, all four fail in only one of 18 tests.
	spec.TestPoll: {datagrams: schedule{pings, attemptInterval}, connections: schedule{4, attemptInterval / 3}, timeout: guardTimeout},
	spec.TestAny:  {datagrams: schedule{4, attemptInterval}, connections: schedule{3, attemptInterval}, timeout: 700 * time.Millisecond},
	spec.TestEach: {datagrams: schedule{5, attemptInterval}, connections: schedule{5, attemptInterval}, timeout: guardTimeout},
}

// effortOf returns the effort for a test. An attempt gets one round trip to connect, and one for
// the answer.
func effortOf(t *spec.NodePathTest) effort {
	e := efforts[t.Mode]
	e.timeout += spec.TravelTime(2, t.RoundTrip)
	return e
}

// attempt tries a path once.
type attempt func(ctx context.Context) spec.NodePathOutcome

// TestPaths tests the network paths from this machine to the target of t, all at the same time. The
// mode limits its time. A path gets the outcome PathUntested if this member cannot use it, if ctx
// ends first, or if the mode is TestAny and another path has answered.
func (m *Membership) TestPaths(ctx context.Context, t *spec.NodePathTest) spec.NodePathReport {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t = m.completeTest(*t)
	var report spec.NodePathReport
	var running sync.WaitGroup
	start := func(path spec.NodePath, outcome *spec.NodePathOutcome, test func() spec.NodePathOutcome) {
		if !slices.Contains(t.Paths, path) {
			return
		}
		running.Go(func() {
			*outcome = test()
			if t.Mode == spec.TestAny && outcome.Reached() {
				cancel()
			}
		})
	}
	start(spec.PathGuard, &report.Guard, func() spec.NodePathOutcome {
		guard := m.testGuard(ctx, t)
		report.AgentRuns = guard.AgentRuns
		report.PodsRun = guard.PodsRun
		return guard.Guard
	})
	start(spec.PathGossipUDP, &report.GossipUDP, func() spec.NodePathOutcome { return m.testUDP(ctx, t) })
	start(spec.PathGossipTCP, &report.GossipTCP, func() spec.NodePathOutcome { return m.testTCP(ctx, t) })
	start(spec.PathPodNetwork, &report.PodNetwork, func() spec.NodePathOutcome { return m.testPodNetwork(ctx, t) })
	running.Wait()
	return report
}

// repeat starts attempts according to the schedule, and returns the first outcome other than
// PathSilent. It does not wait for the attempts that are still running. It returns PathSilent if
// all attempts were silent, and PathUntested if ctx ends first.
func repeat(ctx context.Context, s schedule, try attempt) spec.NodePathOutcome {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	outcomes := make(chan spec.NodePathOutcome, s.attempts)
	// The first attempt usually succeeds, so an attempt gets its goroutine only when it is due.
	began := time.Now()
	started, silent := 0, 0
	for silent < s.attempts && ctx.Err() == nil {
		var next <-chan time.Time
		if started < s.attempts {
			wait := time.Duration(started)*s.interval - time.Since(began)
			if wait <= 0 {
				started++
				go func() { outcomes <- try(ctx) }()
				continue
			}
			next = time.After(wait)
		}
		select {
		case <-ctx.Done():
		case <-next:
		case outcome := <-outcomes:
			if outcome != spec.PathSilent {
				return outcome
			}
			silent++
		}
	}
	if ctx.Err() != nil {
		return spec.PathUntested
	}
	return spec.PathSilent
}

// repeatLargeFirst calls repeat with packets of full size. If these get no answer, it calls repeat
// again with small packets. It returns PathSmallOnly if only the small packets get an answer.
func repeatLargeFirst(ctx context.Context, s schedule, large, small attempt) spec.NodePathOutcome {
	outcome := repeat(ctx, s, large)
	if outcome != spec.PathSilent {
		return outcome
	}
	outcome = repeat(ctx, s, small)
	if outcome == spec.PathAnswered {
		return spec.PathSmallOnly
	}
	return outcome
}

func (m *Membership) testGuard(ctx context.Context, t *spec.NodePathTest) spec.NodePathReport {
	if t.GuardAddress == "" {
		return spec.NodePathReport{}
	}
	connections := effortOf(t).connections
	answers := make(chan spec.NodePathReport, connections.attempts)
	outcome := repeat(ctx, connections, func(ctx context.Context) spec.NodePathOutcome {
		report := m.deps.Guard(ctx, t.GuardAddress, t.RoundTrip).report(t.BootID)
		if report.Guard.Reached() {
			answers <- report
		}
		return report.Guard
	})
	if outcome.Reached() {
		return <-answers
	}
	return spec.NodePathReport{Guard: outcome}
}

// report converts r to a PathReport. bootID is the boot ID that the node is expected to have. An
// answer with another boot ID gives PathOtherMachine. If bootID is empty, any boot ID is accepted.
func (r GuardResult) report(bootID string) spec.NodePathReport {
	switch {
	case r.State == GuardRefused:
		return spec.NodePathReport{Guard: spec.PathRefused}
	case r.State != GuardAnswered:
		return spec.NodePathReport{Guard: spec.PathSilent}
	case bootID != "" && r.Answer.BootID != strings.ReplaceAll(bootID, "-", ""):
		return spec.NodePathReport{Guard: spec.PathOtherMachine}
	}
	return spec.NodePathReport{Guard: spec.PathAnswered, AgentRuns: r.Answer.Agent == fence.AgentRunning, PodsRun: r.Answer.Supervisors > 0}
}

func (m *Membership) testUDP(ctx context.Context, t *spec.NodePathTest) spec.NodePathOutcome {
	small := func(ctx context.Context) spec.NodePathOutcome { return m.echo(ctx, t, false) }
	datagrams := effortOf(t).datagrams
	if t.Mode != spec.TestEach {
		return repeat(ctx, datagrams, small)
	}
	large := func(ctx context.Context) spec.NodePathOutcome { return m.echo(ctx, t, true) }
	return repeatLargeFirst(ctx, datagrams, large, small)
}

func (m *Membership) testTCP(ctx context.Context, t *spec.NodePathTest) spec.NodePathOutcome {
	if t.GossipAddress == "" {
		return spec.PathUntested
	}
	e := effortOf(t)
	ping := func(padding int) attempt {
		return func(context.Context) spec.NodePathOutcome {
			return outcomeOf(m.pingOverTCP(t.Target, t.GossipAddress, padding, e.timeout))
		}
	}
	if t.Mode != spec.TestEach {
		return repeat(ctx, e.connections, ping(0))
	}
	return repeatLargeFirst(ctx, e.connections, ping(largeStreamPadding), ping(0))
}

func (m *Membership) testPodNetwork(ctx context.Context, t *spec.NodePathTest) spec.NodePathOutcome {
	e := effortOf(t)
	pods, _ := netip.ParsePrefix(t.PodCIDR) // the zero value means no pod network
	ping := func(fullSize bool) attempt {
		return func(ctx context.Context) spec.NodePathOutcome {
			outcome := m.deps.PingPods(ctx, pods, fullSize, e.timeout)
			// Without a listener, the refusal is the answer of the target's kernel.
			if outcome == spec.PathRefused && !t.PodsListen {
				return spec.PathAnswered
			}
			return outcome
		}
	}
	sharePodNetwork := m.deps.PingPods != nil && pods.IsValid()
	switch {
	case sharePodNetwork && t.Mode == spec.TestEach:
		return repeatLargeFirst(ctx, e.datagrams, ping(true), ping(false))
	case sharePodNetwork:
		return repeat(ctx, e.connections, ping(false))
	}
	outcome := repeat(ctx, e.connections, func(context.Context) spec.NodePathOutcome { return m.connectToNode(t.Address, e.timeout) })
	if outcome == spec.PathSilent && t.Mode == spec.TestEach {
		// The connection to discardPort got no answer. muster does not need that port, so a
		// firewall may drop packets to it. Report the path as untested, and not as broken.
		return spec.PathUntested
	}
	return outcome
}

// connectToNode is used instead of a ping over the pod network if one of the two nodes has no pod
// network. Traffic to the target's pods then goes to the node's own address. So the test only needs
// an answer from the target's kernel, and a refused connection counts as one.
func (m *Membership) connectToNode(address string, timeout time.Duration) spec.NodePathOutcome {
	if address == "" {
		return spec.PathUntested
	}
	conn, err := m.transport.DialTimeout(net.JoinHostPort(address, discardPort), timeout)
	if err == nil {
		conn.Close()
	}
	if outcomeOf(err) == spec.PathSilent {
		return spec.PathSilent
	}
	return spec.PathAnswered
}

// outcomeOf converts the result of one attempt.
func outcomeOf(err error) spec.NodePathOutcome {
	switch {
	case err == nil:
		return spec.PathAnswered
	case errors.Is(err, syscall.ECONNREFUSED):
		return spec.PathRefused
	}
	return spec.PathSilent
}
