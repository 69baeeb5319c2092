// Package daemon runs a node's DNS server in a process that outlives the agent, so that pods resolve names while the agent is away.
// [Main] is that process, and [Client] is the agent's side. docs/decisions/0064-dns-outlives-the-agent.md has the reasons.
//
// The agent binds the UDP and the TCP socket, and starts the server with them. It then sends requests, each of which the server
// answers with one reply. Both are JSON. A later agent connects to DATA/dns.sock, and first receives the two sockets and all records.
// So either process can give a new server all that it needs, without a coordinator.
//
// A new server takes over the name dns.sock. A server without an agent exits if it has lost that name, or if the node's guard and
// supervisors are gone. It also exits on SIGTERM. It first answers the queries that it has read.
package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/guard"
)

// Subcommand is the first argument of the server's process. The second is the agent's data directory.
const Subcommand = "dns-server"

const (
	socketFile = "dns.sock"
	// The file descriptors that a new server inherits.
	udpFD, tcpFD, agentFD = 3, 4, 5
	// checkInterval is how often a server without an agent checks whether it is still needed.
	checkInterval = time.Second
	// maxReports limits the reports that wait for the next reply. Further ones are dropped.
	maxReports = 256
)

// request is a message from the agent.
type request struct {
	// Clients lists the addresses that may send queries.
	Clients []netip.Prefix
	// Records is nil if the agent has none. The server then keeps its own.
	Records *dns.Records
}

// reply is a message from the server.
type reply struct {
	// Records is set only in the first reply to a later agent.
	Records   *dns.Records
	Throttled []report
	// Err explains why a new server can't start.
	Err string
}

// report has the arguments of dns.Config.Throttled.
type report struct {
	Client  netip.Addr
	Message string
}

// server is the state of the server's process.
type server struct {
	names   *dns.Names
	clients atomic.Pointer[[]netip.Prefix]
	reports chan report
}

// Main runs the server and returns its exit status. args is Subcommand and the data directory. Only a Client can start a server.
func Main(args []string) int {
	if len(args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: muster-dns "+Subcommand+" DATA")
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	unix.Umask(0o077)
	if err := run(ctx, args[1]); !errors.Is(err, errNotNeeded) {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func run(ctx context.Context, dataDir string) error {
	udp, tcp, agentFile := os.NewFile(udpFD, "udp"), os.NewFile(tcpFD, "tcp"), os.NewFile(agentFD, "agent")
	// Keep both descriptors open while the server runs, because it passes them to later agents.
	defer udp.Close()
	defer tcp.Close()
	packets, err := net.FilePacketConn(udp)
	if err != nil {
		return err
	}
	conns, err := net.FileListener(tcp)
	if err != nil {
		return err
	}
	agent, err := net.FileConn(agentFile)
	if err != nil {
		return err
	}
	if err := agentFile.Close(); err != nil {
		return err
	}
	if err := os.Chdir(dataDir); err != nil {
		return err
	}
	s := &server{names: dns.NewNames(), reports: make(chan report, maxReports)}
	// Wait for the records before reading any query. Until then, the old server answers the queries and keeps dns.sock.
	requests := json.NewDecoder(agent)
	if err := s.receive(requests); err != nil {
		return err
	}
	agents, own, err := listen()
	if err != nil {
		return errors.Join(err, json.NewEncoder(agent).Encode(reply{Err: err.Error()}))
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return dns.New(dns.Config{Allow: s.allows, Throttled: s.throttled}, s.names).Serve(ctx, packets.(*net.UDPConn), conns)
	})
	g.Go(func() error {
		context.AfterFunc(ctx, func() { agents.Close() })
		s.serveAgent(ctx, agent, requests, nil)
		return s.acceptAgents(ctx, agents, own)
	})
	return g.Wait()
}

// listen replaces socketFile with a new socket, and returns the identity of the new file.
func listen() (*net.UnixListener, os.FileInfo, error) {
	const next = socketFile + ".new"
	// A crash may have left this file behind.
	_ = os.Remove(next)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: next})
	if err != nil {
		return nil, nil, err
	}
	l.SetUnlinkOnClose(false)
	own, err := os.Stat(next)
	if err != nil {
		return nil, nil, err
	}
	return l, own, os.Rename(next, socketFile)
}

var errNotNeeded = errors.New("the server is no longer needed")

// acceptAgents serves one agent after the other. It returns errNotNeeded when the server should exit.
func (s *server) acceptAgents(ctx context.Context, agents *net.UnixListener, own os.FileInfo) error {
	for {
		current, err := os.Stat(socketFile)
		ownsSocket := err == nil && os.SameFile(current, own)
		if ctx.Err() != nil || !ownsSocket || !guard.InUse(".") {
			return errNotNeeded
		}
		_ = agents.SetDeadline(time.Now().Add(checkInterval))
		if agent, err := agents.AcceptUnix(); err == nil {
			_, _, _ = agent.WriteMsgUnix([]byte{0}, unix.UnixRights(udpFD, tcpFD), nil) // if this fails, the first reply fails too
			s.serveAgent(ctx, agent, json.NewDecoder(agent), s.names.Take(true))
		} else if !os.IsTimeout(err) {
			time.Sleep(50 * time.Millisecond) // probably out of file descriptors
		}
	}
}

// serveAgent sends a first reply with the given records, and then answers requests until the agent disconnects.
func (s *server) serveAgent(ctx context.Context, agent net.Conn, requests *json.Decoder, first *dns.Records) {
	defer agent.Close()
	defer context.AfterFunc(ctx, func() { agent.Close() })()
	r := reply{Records: first}
	for {
		if err := json.NewEncoder(agent).Encode(r); err != nil {
			return
		}
		if err := s.receive(requests); err != nil {
			return
		}
		r = reply{}
		for range len(s.reports) {
			r.Throttled = append(r.Throttled, <-s.reports)
		}
	}
}

func (s *server) receive(requests *json.Decoder) error {
	var r request
	if err := requests.Decode(&r); err != nil {
		return err
	}
	s.clients.Store(&r.Clients)
	s.names.Apply(r.Records)
	return nil
}

func (s *server) allows(client netip.Addr) bool {
	return slices.ContainsFunc(*s.clients.Load(), func(p netip.Prefix) bool { return p.Contains(client) })
}

func (s *server) throttled(client netip.Addr, message string) {
	select {
	case s.reports <- report{client, message}:
	default:
	}
}

// Stop makes the server of a data directory exit, about a second after its agent has gone. It succeeds if there is no server.
func Stop(dataDir string) error {
	if err := os.Remove(filepath.Join(dataDir, socketFile)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
