package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/dns"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// pingInterval is the longest time between two requests from the agent to the DNS server
	// process. The server reports rate-limited clients only in its replies, so Config.Throttled is
	// called at most this much later.
	pingInterval = 2 * time.Second
	// idlePingInterval replaces pingInterval on a node without pods, where no query is expected.
	idlePingInterval = 30 * time.Second
	// replyTimeout is how long the DNS server process may take to reply before the agent treats it
	// as stuck and replaces it. The time is long, because killing a server that is only slow loses
	// DNS queries.
	replyTimeout = 5 * time.Second
	// retryInterval is the shortest time between two attempts to start a server.
	retryInterval = time.Second
)

// Config configures a Client. All fields but AnyPort are required.
type Config struct {
	// DataDir is the absolute path of the agent's data directory.
	DataDir string
	// Program is the absolute path of an executable that passes its arguments to Main. If the
	// running server uses a different executable, the Client replaces that server.
	Program string
	// Names has the DNS records to serve. After an agent restart, Names does not have the full list
	// of Services at first. During that time, the server keeps the records that it got from the
	// previous agent.
	Names *dns.Names
	// Address returns the IPv4 address to listen on. The address does not have to be on an
	// interface yet. If Address returns the zero value, the Client stops the server.
	Address func() netip.Addr
	// AnyPort is true if the server may listen on any free port when port 53 is unavailable.
	AnyPort bool
	// Clients returns the addresses that may send queries.
	Clients func() []netip.Prefix
	// Throttled is called when a client has sent too many queries. message describes the limit to
	// the user.
	Throttled func(client netip.Addr, message string)
	// FirstPod returns nil if the node has pods, and otherwise a channel that the first pod closes.
	FirstPod func() <-chan struct{}
}

// Client keeps a server running and up to date. It is safe for concurrent use.
type Client struct {
	cfg       Config
	log       *slog.Logger
	changed   chan struct{}
	tried     chan struct{}
	markTried func()
	// inherited contains the DNS records that the running server got from the previous agent. They
	// are passed to a new server until Config.Names has received the full list of Services.
	inherited *dns.Records

	mu sync.Mutex
	// sockets is nil if no sockets are bound. Only the goroutine of Run changes this field.
	sockets *sockets
}

// NewClient returns a client. Run starts the server.
func NewClient(cfg Config, log *slog.Logger) *Client {
	c := &Client{cfg: cfg, log: log, changed: make(chan struct{}, 1), tried: make(chan struct{})}
	c.markTried = sync.OnceFunc(func() { close(c.tried) })
	return c
}

// Refresh makes Run call Config.Address and Config.Clients again.
func (c *Client) Refresh() { wake.Notify(c.changed) }

// Tried returns a channel that is closed after the first attempt to listen.
func (c *Client) Tried() <-chan struct{} { return c.tried }

// Bound returns the server's address, or the zero value if it has none. While a server process
// starts, queries to that address wait in the socket's buffer.
func (c *Client) Bound() netip.AddrPort {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sockets.address()
}

func (c *Client) setSockets(s *sockets) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sockets.close()
	c.sockets = s
}

