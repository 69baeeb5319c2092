package etcdtest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/musterhq/muster/internal/wake"
)

// memberEnv is the environment variable that makes the test binary run as a member. It has the path
// of etcd's configuration file.
const memberEnv = "MUSTER_TEST_ETCD_MEMBER"

func serveMember(file string) error {
	cfg, err := embed.ConfigFromFile(file)
	if err != nil {
		return err
	}
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		return err
	}
	return <-e.Err()
}

// ClusterConfig configures a Cluster.
type ClusterConfig struct {
	// Program is the path of etcd. The default is the version in go.mod.
	Program string
	// Disks has a directory for the data of each member. Without it, they never sync their files.
	Disks []string
	// QuotaBytes limits the size of the database. Zero means etcd's default.
	QuotaBytes int64
}

// Cluster is an etcd of three processes, with etcd's default timeouts. The members have different
// loopback addresses, and the same client port.
type Cluster struct {
	Members []*Member

	t   *testing.T
	cfg ClusterConfig
}

// Member is one process of a Cluster. Its peers reach it through a relay in the test.
type Member struct {
	// URL is the client endpoint.
	URL string
	// ID is the member's ID in etcd.
	ID uint64

	cluster    *Cluster
	peerURL    string
	configFile string
	process    *os.Process
	exited     chan struct{}
	cut        atomic.Bool
	delay      atomic.Int64
}

// StartCluster returns when all members work. It kills them when the test ends.
func StartCluster(t *testing.T, cfg ClusterConfig) *Cluster {
	t.Helper()
	c := &Cluster{t: t, cfg: cfg}
	// The ports are below the range from which the kernel chooses, so only the addresses must be
	// free.
	network := fmt.Sprintf("127.%d.%d.", 201+rand.N(50), rand.N(256))
	address := func(i, port int) string { return fmt.Sprintf("%s%d:%d", network, i+1, port) }
	const clientPort, peerPort, relayPort = 12379, 12380, 12381
	var peers []string
	for i := range 3 {
		m := &Member{URL: "http://" + address(i, clientPort), cluster: c, peerURL: "http://" + address(i, relayPort)}
		c.Members = append(c.Members, m)
		peers = append(peers, fmt.Sprintf("m%d=%s", i, m.peerURL))
	}
	for i, m := range c.Members {
		dir := t.TempDir()
		m.configFile = filepath.Join(dir, "etcd.json")
		if cfg.Disks != nil {
			dir = cfg.Disks[i]
		}
		config, err := json.Marshal(map[string]any{
			"name": fmt.Sprint("m", i), "data-dir": filepath.Join(dir, "data"), "initial-cluster": strings.Join(peers, ","),
			"listen-client-urls": m.URL, "advertise-client-urls": m.URL,
			"listen-peer-urls": "http://" + address(i, peerPort), "initial-advertise-peer-urls": m.peerURL,
			"logger": "zap", "log-level": "panic", "unsafe-no-fsync": cfg.Disks == nil, "bcrypt-cost": 4, "quota-backend-bytes": cfg.QuotaBytes,
		})
		c.noError(err)
		c.noError(os.WriteFile(m.configFile, config, 0o600))
		c.serve(address(i, relayPort), func(in net.Conn) { relay(in, address(i, peerPort), &peerFilter{server: m}) })
		m.Restart()
		t.Cleanup(m.Kill)
	}
	for _, m := range c.Members {
		m.ID = m.AwaitStatus().Header.MemberId
	}
	return c
}

func (c *Cluster) noError(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// URLs returns the client endpoints.
func (c *Cluster) URLs() (all []string) {
	for _, m := range c.Members {
		all = append(all, m.URL)
	}
	return all
}

// Next returns another member than m.
func (c *Cluster) Next(m *Member) *Member {
	return c.Members[(slices.Index(c.Members, m)+1)%len(c.Members)]
}

// ByID returns the member with an ID, or nil.
func (c *Cluster) ByID(id uint64) *Member {
	for _, m := range c.Members {
		if m.ID == id {
			return m
		}
	}
	return nil
}

// Elect makes m the leader of etcd.
func (c *Cluster) Elect(m *Member) {
	c.t.Helper()
	Until(c.t.Context(), c.t, m.URL+" leads", func() bool {
		leader := c.ByID(m.AwaitStatus().Leader)
		if leader != nil && leader != m {
			leader.try(func(ctx context.Context, client *clientv3.Client) error {
				_, err := client.MoveLeader(ctx, m.ID)
				return err
			})
		}
		return leader == m
	})
}

// Balancer starts a TCP load balancer without health checks, and returns its URL. It calls choose
// for each connection, possibly concurrently.
func (c *Cluster) Balancer(choose func() *Member) string {
	return "http://" + c.serve("127.0.0.1:0", func(in net.Conn) { Relay(in, choose().URL) })
}

func (c *Cluster) serve(address string, handle func(net.Conn)) string {
	l, err := net.Listen("tcp", address)
	c.noError(err)
	c.t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go handle(conn)
		}
	}()
	return l.Addr().String()
}

