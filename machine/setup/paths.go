package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// pathsTimeout limits the wait for the tests of paths. A busy machine may need a minute to
	// start its pod network.
	pathsTimeout = 90 * time.Second
	// failureWait limits the wait for the other paths after one has failed. A blocked path must
	// fail three tests, which takes about 12 s.
	failureWait = 15 * time.Second
	// callTimeout limits a call to a coordinator, with the search for the leader.
	callTimeout = 6 * time.Second
	// roundTripSamples is the number of connections whose fastest gives the round trip.
	roundTripSamples = 3
)

// askLeader returns the leader's report about this node. It keeps the connection for the next call,
// until disconnect.
func (m *machine) askLeader(ctx context.Context) (*agentv1.GetNetworkReportResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if m.leader == nil {
		conn, err := m.connect(ctx)
		if err != nil {
			return nil, err
		}
		m.leader = conn
	}
	report, err := agentv1.NewAgentServiceClient(m.leader).GetNetworkReport(ctx, &agentv1.GetNetworkReportRequest{})
	if err != nil {
		m.disconnect() // the leader may have changed
	}
	return report, err
}

func (m *machine) disconnect() {
	if m.leader != nil {
		m.leader.Close()
		m.leader = nil
	}
}

// connect finds the leader. It uses the agent's certificate.
func (m *machine) connect(ctx context.Context) (locator.Conn, error) {
	own, err := identity.Load(m.dataFile(agent, "identity.pem"))
	if err != nil {
		return nil, err
	}
	if len(m.coordinators()) == 0 {
		return nil, errors.New("the agent's settings name no coordinator")
	}
	var holder identity.Holder
	holder.Set(own.TLS())
	creds := grpc.WithTransportCredentials(credentials.NewTLS(identity.ClientTLS(&holder, own.Roots()...)))
	return locator.New(locator.Config{
		Given: m.coordinators(), LeaderOnly: true,
		Dial: func(address string) (locator.Conn, error) {
			return grpc.NewClient("passthrough:///"+address, creds, grpc.WithNoProxy())
		},
	}).Connect(ctx, true)
}

// awaitReport polls the leader until isFinal accepts its report. After pathsTimeout or failureWait,
// it returns the last report.
func (m *machine) awaitReport(ctx context.Context,
	isFinal func(*agentv1.GetNetworkReportResponse) bool) (last *agentv1.GetNetworkReportResponse, _ error) {
	defer m.disconnect()
	began := time.Now()
	lastWithoutFailure := began
	for {
		report, err := m.askLeader(ctx)
		if err == nil {
			last = report
		}
		if len(last.GetFailures()) == 0 {
			lastWithoutFailure = time.Now()
		}
		finished := err == nil && isFinal(report)
		timedOut := time.Since(began) > pathsTimeout || time.Since(lastWithoutFailure) > failureWait
		if finished || timedOut || status.Code(err) == codes.Unimplemented || !wake.Sleep(ctx, pollInterval) {
			return last, err
		}
	}
}

// reportJoinedNetwork ends the setup of a machine in an existing cluster, whose settings only a
// node can read. The machine has joined, so a problem is a warning. The exception is a kernel that
// can never run the cluster's pod network.
func (m *machine) reportJoinedNetwork(ctx context.Context) (result error) {
	m.loadKnown()
	if p := m.checkDistance(ctx); p != nil {
		p.print(m.Stderr, "distance")
	}
	if m.NoAgent {
		return nil
	}
	cluster, err := m.awaitReport(ctx, (*agentv1.GetNetworkReportResponse).GetTested)
	for _, c := range m.networkChecks(ctx, orOldNetwork(cluster, err)) {
		if p := c.result(ctx); p != nil {
			p.warning = !p.permanent || m.SkipDoctor
			p.print(m.Stderr, c.name)
			if !p.warning {
				result = errors.New("this machine has joined, but its kernel does not support the cluster's setting pod-network")
			}
		}
	}
	for _, text := range cluster.GetWarnings() {
		warns("", "%s", text).print(m.Stderr, "pod network")
	}
	p := m.checkPaths(cluster, err)
	switch {
	case p != nil:
		p.warning = true
		p.print(m.Stderr, "paths")
		fmt.Fprintf(m.Stdout, "The machine stays joined. The tests of paths repeat, and \"muster describe node %s\" shows them.\n", m.Node)
	case cluster.GetPodsTested(), len(cluster.GetPeers()) == 0:
		fmt.Fprintln(m.Stdout, "the tests of the paths to this node have passed")
	default:
		fmt.Fprintln(m.Stdout, "the tests of the paths to this node have passed, but no other node has tested its pod network")
	}
	return result
}

