package agentapi

import (
	"context"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestAnotherConnectionOvertakesTheAgentsAtTheGate(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const agents = 20 * gateBatch
	raft, peer, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer raft.Close()
	defer peer.Close()
	ctx, stop := context.WithCancel(t.Context())
	gate := NewGate()
	var served atomic.Int64
	var all sync.WaitGroup
	all.Go(func() { _ = gate.Run(ctx) })
	arrive := make(chan struct{})
	for range agents {
		all.Go(func() {
			<-arrive
			gate.Wait()
			if served.Add(1) == 1 {
				_, _ = peer.WriteString("heartbeat")
			}
		})
	}
	time.AfterFunc(10*time.Millisecond, func() { close(arrive) })
	_, _ = raft.Read(make([]byte, 1))
	if before := served.Load(); before > agents/2 {
		t.Errorf("the heartbeat has waited for %d of %d agents", before, agents)
	}
	stop()
	all.Wait()
}
