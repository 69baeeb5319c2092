// Package renewals passes the lease renewals of agents on to the leader, in batches. One call for
// many renewals costs the leader much less than one message on each agent's connection.
//
// A Forwarder is only a part of the network. It acknowledges nothing itself, and may lose or repeat
// a batch. The leader's rules are in package agentapi, and docs/design/decisions/0082 has the
// reasons.
package renewals

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// batchInterval is the time between two batches. A longer time would save the leader little,
	// and would delay the detection of a lost node.
	batchInterval = 100 * time.Millisecond
	// batchPhase is the point in each batchInterval of the wall clock at which a batch leaves.
	// Agents renew at multiples of 50 ms, so a group has just arrived then. All followers use the
	// same point, so that the leader wakes up once.
	batchPhase = 20 * time.Millisecond
	// maxHold is how long a batch waits for a leader that it can reach. It ends before the agents
	// send their next renewals.
	maxHold = 800 * time.Millisecond
	// retryPause is how often a waiting batch looks for a leader.
	retryPause = 20 * time.Millisecond
	// callTimeout limits the wait for the leader's response. A late acknowledgement still extends a
	// lease, so the limit is generous.
	callTimeout = 3 * time.Second
	// maxRenewalBytes limits a renewal together with the Hello of its stream. Agents keep their
	// renewals below 4 KiB.
	maxRenewalBytes = 8 << 10
	// maxBatchBytes is the size at which further renewals go into another batch. The leader accepts
	// 4 MiB.
	maxBatchBytes = 1 << 20
)

var errStopping = status.Error(codes.Unavailable, "the coordinator is stopping")

// Peers knows the leader. The methods are documented on peers.Peers.
type Peers interface {
	Leader() (*peers.Leader, error)
	Conn(address string) (*grpc.ClientConn, error)
}

// Forwarder serves muster.agent.v1.FollowerService. It also works on the leader, because a follower
// may become the leader while its agents have no other way to renew. It is safe for concurrent use.
type Forwarder struct {
	agentv1.UnimplementedFollowerServiceServer

	peers        Peers
	checkRevoked func(identity.Principal) error
	// added is notified when the first batch begins to wait. stopped is closed when Run has
	// returned.
	added, stopped chan struct{}
	acknowledged   atomic.Uint64

	mu      sync.Mutex
	waiting []*batch
}

// batch has the renewals of one call to the leader.
type batch struct {
	renewals []*agentv1.ForwardedRenewal
	bytes    int
	// responses has one element for each renewal, or is nil if no leader has answered. It is valid
	// once done is closed.
	responses []*agentv1.ForwardRenewalsResponse
	done      chan struct{}
}

// New returns a Forwarder. checkRevoked must return an error if a node's certificate is revoked.
func New(p Peers, checkRevoked func(identity.Principal) error) *Forwarder {
	return &Forwarder{peers: p, checkRevoked: checkRevoked, added: make(chan struct{}, 1), stopped: make(chan struct{})}
}

// Acknowledged returns how many renewals the leader has acknowledged through this Forwarder.
func (f *Forwarder) Acknowledged() uint64 { return f.acknowledged.Load() }

// Run sends the batches until ctx ends. It does not wake up while no agent renews through this
// coordinator.
func (f *Forwarder) Run(ctx context.Context) error {
	defer close(f.stopped)
	var sending sync.WaitGroup
	defer sending.Wait()
	for {
		if !wake.Wait(ctx, f.added) {
			return nil
		}
		wake.SleepToPhase(ctx, batchInterval, -batchPhase)
		f.mu.Lock()
		batches := f.waiting
		f.waiting = nil
		f.mu.Unlock()
		for _, b := range batches {
			sending.Go(func() { f.send(ctx, b) })
		}
	}
}

