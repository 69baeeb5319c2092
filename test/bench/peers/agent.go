package peers

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/probes"
)

const (
	nodeName        = "bench"
	targetsPerCheck = 100
	// flowControlWindow is that of a real coordinator. Without a static window, gRPC would answer
	// each report with a ping.
	flowControlWindow = 1 << 20
)

// runAgent implements a child process of the comparison. It starts a real outpost, and acts as its
// coordinator. Its input, its output and its thread are like those of runScraper.
func runAgent(ctx context.Context, in io.Reader, out io.Writer) error {
	var j driverJob
	ctx, cancel, queries, err := harness.ReadJob(ctx, in, &j)
	if err != nil {
		return err
	}
	defer cancel()
	dir, err := os.MkdirTemp("", "muster-peers-agent-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	serverTLS, err := enroll(dir)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	c := &coordinator{job: &j.peerJob, assigned: make(chan struct{}, 1)}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(serverTLS)),
		grpc.StaticStreamWindowSize(flowControlWindow), grpc.StaticConnWindowSize(flowControlWindow),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second}))
	agentv1.RegisterVoterServiceServer(server, c)
	go server.Serve(listener) //nolint:errcheck // ends with Stop
	defer server.Stop()

	stderr := &harness.TailBuffer{}
	agent := exec.Command(j.Program, "agent", "--outpost", "--data-dir", dir, "--node", nodeName, //nolint:gosec // the user chose the program
		"--join", listener.Addr().String(), "--check-allow", "127.0.0.0/8")
	agent.Env = append(os.Environ(), "GOMAXPROCS=1")
	agent.Stderr = stderr
	agent.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := harness.StartOn([]int{j.CPU}, agent); err != nil {
		return fmt.Errorf("start %s: %w", j.Program, err)
	}
	defer func() {
		_ = agent.Process.Kill() // an outpost needs no cleanup
		_ = agent.Wait()
	}()
	select {
	case <-c.assigned:
	case <-ctx.Done():
	case <-time.After(stallLimit):
		return fmt.Errorf("%s does not connect: %s", j.Program, stderr)
	}
	return answer(ctx, queries, out, func() map[string]int64 {
		return map[string]int64{"pid": int64(agent.Process.Pid), "successful": c.successful.Load(), "failed": c.failed.Load()}
	})
}

// enroll prepares the data directory of an outpost that has joined a new cluster. It returns the
// TLS settings of the coordinator.
func enroll(dir string) (*tls.Config, error) {
	locked, err := datadir.Lock(dir, datadir.Agent, nodeName)
	if err != nil {
		return nil, err
	}
	defer locked.Close()
	key, err := identity.NewKey() // all three certificates share it
	if err != nil {
		return nil, err
	}
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: "CA"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	root, err := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	if err != nil {
		return nil, err
	}
	issue := func(p identity.Principal) (*identity.Credentials, error) {
		leaf := &x509.Certificate{URIs: []*url.URL{p.URI()}, NotBefore: ca.NotBefore, NotAfter: ca.NotAfter}
		der, err := x509.CreateCertificate(rand.Reader, leaf, ca, key.Public(), key)
		if err != nil {
			return nil, err
		}
		return identity.NewCredentials(key, der, root)
	}
	node, err := issue(identity.Principal{Kind: identity.KindNode, Name: nodeName, Role: identity.RoleOutpost})
	if err != nil {
		return nil, err
	}
	server, err := issue(identity.Principal{Kind: identity.KindCoordinator, Name: "coordinator"})
	if err != nil {
		return nil, err
	}
	var holder identity.Holder
	holder.Set(server.TLS())
	return identity.ServerTLS(&holder, server.CA), node.Save(filepath.Join(dir, "identity.pem"))
}

// coordinator assigns the targets of a job to an agent, and counts the attempts that the agent
// reports.
type coordinator struct {
	agentv1.UnimplementedVoterServiceServer
	job                *peerJob
	assigned           chan struct{}
	successful, failed atomic.Int64
}

// Vote implements VoterService.
func (c *coordinator) Vote(stream agentv1.VoterService_VoteServer) error {
	for _, check := range c.checks() {
		update := &agentv1.CheckAssignments{Checks: []*agentv1.CheckAssignment{check}}
		if err := stream.Send(&agentv1.VoteResponse{Message: &agentv1.VoteResponse_Assignments{Assignments: update}}); err != nil {
			return err
		}
	}
	wake.Notify(c.assigned)
	for {
		request, err := stream.Recv()
		if err != nil {
			return err
		}
		reports, _, err := wire.VoteRequestFromProto(request, time.Now())
		if err != nil {
			return err
		}
		for _, report := range reports {
			if report.Attempt.Outcome == spec.OutcomeSuccess {
				c.successful.Add(1)
			} else {
				c.failed.Add(1)
			}
		}
	}
}

// checks returns the job's targets as checks with default settings.
func (c *coordinator) checks() (all []*agentv1.CheckAssignment) {
	var chk check.Check
	chk.Spec.Probe = check.Probe{Period: c.job.Period, Timeout: harness.ProbeTimeout}
	if c.job.Kind == probes.KindHTTPS {
		chk.Spec.Probe.TLS = &check.TLS{ServerName: "localhost"}
	}
	check.Default(&chk)
	var targets []*agentv1.AssignedTarget
	for i, target := range c.job.targets() {
		if c.job.Kind == probes.KindTCP {
			target = "tcp://" + target
		}
		targets = append(targets, &agentv1.AssignedTarget{Handle: uint64(i + 1), Url: target})
	}
	probe := wire.CheckProbeToProto(&chk.Spec.Probe)
	for part := range slices.Chunk(targets, targetsPerCheck) {
		all = append(all, &agentv1.CheckAssignment{Uid: fmt.Sprint("check-", len(all)), Probe: probe, Targets: part})
	}
	return all
}