// Run connects to the running DNS server process, or starts one. It replaces the server if the
// server exits, hangs or runs an outdated executable. Run logs failures and retries. The server
// keeps running after ctx is done.
func (c *Client) Run(ctx context.Context) error {
	defer c.setSockets(nil)
	lastLogged := ""
	for ctx.Err() == nil {
		start := time.Now()
		err := c.serve(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		// A server that can't start fails every second. Log the same line only once.
		if err.Error() != lastLogged || time.Since(start) > retryInterval {
			lastLogged = err.Error()
			c.log.Warn("the DNS server has failed", "err", err)
		}
		// Always wait a little, because a killed server needs a moment to free its port.
		wake.Sleep(ctx, max(retryInterval-time.Since(start), 50*time.Millisecond))
	}
	return nil
}

// serve connects to a DNS server process or starts one, and then keeps sending updates to it. It
// returns nil when the result of Config.Address changes.
func (c *Client) serve(ctx context.Context) error {
	l, err := c.adopt(ctx)
	if err != nil {
		return err
	}
	defer func() { l.close() }()
	ip := c.cfg.Address()
	before := c.Bound()
	err = c.listen(ip)
	c.markTried()
	if !c.Bound().IsValid() {
		l.close()
		// No socket is bound: either there is no address, or listen has failed. In both cases, stop
		// the old server.
		stopErr := Stop(c.cfg.DataDir)
		if err != nil {
			return err
		}
		if stopErr != nil {
			return stopErr
		}
		wake.Wait(ctx, c.changed)
		return nil
	}
	if usable := l != nil && c.Bound() == before; !usable || l.runsOtherThan(c.cfg.Program) {
		switch next, err := c.launch(ctx); {
		case err == nil:
			// Closing the connection makes the old server exit, because the new server has taken
			// over the socket file.
			l.close()
			l = next
		case usable:
			c.log.Warn("cannot start a new DNS server, so the old one continues", "err", err)
		default:
			return fmt.Errorf("start %s: %w", c.cfg.Program, err)
		}
	}
	c.log.Info("serving DNS", "address", c.Bound().String(), "pid", l.process.Pid)
	for all := true; c.cfg.Address() == ip; all = false {
		if err := c.update(l, all); err != nil {
			return err
		}
		pause := pingInterval
		firstPod := c.cfg.FirstPod()
		if firstPod != nil {
			pause = idlePingInterval
		}
		select {
		case <-c.cfg.Names.Changed():
		case <-c.changed:
		case <-firstPod:
		case <-time.After(pause):
		case <-l.replies:
			// No request is pending, and the server only sends replies. So this case means that the
			// channel was closed, because the server has exited or ctx is done.
			return l.err
		}
	}
	return nil
}

// listen binds a UDP and a TCP socket to ip, unless the client already has sockets for that
// address. It prefers port 53.
func (c *Client) listen(ip netip.Addr) error {
	if c.Bound().Addr() != ip {
		c.setSockets(nil)
	}
	if !ip.IsValid() || c.Bound().Port() == dns.Port {
		return nil
	}
	s, err := bind(ip, dns.Port)
	if err != nil && c.cfg.AnyPort && !c.Bound().IsValid() {
		s, err = bind(ip, 0)
	}
	if err == nil {
		c.setSockets(s)
	}
	return err
}

// update sends the DNS records to the server, and waits for the reply. If the parameter all is
// true, update sends every record.
// Otherwise it sends only the records that have changed.
func (c *Client) update(l *link, all bool) error {
	records := c.cfg.Names.Take(all)
	if records != nil {
		c.inherited = nil
	} else if all {
		records = c.inherited
	}
	_ = l.conn.SetWriteDeadline(time.Now().Add(replyTimeout))
	if err := json.NewEncoder(l.conn).Encode(request{Clients: c.cfg.Clients(), Records: records}); err != nil {
		return err
	}
	r, err := l.next()
	for _, t := range r.Throttled {
		c.cfg.Throttled(t.Client, t.Message)
	}
	return err
}

// adopt connects to a running server, and receives copies of the server's sockets and DNS records.
// It returns nil if there is no server. It kills a server that does not reply.
func (c *Client) adopt(ctx context.Context) (*link, error) {
	conn, err := supervisor.Dial(ctx, c.cfg.DataDir, socketFile)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	process, err := peer(conn)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	s, err := receiveSockets(conn)
	stop()
	l := newLink(ctx, conn, process)
	var first reply
	if err == nil {
		c.setSockets(s)
		first, err = l.next()
	}
	if err != nil {
		if ctx.Err() == nil {
			_ = process.Kill() // Kill may fail because the process has already exited
		}
		l.close()
		return nil, err
	}
	if first.Records != nil {
		c.inherited = first.Records
	}
	return l, nil
}

// peer returns the process that listens at the other end of conn.
func peer(conn *net.UnixConn) (*os.Process, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	cred := &unix.Ucred{}
	// If Control fails, cred.Pid stays 0.
	_ = raw.Control(func(fd uintptr) { cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) })
	if err != nil {
		return nil, err
	}
	if cred.Pid <= 0 {
		return nil, errors.New("the server runs in another PID namespace")
	}
	return os.FindProcess(int(cred.Pid))
}