// Relay connects a client to the server at an http URL, until either side closes its connection.
func Relay(in net.Conn, url string) { relay(in, strings.TrimPrefix(url, "http://"), io.Discard) }

// relay writes the data of both directions to the filter first, which may block.
func relay(in net.Conn, address string, filter io.Writer) {
	defer in.Close()
	out, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	go func() {
		_, _ = io.Copy(io.MultiWriter(filter, out), in) // an error only means that one side has gone
		out.Close()
	}()
	_, _ = io.Copy(io.MultiWriter(filter, in), out)
}

// peerFilter holds back the data of one connection between two members.
type peerFilter struct {
	server *Member
	client atomic.Pointer[Member]
}

func (f *peerFilter) Write(data []byte) (int, error) {
	c := f.server.cluster
	// All connections come from 127.0.0.1, but each request of Raft names its sender.
	for _, m := range c.Members {
		if bytes.Contains(data, []byte("X-Peerurls: "+m.peerURL)) {
			f.client.Store(m)
		}
	}
	client := cmp.Or(f.client.Load(), f.server)
	time.Sleep(time.Duration(max(client.delay.Load(), f.server.delay.Load())))
	for client.cut.Load() || f.server.cut.Load() {
		if !wake.Sleep(c.t.Context(), 20*time.Millisecond) {
			return 0, net.ErrClosed
		}
	}
	return len(data), nil
}

// Cut silently stops the traffic between the member and its peers. Clients still reach it.
func (m *Member) Cut() { m.cut.Store(true) }

// Delay slows each direction of the traffic between the member and its peers.
func (m *Member) Delay(d time.Duration) { m.delay.Store(int64(d)) }

// Heal ends Cut and Delay. Data that was held back arrives now, as after TCP's retransmission.
func (m *Member) Heal() {
	m.cut.Store(false)
	m.delay.Store(0)
}

// Stop suspends the member with SIGSTOP.
func (m *Member) Stop() { suspend(m.cluster.t, m.process) }

// Continue resumes the member after Stop.
func (m *Member) Continue() { _ = m.process.Signal(syscall.SIGCONT) }

// Kill kills the member and waits for it to exit.
func (m *Member) Kill() {
	_ = m.process.Kill()
	<-m.exited
}

// Restart starts a killed member again, and does not wait until it works.
func (m *Member) Restart() {
	cmd := exec.Command(cmp.Or(m.cluster.cfg.Program, os.Args[0]), "--config-file", m.configFile)
	cmd.Env = append(os.Environ(), memberEnv+"="+m.configFile)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	m.exited = make(chan struct{})
	go func() {
		defer close(m.exited)
		// The kernel sends Pdeathsig when this thread ends, so no other goroutine may get the
		// thread.
		runtime.LockOSThread()
		started <- cmd.Start()
		_ = cmd.Wait() // it is always killed
	}()
	m.cluster.noError(<-started)
	m.process = cmd.Process
}

// AwaitStatus waits until the member can write, and returns its status.
func (m *Member) AwaitStatus() (status *clientv3.StatusResponse) {
	t := m.cluster.t
	t.Helper()
	Until(t.Context(), t, m.URL+" works", func() bool {
		return m.try(func(ctx context.Context, client *clientv3.Client) error {
			_, err := client.Delete(ctx, "absent")
			if err == nil {
				status, err = client.Status(ctx, m.URL)
			}
			return err
		})
	})
	return status
}

// try reports whether a call succeeds within half a second, on a new connection.
func (m *Member) try(call func(context.Context, *clientv3.Client) error) bool {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{m.URL}, Logger: zap.NewNop()})
	m.cluster.noError(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(m.cluster.t.Context(), 500*time.Millisecond)
	defer cancel()
	return call(ctx, client) == nil
}
