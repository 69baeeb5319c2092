package guard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// requestTimeout is how long a guard may take to respond before it is considered stuck and
	// replaced.
	requestTimeout = 2 * time.Second
	// launchTimeout is how long a new guard may take to become ready.
	launchTimeout = 10 * time.Second
	// maxRelaunches is how often a guard is started again if it dies before it is ready.
	maxRelaunches = 3
	// pingInterval is how often Run checks that the guard responds.
	pingInterval = 5 * time.Second
	// idlePingInterval replaces pingInterval on a node without pods. No pod's failover depends on
	// the guard there.
	idlePingInterval = 30 * time.Second
)

var errExited = errors.New("guard exited during startup")

// Config configures a Client and the guard that it starts.
type Config struct {
	// DataDir is the absolute path of the agent's data directory.
	DataDir string
	// Argv is the command that runs the supervisor binary, such as {"/path/muster-supervisor"}. The
	// path must be absolute.
	Argv []string
	// Listen is the guard's TCP address. If a guard is already running, it switches to this
	// address. If the port is 0 and the host is unchanged, the guard keeps its current port.
	Listen string
	// Loopback must be true if the node's address is a loopback address. The guard process then
	// reserves a number N, and the node's pods use the addresses 127.77.N.x.
	Loopback bool
	// Linger is how long the guard keeps running after the agent and all supervisors have exited.
	// Zero means 30 seconds.
	Linger time.Duration
	// FirstPod returns nil if the node has pods, and otherwise a channel that the first pod closes.
	// Run then checks the guard less often until that pod arrives. FirstPod may be nil.
	FirstPod func() <-chan struct{}
}

// Info describes a running guard.
type Info struct {
	PID int
	// Addr is the TCP address in use.
	Addr string
	// Node selects the node's pod addresses, 127.77.<Node>.x. It is between 1 and 254, or 0 if
	// Config.Loopback was not set.
	Node int
}

// Client is the agent's connection to its guard. It is safe for concurrent use.
type Client struct {
	cfg Config

	mu   sync.Mutex
	conn *net.UnixConn
	info Info
	rec  supervisor.ProcessRecord
	page *supervisor.MappedPage
}

