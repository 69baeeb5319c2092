package devcluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/agent/supervisor"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

// socketFile is the Unix socket in the cluster's directory through which [Start] reaches the
// running "muster dev". That process starts the server, so the server gets the same flags and the
// same log, and stops with the others. A client sends the server's name as a JSON string, and gets
// a startReply.
const socketFile = "dev.sock"

const (
	// exitTime is how long a request waits for the exit of a server that seems to run. The exit of
	// a killed server is seen a moment later.
	exitTime = time.Second
	// restartTime limits how long a request waits until its server is ready.
	restartTime = 30 * time.Second
	// maxRequest limits the bytes of a request.
	maxRequest = 1 << 10
)

var errRunning = errors.New("is already running")

// startReply is the answer to a request on socketFile.
type startReply struct {
	Ready bool
	Error string
}

// Start starts a server of the running cluster in dir again, with its data and its ports. It waits
// up to 30 s, and reports whether the server has become ready: a node is Ready, and a coordinator
// listens. It fails if the server is running, is unknown, or exits again.
func Start(ctx context.Context, dir, name string) (ready bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*restartTime)
	defer cancel()
	conn, err := supervisor.Dial(ctx, dir, socketFile)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ECONNREFUSED) {
		return false, fmt.Errorf(`no muster dev is ready in %s: pass its directory with --data-dir, or start all servers with "muster dev"`, dir)
	}
	if err != nil {
		return false, err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	if err := json.NewEncoder(conn).Encode(name); err != nil {
		return false, fmt.Errorf("ask muster dev: %w", err)
	}
	var reply startReply
	if err := json.NewDecoder(conn).Decode(&reply); err != nil {
		return false, fmt.Errorf("muster dev has not answered: %w", err)
	}
	if reply.Error != "" {
		return false, errors.New(reply.Error)
	}
	return reply.Ready, nil
}

// restartRequest asks Cluster.watch to start a server again. The channel result has room for the
// answer.
type restartRequest struct {
	name   string
	result chan restartResult
}

type restartResult struct {
	server *child
	err    error
}

// restarter serves socketFile. It passes each request to Cluster.watch, which owns the processes.
type restarter struct {
	dir      string
	listener *net.UnixListener
	cluster  *grpc.ClientConn
	requests chan restartRequest
}

// newRestarter notes the ports of all servers, and listens on socketFile. The servers must be
// ready.
func (d *Cluster) newRestarter(target clientconfig.Context) (*restarter, error) {
	for _, p := range d.children {
		addresses, err := datadir.ReadAddresses(d.dir(p.name))
		if ignore(err, fs.ErrNotExist) != nil {
			return nil, err
		}
		p.restartArgs = slices.Concat(p.cmd.Args[1:], listenArgs(addresses))
	}
	listener, err := listenIn(d.cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", d.dir(socketFile), err)
	}
	conn, err := target.Dial()
	if err != nil {
		listener.Close()
		return nil, err
	}
	return &restarter{dir: d.cfg.Dir, listener: listener, cluster: conn, requests: make(chan restartRequest)}, nil
}

// listenArgs returns the flags that make a server listen on the given addresses. They override
// earlier flags of the same names.
func listenArgs(a datadir.Addresses) (args []string) {
	for flag, address := range map[string]string{
		"--listen": a.Listen, "--http-listen": a.HTTP, "--gossip-listen": a.Gossip, "--guard-listen": a.Guard, "--ping-listen": a.Ping,
	} {
		if address != "" {
			args = append(args, flag, address)
		}
	}
	return args
}

// listenIn listens on socketFile in dir. The path of a socket has at most 107 bytes, so listenIn
// addresses dir through /proc/self/fd.
func listenIn(dir string) (*net.UnixListener, error) {
	if err := os.Remove(filepath.Join(dir, socketFile)); ignore(err, fs.ErrNotExist) != nil {
		return nil, err
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: fmt.Sprintf("/proc/self/fd/%d/%s", f.Fd(), socketFile)})
	if err != nil {
		return nil, err
	}
	// The path is no longer valid once f is closed.
	listener.SetUnlinkOnClose(false)
	return listener, nil
}