func receiveSockets(conn *net.UnixConn) (*sockets, error) {
	_ = conn.SetReadDeadline(time.Now().Add(replyTimeout))
	defer func() { _ = conn.SetReadDeadline(time.Time{}) }()
	rights := make([]byte, unix.CmsgSpace(2*4))
	_, n, _, _, err := conn.ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return nil, err
	}
	if fds := supervisor.TakeFDs(rights[:n], 2); fds != nil {
		return &sockets{fds[0], fds[1]}, nil
	}
	return nil, errors.New("the server sent no sockets")
}

// launch starts a server as a detached process, and passes the client's sockets to it. It
// waits until the server has received the DNS records.
func (c *Client) launch(ctx context.Context) (*link, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	own := os.NewFile(uintptr(pair[0]), "server")
	defer own.Close()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	pid := 0
	if err == nil {
		defer null.Close()
		pid, err = syscall.ForkExec(c.cfg.Program, []string{c.cfg.Program, Subcommand, c.cfg.DataDir}, &syscall.ProcAttr{
			Dir: "/", Env: []string{"GOMAXPROCS=2"}, Sys: &syscall.SysProcAttr{Setsid: true},
			Files: append(slices.Repeat([]uintptr{null.Fd()}, 3), uintptr(c.sockets.udp), uintptr(c.sockets.tcp), uintptr(pair[1])),
		})
	}
	unix.Close(pair[1])
	if err != nil {
		return nil, err
	}
	process, _ := os.FindProcess(pid)     // does not fail on Linux
	go func() { _, _ = process.Wait() }() // reap the server if it exits before this process
	conn, err := net.FileConn(own)
	if err != nil {
		// The new server needs no kill here. It exits when the deferred call closes the agent's end
		// of the socket pair.
		return nil, err
	}
	l := newLink(ctx, conn, process)
	if err := c.update(l, true); err != nil {
		if ctx.Err() == nil {
			_ = process.Kill() // Kill may fail because the process has already exited
		}
		l.close()
		return nil, err
	}
	return l, nil
}

// link is a connection to a server.
type link struct {
	conn    net.Conn
	process *os.Process
	// replies delivers the server's replies. The channel is closed when the connection ends, and
	// link.err then contains the reason.
	replies chan reply
	err     error
}

// newLink returns a link, and starts a goroutine that reads the server's replies. The connection is
// closed when ctx is done.
func newLink(ctx context.Context, conn net.Conn, process *os.Process) *link {
	l := &link{conn: conn, process: process, replies: make(chan reply)}
	go func() {
		defer close(l.replies)
		defer context.AfterFunc(ctx, func() { conn.Close() })()
		replies := json.NewDecoder(conn)
		for {
			var r reply
			err := replies.Decode(&r)
			if err == nil && r.Err != "" {
				err = errors.New(r.Err)
			}
			if err != nil {
				l.err = fmt.Errorf("the connection to process %d has ended: %w", process.Pid, err)
				return
			}
			l.replies <- r
		}
	}()
	return l
}

// next waits for the next reply.
func (l *link) next() (reply, error) {
	select {
	case r, ok := <-l.replies:
		if !ok {
			return r, l.err
		}
		return r, nil
	case <-time.After(replyTimeout):
		return reply{}, fmt.Errorf("process %d has not replied for %v", l.process.Pid, replyTimeout)
	}
}

// runsOtherThan reports whether the server's executable differs from program, as it does after an
// upgrade.
func (l *link) runsOtherThan(program string) bool {
	running, err := os.Stat(fmt.Sprintf("/proc/%d/exe", l.process.Pid))
	wanted, wantedErr := os.Stat(program)
	return err == nil && wantedErr == nil && !os.SameFile(running, wanted)
}

// close ends the connection, but not the server. l may be nil or closed.
func (l *link) close() {
	if l != nil {
		l.conn.Close()
		for range l.replies { //nolint:revive // wait for the reader
		}
	}
}
