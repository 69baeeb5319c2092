package agentapi

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
)

// gateBatch is the number of reads that pass a Gate together. Go's network poller returns this many
// connections at a time.
// Handling their messages takes about 10 ms.
const gateBatch = 128

// Gate gives the messages of agents a lower priority than those of Raft and of users. Goroutines
// have no priorities. Without the gate, a Raft heartbeat could wait behind thousands of lease
// renewals, and a short overload would cause an election.
//
// Each read from an agent waits at the gate, in order. After each batch, the gate sends itself a
// byte through a pipe. The byte arrives when the network poller has served all connections that
// were ready before, and then the next batch may pass.
type Gate struct {
	tickets chan struct{}
	passed  atomic.Uint64
	// pipe is the write end of the pipe. Run sets it before it lets the first caller pass.
	pipe *os.File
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
	signal := make([]byte, 1)
	for {
		for range gateBatch {
			g.tickets <- struct{}{}
		}
		if _, err := r.Read(signal); err != nil {
			return nil //nolint:nilerr // the pipe is closed when ctx ends
		}
	}
}

// Wait blocks until the caller may pass the gate. Callers pass in the order of their calls. A nil
// Gate is always open.
func (g *Gate) Wait() {
	if g == nil {
		return
	}
	<-g.tickets
	if g.passed.Add(1)%gateBatch == 0 {
		// The write fails only after the context of Run has ended. The gate then stays open anyway.
		_, _ = g.pipe.WriteString(".")
	}
}
