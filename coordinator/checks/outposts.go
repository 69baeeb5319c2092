package checks

import (
	"context"
	"slices"
	"strings"
	"time"
	"unicode"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// outpostGrace is how long an outpost may be disconnected before it is shown as Unreachable.
	outpostGrace = 10 * time.Second
	// judgePause is the shortest time between two rounds of judgeOutposts.
	judgePause = 250 * time.Millisecond
	// helloTimeout limits the wait for an outpost's first message. maxHello limits the size of that
	// message, in bytes.
	helloTimeout, maxHello = 15 * time.Second, 64 << 10
	// maxField limits the version, OS and architecture in an outpost's first message, in bytes. The
	// longest legitimate value is a version with a commit hash.
	maxField = 100
	// streamBurst is the number of streams that an outpost may open in quick succession. After
	// that, it may open one stream per streamPause.
	// The limit exists because each new stream can cause a store write and a reassignment of
	// targets.
	streamBurst, streamPause = 5, 5 * time.Second
	// A hostile outpost could keep the table locked by sending messages without a break. So after
	// each message, its stream waits for messagePause, plus reportPause for each report in the
	// message. An honest agent pauses twice as long between its messages.
	messagePause, reportPause = 5 * time.Millisecond, 50 * time.Microsecond
)

// Connected reports whether a node has an open stream.
func (c *Checks) Connected(node string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.streams[node] != nil
}

// allowStream counts a new stream of an outpost, and reports whether it is within the rate.
func (c *Checks) allowStream(node string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streamRates[node] == nil {
		c.streamRates[node] = rate.NewLimiter(rate.Every(streamPause), streamBurst)
	}
	return c.streamRates[node].Allow()
}

// registerOutpost reads an outpost's description, and stores those fields that an outpost may set.
func (c *Checks) registerOutpost(call agentv1.VoterService_VoteServer, node string) error {
	if !c.allowStream(node) {
		return status.Error(codes.ResourceExhausted, "this outpost connects too often: check whether two agents use its certificate")
	}
	ctx, cancel := context.WithTimeout(call.Context(), helloTimeout)
	defer cancel()
	received := make(chan *agentv1.VoteRequest, 1)
	// This goroutine does not leak, because Recv fails when the gRPC call ends.
	go func() {
		message, _ := call.Recv()
		received <- message
	}()
	var hello *agentv1.VoteRequest
	select {
	case hello = <-received:
	case <-ctx.Done():
	}
	if hello.GetOutpost() == nil || proto.Size(hello) > maxHello {
		return status.Errorf(codes.InvalidArgument, "outpost: required in the first message, with at most %d bytes", maxHello)
	}
	given, err := wire.Tolerant(wire.NodeInfoFromProto)(hello.GetOutpost())
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "outpost: %v", err)
	}
	hasControls := strings.ContainsFunc(given.Version+given.OS+given.Arch, unicode.IsControl)
	if max(len(given.Version), len(given.OS), len(given.Arch)) > maxField || hasControls {
		return status.Errorf(codes.InvalidArgument, "outpost: version, os and arch must each be one line of at most %d bytes", maxField)
	}
	if _, err := c.deps.Caller(ctx); err != nil { // the node may have been deleted during the wait
		return err
	}
	handlers := slices.Compact(slices.Sorted(slices.Values(given.CheckHandlers)))
	return c.deps.Register(ctx, node, &spec.NodeInfo{
		Outpost: true, CheckHandlers: handlers, CheckVersion: given.CheckVersion, CheckTrace: given.CheckTrace,
		Version: given.Version, Capability: given.Capability, OS: given.OS, Arch: given.Arch,
	})
}

// judgeOutposts stores whether each outpost is Ready or Unreachable, until ctx ends. Package leader
// does that for other nodes, but ignores outposts. An outpost's verdict depends only on whether it
// has an open stream.
func (c *Checks) judgeOutposts(ctx context.Context) {
	for {
		txns, inGrace := c.outpostChanges(c.deps.Cache.View(), c.deps.Clock.Read())
		if len(txns) > 0 {
			_, _, _ = c.deps.Store.CommitEach(ctx, txns[:min(len(txns), store.MaxOps)]) // the next round retries
		}
		if !wake.Sleep(ctx, judgePause) {
			return
		}
		if len(txns) == 0 && !inGrace && !wake.Wait(ctx, c.outpostChanged) {
			return
		}
	}
}

// outpostChanges returns a transaction for each outpost whose stored verdict is out of date.
// inGrace is true if an outpost has been disconnected for less than outpostGrace.
func (c *Checks) outpostChanges(view *store.View, now clock.Reading) (txns []store.Txn, inGrace bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for name, seen := range c.outposts {
		want := &spec.NodeStatus{Verdict: spec.VerdictReady, Since: now.Wall}
		switch {
		case c.streams[name] != nil:
		case now.Steady().Sub(seen) < outpostGrace:
			inGrace = true
			continue
		default:
			want.Verdict, want.Cause = spec.VerdictUnreachable, "the outpost is not connected"
		}
		key := store.Key{Family: store.NodeStatus, Name: name}
		stored, _, ok := store.Get[*spec.NodeStatus](view, key)
		if ok && stored.Verdict == want.Verdict {
			continue
		}
		want.Troubles = want.TroublesAfter(stored)
		if info := view.Lookup(store.Key{Family: store.NodeInfo, Name: name}); info != nil {
			txns = append(txns, store.Txn{
				If:   []store.Cond{{Key: info.Key, Revision: info.Revision}},
				Then: []store.Write{{Key: key, Value: want}},
			})
		}
	}
	return txns, inGrace
}
