// Package outage has the clients with which tests and benchmarks see a failover from outside. [Run]
// runs them, usually in a pod, and appends each answer and each error to a file. [Log] reads that
// file.
//
// The clients do nothing to notice a dead server: they send no TCP keepalives, and wait for an
// answer without a timeout.
// After an error, they connect again.
package outage

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/wake"
)

// Client describes one client. It has at most one connection at a time.
type Client struct {
	// Name identifies the client in the log.
	Name     string
	Protocol Protocol
	// Address is HOST:PORT. The client resolves a host name again for each connection.
	Address string
	// Pause is the time between a result and the next request or connection.
	Pause time.Duration
	// NewConnections makes the client close its connection after each answer.
	NewConnections bool
	// ConnectTimeout limits each attempt to connect. With 0, only the kernel limits it.
	ConnectTimeout time.Duration
}

// Encode returns clients as one argument for a program that calls Run.
func Encode(clients []Client) string {
	text, _ := json.Marshal(clients) // never fails
	return string(text)
}

// Run runs the encoded clients until ctx is canceled, or until it can't append to the log at path.
// Processes may share a log.
func Run(ctx context.Context, path, encoded string) error {
	var clients []Client
	if err := json.Unmarshal([]byte(encoded), &clients); err != nil {
		return fmt.Errorf("decode the clients: %w", err)
	}
	log, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	g, ctx := errgroup.WithContext(ctx)
	for _, c := range clients {
		g.Go(func() error { return c.run(ctx, json.NewEncoder(log)) })
	}
	return g.Wait()
}

func (c Client) run(ctx context.Context, log *json.Encoder) error {
	record := func(e Event) error {
		e.Client = c.Name
		e.At = Now()
		return log.Encode(e)
	}
	for {
		err := c.useConnection(ctx, record)
		if err != nil && ctx.Err() == nil {
			if err := record(Event{Error: err.Error()}); err != nil {
				return err
			}
		}
		if !wake.Sleep(ctx, c.Pause) {
			return nil
		}
	}
}

// useConnection opens one connection, and records its answers until the first error.
func (c Client) useConnection(ctx context.Context, record func(Event) error) error {
	dialer := net.Dialer{Timeout: c.ConnectTimeout, KeepAlive: -1} // Go sends keepalives by default
	conn, err := dialer.DialContext(ctx, "tcp4", c.Address)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	next, err := c.Protocol.begin(conn)
	if err != nil {
		return err
	}
	for {
		answer, err := next()
		if err != nil {
			return err
		}
		if err := record(answer); err != nil {
			return err
		}
		if c.NewConnections {
			return nil
		}
		if !c.Protocol.onlyWaits() && !wake.Sleep(ctx, c.Pause) {
			return nil
		}
	}
}
