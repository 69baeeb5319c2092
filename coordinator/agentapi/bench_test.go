package agentapi

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// BenchmarkTakeUsage measures the handling of one usage report with 30 containers.
func BenchmarkTakeUsage(b *testing.B) {
	d := New(Config{}, Deps{Usage: usage.New()})
	s := &session{node: "node-1", number: 1, ctx: context.Background()}
	d.sessions["node-1"] = s
	var containers []wire.HandleUsage
	for i := range uint32(30) {
		p := &spec.Pod{Meta: spec.Meta{UID: fmt.Sprintf("uid-%d", i)}, Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "main"}}}}
		number := s.handles.declare(&fleet.Pod{Pod: p, Epoch: int64(i)}, probes.New())
		containers = append(containers, wire.HandleUsage{Handle: number, Usage: spec.Usage{MicroCPU: 12_345, MemoryBytes: 150 << 20}})
	}
	text, err := proto.Marshal(wire.UsageBatchToProto(&spec.NodeUsage{}, 0, containers))
	if err != nil {
		b.Fatal(err)
	}
	for b.Loop() {
		pb := &agentv1.UsageBatch{}
		if err := proto.Unmarshal(text, pb); err != nil {
			b.Fatal(err)
		}
		d.handleUsage(s, pb)
	}
}

// podWithProbes is the j-th pod of the i-th node, with a probe of each kind.
func podWithProbes(i, j int) *spec.Pod {
	tcp := &spec.Probe{Handler: spec.Handler{TCP: &spec.TCPAction{}}}
	return &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: fmt.Sprintf("pod-%d-%d", i, j), UID: fmt.Sprintf("%08d-0000-0000-0000-%012d", i, j)},
		Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "main", Liveness: tcp, Readiness: tcp, Startup: tcp}}},
	}
}

// BenchmarkTakeResults measures the cost of decoding and recording one probe result. It simulates
// 5,000 nodes with 90 probes each, which report in random order. With a probe period of 10 s, a
// node sends a batch of nine results per second.
func BenchmarkTakeResults(b *testing.B) {
	const nodes, pods = 5000, 30
	d := New(Config{}, Deps{Probes: probes.New()})
	sessions := make([]*session, nodes)
	for i := range sessions {
		s := &session{}
		for j := range pods {
			p := podWithProbes(i, j)
			d.deps.Probes.Declare(p.UID, p.Key(), "n", 1, probes.Declared(p, 1, nil))
			s.handles.declare(&fleet.Pod{Pod: p, Epoch: 1}, d.deps.Probes)
		}
		sessions[i] = s
	}
	for _, size := range []int{9, 90, 1000} {
		b.Run(strconv.Itoa(size), func(b *testing.B) {
			var batch wire.Results
			for i := range size {
				batch.Results = append(batch.Results, wire.HandleAttempt{Handle: uint32(1 + i%(3*pods)), Attempt: spec.Attempt{
					Start: time.Unix(1000, int64(i)*1000), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess,
					Duration: time.Millisecond, CPU: -1, Lag: time.Millisecond,
				}})
			}
			text, err := proto.Marshal(wire.ResultsToProto(&batch))
			if err != nil {
				b.Fatal(err)
			}
			b.ReportAllocs()
			for b.Loop() {
				pb := &agentv1.ResultBatch{}
				if err := proto.Unmarshal(text, pb); err != nil {
					b.Fatal(err)
				}
				d.handleResults(sessions[rand.IntN(nodes)], pb)
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*size), "ns/result")
		})
	}
}

// BenchmarkBegin measures how long a new Dispatch takes to index 150,000 pods on 5,000 nodes.
func BenchmarkBegin(b *testing.B) {
	const nodes, pods = 5000, 30
	log := slog.New(slog.DiscardHandler)
	kv := memory.New()
	for i := range nodes {
		var writes []store.Write
		for j := range pods {
			p := podWithProbes(i, j)
			writes = append(writes, store.Write{Key: store.PodKey(p.Key()), Value: p},
				store.Write{Key: store.BindingKey(p.Key()), Value: &spec.Binding{UID: p.UID, Node: fmt.Sprint("node-", i)}},
				store.Write{Key: store.StatusKey(p.Key()), Value: &spec.ReportedStatus{UID: p.UID, Status: runningStatus(true)}})
		}
		if _, err := kv.Commit(b.Context(), store.Txn{Then: writes}); err != nil {
			b.Fatal(err)
		}
	}
	cache := store.NewCache(kv, log)
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	go cache.Run(ctx)
	<-cache.Ready()
	for b.Loop() {
		d := New(Config{}, Deps{Cache: cache, Probes: probes.New(), Log: log})
		ctx, cancel := context.WithCancel(ctx)
		go d.Run(ctx)
		if err := d.Wait(ctx); err != nil {
			b.Fatal(err)
		}
		cancel()
	}
}