// Ensure connects to the guard process of cfg.DataDir, and registers this process as the agent. It
// starts a guard if none is running, and replaces a guard that does not respond. It also maps the
// guard's shared memory, which contains the pods' lease deadlines. The caller must close the
// client.
func Ensure(ctx context.Context, cfg Config) (*Client, error) {
	if !filepath.IsAbs(cfg.DataDir) || len(cfg.Argv) == 0 || !filepath.IsAbs(cfg.Argv[0]) {
		return nil, fmt.Errorf("guard: data directory %q and argv %q: want absolute paths", cfg.DataDir, cfg.Argv)
	}
	c := &Client{cfg: cfg}
	if err := c.ensure(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

func (c *Client) ensure(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, launchTimeout)
	defer cancel()
	relaunches := 0
	for {
		err := c.connect(ctx)
		if _, refused := errors.AsType[*refusedError](err); err == nil || refused {
			return err
		}
		// Either no guard is running, or it is stuck. Kill a stuck guard, because its file lock
		// would keep a new guard from starting.
		if rec, rerr := supervisor.ReadProcessRecord(filepath.Join(c.cfg.DataDir, guardFile)); rerr == nil && rec.Alive() {
			if kerr := rec.Kill(); kerr != nil {
				return kerr
			}
		}
		switch lerr := c.launch(ctx); {
		case errors.Is(lerr, errExited) && relaunches < maxRelaunches:
			relaunches++
		case lerr != nil && !errors.Is(lerr, errBusy):
			return lerr
		}
		if !wake.Sleep(ctx, 5*time.Millisecond) {
			return fmt.Errorf("%w; last: %w", ctx.Err(), err)
		}
	}
}

// refusedError is an error response from the guard, as opposed to a connection failure.
type refusedError struct {
	text  string
	errno syscall.Errno
}

func (e *refusedError) Error() string { return e.text }
func (e *refusedError) Unwrap() error { return e.errno }

// decodeError is the inverse of encodeError.
func decodeError(reply string) error {
	number, text, _ := strings.Cut(reply, " ")
	errno, err := strconv.Atoi(number)
	if err != nil {
		return &refusedError{text: reply}
	}
	return &refusedError{text, syscall.Errno(errno)}
}

// connect registers this agent with the guard and keeps that connection open. It also maps the
// shared memory with the lease deadlines.
func (c *Client) connect(ctx context.Context) error {
	reqCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	conn, err := supervisor.Dial(reqCtx, c.cfg.DataDir, supervisor.GuardSocket)
	if err != nil {
		return err
	}
	me, err := proc.ReadStat(os.Getpid())
	if err != nil {
		conn.Close()
		return err
	}
	loopback := "0"
	if c.cfg.Loopback {
		loopback = "1"
	}
	reply, err := request(reqCtx, conn, "agent "+strconv.Itoa(me.PID)+" "+strconv.FormatUint(me.StartTime, 10)+" "+loopback+" "+c.cfg.Listen)
	if err != nil {
		conn.Close()
		return err
	}
	f := strings.Fields(reply)
	if len(f) < 4 {
		conn.Close()
		return errors.New("guard: unexpected response " + strconv.Quote(reply))
	}
	pid, e1 := strconv.Atoi(f[0])
	start, e2 := strconv.ParseUint(f[1], 10, 64)
	node, e3 := strconv.Atoi(f[3])
	rec := supervisor.ProcessRecord{PID: pid, StartTime: start, BootID: proc.BootID()}
	if err := errors.Join(e1, e2, e3); err != nil || !rec.Alive() {
		conn.Close()
		return errors.New("guard: unexpected response " + strconv.Quote(reply))
	}
	page, err := supervisor.FetchPage(reqCtx, c.cfg.DataDir)
	if err != nil {
		conn.Close()
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conn != nil {
		c.conn.Close()
	}
	c.conn = conn
	c.info = Info{PID: pid, Addr: f[2], Node: node}
	c.rec = rec
	if c.page == nil || !c.page.Same(page) {
		// Do not unmap the old shared memory, because other goroutines may still write to it.
		c.page = page
	} else {
		page.Close()
	}
	return nil
}

// request sends one line and returns the response without its "ok" prefix.
func request(ctx context.Context, conn net.Conn, line string) (string, error) {
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := io.WriteString(conn, line+"\n"); err != nil {
		return "", err
	}
	reply, err := readLine(conn)
	if err != nil {
		return "", err
	}
	if text, ok := strings.CutPrefix(reply, "error "); ok {
		return "", decodeError(text)
	}
	rest, ok := strings.CutPrefix(reply, "ok")
	if !ok {
		return "", errors.New("guard: unexpected response " + strconv.Quote(reply))
	}
	return strings.TrimPrefix(rest, " "), nil
}

// launch starts a guard as a detached process (setsid) and waits until it is ready.
func (c *Client) launch(ctx context.Context) error {
	read, write, err := os.Pipe()
	if err != nil {
		return err
	}
	defer read.Close()
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		write.Close()
		return err
	}
	defer null.Close()
	argv := append(slices.Clip(c.cfg.Argv), "guard", c.cfg.DataDir, c.cfg.Listen)
	if c.cfg.Linger > 0 {
		argv = append(argv, c.cfg.Linger.String())
	}
	proc, err := os.StartProcess(argv[0], argv, &os.ProcAttr{
		Dir: "/", Env: supervisor.RuntimeEnv, Files: []*os.File{null, null, null, write}, Sys: &syscall.SysProcAttr{Setsid: true},
	})
	write.Close()
	if err != nil {
		return err
	}
	go proc.Wait() // reap the guard if it exits before this process
	stop := context.AfterFunc(ctx, func() { read.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	reply, err := io.ReadAll(io.LimitReader(read, maxLine))
	switch {
	case err != nil:
		proc.Kill()
		return err
	case string(reply) == "ok":
		return nil
	case len(reply) == 0:
		return errExited
	}
	return decodeError(string(reply))
}

// Info describes the current guard.
func (c *Client) Info() Info {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.info
}

// Page returns the shared memory with the pods' lease deadlines, mapped for writing. Do not cache
// the result, because it can change when the guard process is replaced. A new guard creates new
// memory, unless a pod's supervisor process still has the old memory open.
func (c *Client) Page() *supervisor.MappedPage {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.page
}

// Expired implements process.Fence. It reports whether a pod has reached the time at which it must
// be killed because the node's lease was not renewed. The parameter slot is the pod's FenceSlot,
// the index of its deadline in shared memory. The parameter epoch identifies the pod's placement on
// this node.
func (c *Client) Expired(slot int, epoch int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.page.Expired(slot, epoch)
}

// Run monitors the guard until ctx is done. If the guard dies or stops responding, Run starts a new
// one, and retries if that fails. The callback receives the result of each try.
func (c *Client) Run(ctx context.Context, replaced func(error)) error {
	pause := 100 * time.Millisecond
	outdated := c.outdated()
	for {
		c.monitor(ctx, outdated)
		outdated = false
		if ctx.Err() != nil {
			return nil
		}
		err := c.ensure(ctx)
		if ctx.Err() != nil {
			return nil
		}
		replaced(err)
		if err == nil {
			pause = 100 * time.Millisecond
			continue
		}
		if !wake.Sleep(ctx, pause) {
			return nil
		}
		pause = min(2*pause, 5*time.Second)
	}
}

// monitor blocks until the guard exits, the guard is stuck, or ctx is done. It kills a stuck guard.
//
// If outdated is true, the guard process runs an old binary and must be replaced. monitor then
// kills the guard, but only after pingInterval. This delay lets the agent connect to the
// coordinator first. While the agent is disconnected, the coordinator needs the guard to find out
// whether the machine is still alive.
func (c *Client) monitor(ctx context.Context, outdated bool) {
	c.mu.Lock()
	conn, rec := c.conn, c.rec
	c.mu.Unlock()
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		var b [1]byte
		conn.Read(b[:])
	}()
	defer func() {
		conn.SetReadDeadline(time.Unix(1, 0))
		<-gone
	}()
	for {
		pause := pingInterval
		var firstPod <-chan struct{}
		if c.cfg.FirstPod != nil && !outdated {
			firstPod = c.cfg.FirstPod()
		}
		if firstPod != nil {
			pause = idlePingInterval
		}
		select {
		case <-ctx.Done():
			return
		case <-gone:
			return
		case <-firstPod:
		case <-time.After(pause):
		}
		if err := c.ping(ctx); ctx.Err() == nil && (err != nil || outdated) {
			rec.Kill()
			return
		}
	}
}

// outdated reports whether the running guard's executable differs from Config.Argv[0], as it does
// after an upgrade.
func (c *Client) outdated() bool {
	running, err := os.Stat("/proc/" + strconv.Itoa(c.Info().PID) + "/exe")
	if err != nil {
		return false
	}
	own, err := os.Stat(c.cfg.Argv[0])
	return err == nil && !os.SameFile(running, own)
}

func (c *Client) ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	conn, err := supervisor.Dial(ctx, c.cfg.DataDir, supervisor.GuardSocket)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = request(ctx, conn, "ping")
	return err
}

// Close disconnects from the guard and unmaps the shared memory with the lease deadlines. The guard
// keeps running.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.page.Close()
	return c.conn.Close()
}
