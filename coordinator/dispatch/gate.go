package dispatch

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
)

// gateBatch is the number of reads that pass a Gate together. It is what Go's network poller returns at a time, and about 10 ms of work.
const gateBatch = 128

// Gate gives the messages of agents a lower priority than those of Raft and of users. Go has no priorities, so a heartbeat would wait
// behind thousands of renewals, and a busy moment would cause an election.
//
// Each read from an agent waits at the gate, in order. After each batch, the gate sends itself a byte through a pipe. The byte arrives
// when the network poller has served all connections that were ready before, and then the next batch may pass.
type Gate struct {
	tickets chan struct{}
	passed  atomic.Uint64
	pipe    *os.File // set before the first ticket
}

// NewGate returns a Gate that is shut until Run is called.
func NewGate() *Gate { return &Gate{tickets: make(chan struct{}, gateBatch)} }

// Run lets callers pass until ctx ends. After that, the gate stays open.
func (g *Gate) Run(ctx context.Context) error {
	defer close(g.tickets)
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("create the gate for agents: %w", err)
	}
	defer r.Close()
	context.AfterFunc(ctx, func() { w.Close() })
	g.pipe = w
	for signal := make([]byte, 1); err == nil; _, err = r.Read(signal) {
		for range gateBatch {
			g.tickets <- struct{}{}
		}
	}
	return nil
}

// Wait returns when all earlier callers may go on. A nil Gate is always open.
func (g *Gate) Wait() {
	if g == nil {
		return
	}
	<-g.tickets
	if g.passed.Add(1)%gateBatch == 0 {
		_, _ = g.pipe.WriteString(".") // it fails only if the gate stays open
	}
}
