// Package daemon runs a node's DNS server in a process that outlives the agent, so that pods
// resolve names while the agent is away.
// [Main] is that process, and [Client] is the agent's side.
// docs/design/decisions/0064-dns-outlives-the-agent.md has the reasons.
//
// The agent binds the UDP and the TCP socket, and starts the server with them. The agent then sends
// requests, and the server answers each with one reply. Requests and replies are JSON. After a
// restart, the agent connects to DATA/dns.sock, and first receives the two sockets and all records
// from the server. So if one of the two processes restarts, the other still has the sockets and the
// records, and no coordinator is needed.
//
// A new server replaces the file dns.sock with its own socket. While no agent is connected, a
// server exits in two cases: its dns.sock was replaced or deleted, or the node's other helper
// processes (the guard and the pods' supervisors) have all exited. A server also exits on SIGTERM.
// Before it exits, it answers the queries that it has already read.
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

// Subcommand is the first argument of the server's process. The second is the agent's data
// directory.
const Subcommand = "dns-server"

const (
	socketFile = "dns.sock"
	// A new server inherits three file descriptors. udpFD and tcpFD are the sockets for DNS
	// queries. agentFD is the connection to the agent.
	udpFD, tcpFD, agentFD = 3, 4, 5
	// checkInterval is how often a server without an agent checks whether it is still needed.
	checkInterval = time.Second
	// maxReports limits the reports about rate-limited clients that the server queues for its
	// next reply to the agent. Further reports are dropped.
	maxReports = 256
)

// request is a message from the agent.
type request struct {
	// Clients lists the addresses that may send queries.
	Clients []netip.Prefix `json:"Clients"`
	// Records is nil if the agent has not received the list of Services yet. The server then keeps
	// the records that it already has.
	Records *dns.Records `json:"Records"`
}

// reply is a message from the server.
type reply struct {
	// Records is set only in the first reply to an agent that has connected to an already running
	// server. It contains all DNS records.
	Records   *dns.Records `json:"Records"`
	Throttled []report     `json:"Throttled"`
	// Err explains why a new server can't start.
	Err string `json:"Err"`
}

// report tells the agent that a client has sent too many queries. Its fields are the arguments of
// dns.Config.Throttled.
type report struct {
	Client  netip.Addr `json:"Client"`
	Message string     `json:"Message"`
}

// server is the state of the server's process.
type server struct {
	names   *dns.Names
	clients atomic.Pointer[[]netip.Prefix]
	reports chan report
}

// Main runs the server and returns its exit status. args is Subcommand and the data directory. Only
// a Client can start a server.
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
	// Wait for the DNS records from the agent before reading any query. During this wait, the
	// previous server process still answers the queries and still listens on dns.sock.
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

// acceptAgents serves one agent after the other. It returns errNotNeeded when the server should
// exit.
func (s *server) acceptAgents(ctx context.Context, agents *net.UnixListener, own os.FileInfo) error {
	for {
		current, err := os.Stat(socketFile)
		ownsSocket := err == nil && os.SameFile(current, own)
		if ctx.Err() != nil || !ownsSocket || !guard.InUse(".") {
			return errNotNeeded
		}
		_ = agents.SetDeadline(time.Now().Add(checkInterval))
		if agent, err := agents.AcceptUnix(); err == nil {
			// Send the two DNS sockets to the agent. The error is ignored, because the first write
			// in serveAgent then fails too.
			_, _, _ = agent.WriteMsgUnix([]byte{0}, unix.UnixRights(udpFD, tcpFD), nil)
			s.serveAgent(ctx, agent, json.NewDecoder(agent), s.names.Take(true))
		} else if !os.IsTimeout(err) {
			time.Sleep(50 * time.Millisecond) // probably out of file descriptors
		}
	}
}

// serveAgent sends a first reply with the given records, and then answers requests until the agent
// disconnects.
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

// Stop makes the DNS server of a data directory exit, by deleting its socket file. The server
// notices this within about a second, but only while no agent is connected. Stop succeeds if there
// is no server.
func Stop(dataDir string) error {
	if err := os.Remove(filepath.Join(dataDir, socketFile)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