// reportFirstNetwork ends the setup of a new cluster. No other machine can test the paths yet, but
// the agent tests the pod network itself. The report has a warning until that test has a result.
func (m *machine) reportFirstNetwork(ctx context.Context) {
	m.loadKnown()
	isClean := func(r *agentv1.GetNetworkReportResponse) bool {
		return r != nil && len(r.GetFailures()) == 0 && len(r.GetWarnings()) == 0
	}
	report, err := m.awaitReport(ctx, func(r *agentv1.GetNetworkReportResponse) bool { return r.GetTested() || isClean(r) })
	if p := m.checkPaths(report, err); p != nil && !isClean(report) {
		p.warning = true
		p.print(m.Stderr, "paths")
	}
}

// orOldNetwork returns the leader's report. If the leader is too old to have one, it returns what
// is true of all such clusters.
func orOldNetwork(cluster *agentv1.GetNetworkReportResponse, err error) *agentv1.GetNetworkReportResponse {
	if status.Code(err) == codes.Unimplemented {
		return &agentv1.GetNetworkReportResponse{PodNetwork: string(spec.PodNetworkDirect)}
	}
	return cluster
}

// checkPaths explains the results of askLeader.
func (m *machine) checkPaths(cluster *agentv1.GetNetworkReportResponse, err error) *problem {
	const remedy = `"muster status" shows blocked paths`
	const unknown = "the results of the tests of paths and the cluster's pod-cidr and service-cidr are unknown"
	switch {
	case status.Code(err) == codes.Unimplemented:
		return warns(remedy, "%s, because the leader's version is too old to report them", unknown)
	case cluster == nil:
		return warns(remedy, "%s: %s", unknown, status.Convert(err).Message())
	case len(cluster.GetFailures()) > 0:
		p := fails("", "%s", strings.Join(cluster.GetFailures(), "; "))
		if own := m.runningHost(agent); m.contact.seenAt.IsValid() && m.contact.seenAt.String() != own && !m.Coordinator {
			p.remedy = fmt.Sprintf("if the other machines can't reach %s, join again with --advertise %s --reconfigure", own, m.contact.seenAt)
		}
		return p
	case !cluster.GetTested():
		return warns(remedy, "the tests of paths have not finished, and have found no blocked path so far")
	}
	return nil
}

// checkDistance warns if a coordinator is too far away. Each of them may lead, so the farthest one
// counts.
func (m *machine) checkDistance(ctx context.Context) *problem {
	addresses := m.coordinators()
	if len(addresses) == 0 {
		return nil
	}
	times := make([]time.Duration, len(addresses))
	var measuring sync.WaitGroup
	for i, address := range addresses {
		measuring.Go(func() { times[i] = roundTrip(ctx, address) })
	}
	measuring.Wait()
	limit := spec.MaxAgentRoundTrip
	if m.Coordinator {
		limit = spec.MaxCoordinatorRoundTrip
	}
	longest := slices.Max(times)
	farthest := addresses[slices.Index(times, longest)]
	if text := spec.DistanceWarning("this machine", "the coordinator at "+farthest, longest, limit); text != "" {
		return warns("", "%s", text)
	}
	return nil
}

// roundTrip returns the shortest time that a TCP connection to HOST:PORT takes, or 0 if none
// succeeds.
func roundTrip(ctx context.Context, address string) (shortest time.Duration) {
	for range roundTripSamples {
		began := time.Now()
		conn, err := (&net.Dialer{Timeout: callTimeout / roundTripSamples}).DialContext(ctx, "tcp", address)
		if err != nil {
			break
		}
		if took := time.Since(began); shortest == 0 || took < shortest {
			shortest = took
		}
		address = conn.RemoteAddr().String() // the next samples need no DNS lookup
		conn.Close()
	}
	return shortest
}