func (r *restarter) close() {
	r.listener.Close()
	r.cluster.Close()
	// A socket that stays behind refuses connections, and the next start replaces it.
	_ = os.Remove(filepath.Join(r.dir, socketFile))
}

// serve answers requests until ctx ends.
func (r *restarter) serve(ctx context.Context) {
	var answering sync.WaitGroup
	defer answering.Wait()
	stop := context.AfterFunc(ctx, func() { r.listener.Close() })
	defer stop()
	for {
		conn, err := r.listener.Accept()
		if err != nil {
			return
		}
		answering.Go(func() { r.answer(ctx, conn) })
	}
}

func (r *restarter) answer(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, restartTime)
	defer cancel()
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Now()) })
	defer stop()
	var name string
	if json.NewDecoder(io.LimitReader(conn, maxRequest)).Decode(&name) != nil {
		return
	}
	var reply startReply
	server, err := r.request(ctx, name)
	if errors.Is(err, errRunning) && wake.Sleep(ctx, exitTime) {
		server, err = r.request(ctx, name)
	}
	if err == nil {
		reply.Ready, err = r.await(ctx, server)
	}
	if err != nil {
		reply.Error = err.Error()
	}
	// The write fails only if the client has gone.
	_ = json.NewEncoder(conn).Encode(reply)
}

func (r *restarter) request(ctx context.Context, name string) (*child, error) {
	request := restartRequest{name, make(chan restartResult, 1)}
	select {
	case r.requests <- request:
		result := <-request.result
		return result.server, result.err
	case <-ctx.Done():
		return nil, errors.New("muster dev is stopping, or is still applying its manifests")
	}
}

// await reports whether a server becomes ready before ctx ends. It fails if the server exits.
func (r *restarter) await(ctx context.Context, server *child) (bool, error) {
	for {
		if server.exited() {
			return false, server.startError()
		}
		if r.isReady(ctx, server.name) {
			return true, nil
		}
		if !wake.Sleep(ctx, 50*time.Millisecond) {
			return false, nil
		}
	}
}

// isReady asks the cluster only about nodes, because a coordinator may have to wait for others
// before the cluster serves.
func (r *restarter) isReady(ctx context.Context, name string) bool {
	if isCoordinator(name) {
		return exists(filepath.Join(r.dir, name, "addresses.json"))
	}
	up, _ := nodeIsUp(ctx, musterv1.NewNodeServiceClient(r.cluster), name)
	return up
}

// restart starts a server whose exit Cluster.watch has received, and forgets its old process.
func (d *Cluster) restart(name string) (*child, error) {
	hasName := func(p *child) bool { return p.name == name }
	i := slices.IndexFunc(d.children, hasName)
	if i < 0 {
		var names []string
		for _, p := range d.children {
			names = append(names, p.name)
		}
		slices.Sort(names)
		return nil, fmt.Errorf("no node or coordinator %q in %s: want one of %s", name, d.cfg.Dir, strings.Join(names, ", "))
	}
	old := d.children[i]
	if !old.reported {
		return nil, fmt.Errorf("%s %w", name, errRunning)
	}
	// A killed server leaves its address file behind, which must not count as a sign of the new
	// process.
	if err := os.Remove(filepath.Join(d.dir(name), "addresses.json")); ignore(err, fs.ErrNotExist) != nil {
		return nil, err
	}
	p, err := d.start(name, nil, old.restartArgs...)
	if err != nil {
		return nil, err
	}
	p.restartArgs = old.restartArgs
	d.children = slices.Delete(d.children, i, i+1)
	if isCoordinator(name) {
		d.coordinators = append(slices.DeleteFunc(d.coordinators, hasName), p)
	}
	return p, nil
}