// ForwardRenewals implements FollowerService. A stream has one renewal under way at a time, which
// limits what one node can queue here.
func (f *Forwarder) ForwardRenewals(stream agentv1.FollowerService_ForwardRenewalsServer) error {
	caller := trust.Principal(stream.Context())
	var hello *agentv1.Hello
	helloBytes := 0
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if hello == nil {
			hello = req.GetHello()
			helloBytes = proto.Size(hello)
		}
		if hello == nil {
			return status.Error(codes.InvalidArgument, "the first message must have hello")
		}
		if hello.GetNode() != caller.Name {
			return status.Errorf(codes.PermissionDenied, "hello.node is %q, the certificate is for %q", hello.GetNode(), caller.Name)
		}
		size := helloBytes + proto.Size(req.GetRenewal())
		if size > maxRenewalBytes {
			return status.Errorf(codes.InvalidArgument, "hello and renewal: %d bytes, at most %d", size, maxRenewalBytes)
		}
		if err := f.checkRevoked(caller); err != nil {
			return err
		}
		renewal := &agentv1.ForwardedRenewal{Hello: hello, Renewal: req.GetRenewal(), Resume: req.GetResume(), CertificateSeries: caller.Series}
		resp, err := f.forward(renewal, size)
		if err != nil {
			return err
		}
		if err := stream.Send(resp); err != nil {
			return err
		}
	}
}

// forward waits for the leader's response to a renewal. If no leader answers, the response has no
// TTL.
func (f *Forwarder) forward(renewal *agentv1.ForwardedRenewal, size int) (*agentv1.ForwardRenewalsResponse, error) {
	b, index := f.add(renewal, size)
	select {
	case <-f.stopped:
		return nil, errStopping
	case <-b.done:
	}
	if b.responses == nil {
		return &agentv1.ForwardRenewalsResponse{Number: renewal.GetRenewal().GetNumber()}, nil
	}
	resp := b.responses[index]
	if resp.GetTtl() != nil {
		f.acknowledged.Add(1)
	}
	return resp, nil
}

// add puts a renewal into the next batch, and returns its place.
func (f *Forwarder) add(renewal *agentv1.ForwardedRenewal, size int) (b *batch, index int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.waiting) == 0 {
		wake.Notify(f.added)
	} else {
		b = f.waiting[len(f.waiting)-1]
	}
	if b == nil || b.bytes+size > maxBatchBytes {
		b = &batch{done: make(chan struct{})}
		f.waiting = append(f.waiting, b)
	}
	b.renewals = append(b.renewals, renewal)
	b.bytes += size
	return b, len(b.renewals) - 1
}

// send passes a batch on to the leader. An election may be under way, so it tries again until
// maxHold has passed.
func (f *Forwarder) send(ctx context.Context, b *batch) {
	defer close(b.done)
	began := time.Now()
	for {
		responses, err := f.callLeader(ctx, b.renewals)
		if err == nil {
			b.responses = responses
			return
		}
		if time.Since(began) >= maxHold || !wake.Sleep(ctx, retryPause) {
			return
		}
	}
}

// callLeader makes one call to the current leader. The call ends early if that leader is replaced,
// or falls silent.
func (f *Forwarder) callLeader(ctx context.Context, renewals []*agentv1.ForwardedRenewal) ([]*agentv1.ForwardRenewalsResponse, error) {
	leader, _ := f.peers.Leader() // an error only says why there is none
	if leader == nil {
		return nil, peers.ErrNoQuorum
	}
	conn, err := f.peers.Conn(leader.Address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	defer context.AfterFunc(leader.Context, cancel)()
	resp, err := agentv1.NewLeaseServiceClient(conn).RenewLeases(ctx, &agentv1.RenewLeasesRequest{Renewals: renewals})
	if err != nil {
		return nil, err
	}
	if len(resp.GetResponses()) != len(renewals) {
		return nil, fmt.Errorf("%d responses to %d renewals", len(resp.GetResponses()), len(renewals))
	}
	return resp.GetResponses(), nil
}
