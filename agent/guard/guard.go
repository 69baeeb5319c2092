package guard

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/connlimit"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
)

// The guard's files in the data directory.
const (
	lockFile   = "guard.lock"
	guardFile  = "guard"
	numberFile = "node-number"
)

const (
	// defaultLinger is how long the guard keeps running without an agent or supervisors.
	defaultLinger = 30 * time.Second
	// checkInterval is how often the guard checks the agent and the pods, unless it is idle.
	checkInterval = time.Second
	// statusTimeout limits the lifetime of a TCP connection that reads the guard's status.
	statusTimeout = 500 * time.Millisecond
	// maxStatusConns limits the number of TCP connections that read the guard's status. At the
	// limit, the oldest connection of the address with the most is closed.
	maxStatusConns = 512
	// maxClients limits the connections on the Unix socket. It is enough for the agent and 1,000
	// supervisors. Further connections are closed immediately.
	maxClients = 1100
	// numberPort is a UDP port that serves as a lock. To reserve the pod addresses 127.77.N.x for
	// its node, the guard binds this port on 127.77.N.0.
	numberPort = 7704
	// MaxNode is the largest node number. With number N, a node's pods use the loopback addresses
	// 127.77.N.x.
	MaxNode = 254
)

// server is the state of the guard process.
type server struct {
	data   string
	linger time.Duration
	lock   int
	page   int
	mem    *supervisor.MappedPage
	self   supervisor.ProcessRecord
	// changed is notified when the guard may no longer be idle.
	changed chan struct{}

	mu    sync.Mutex
	agent supervisor.ProcessRecord
	// agentConn is the connection on which the agent has registered. It is nil when that connection
	// is closed.
	agentConn *net.UnixConn
	listen    net.Listener
	// listenAddr is the address as it was configured. The listener's Addr method may return the
	// same address in another form.
	listenAddr string
	number     int
	numberConn *net.UDPConn

	statusMu sync.Mutex
	// status is the cached result of readStatus.
	status string
	// statusAt is when the last call of readStatus started.
	statusAt time.Time
}

// RunSupervisorBinary runs a subcommand of the supervisor binary and returns its exit status. The
// subcommand is args[0], and self is the command line before it. The "guard" subcommand runs
// [Main], and all others run supervisor.Main.
func RunSupervisorBinary(self, args []string) int {
	supervisor.CloseInheritedOnExec()
	if len(args) > 0 && args[0] == "guard" {
		return Main(args[1:])
	}
	return supervisor.Main(self, args)
}

// Main runs the guard with the arguments DATA LISTEN [LINGER] and returns its exit status. It
// reports the result of startup on file descriptor 3: "ok", "busy" if another guard has locked the
// directory, or an error message.
func Main(args []string) int {
	if len(args) != 2 && len(args) != 3 {
		os.Stderr.WriteString("usage: muster-supervisor guard DATA LISTEN [LINGER]\n")
		return 2
	}
	ready := os.NewFile(3, "ready")
	stop := make(chan os.Signal, 1)
	hup := make(chan os.Signal, 1)
	signal.Notify(stop, unix.SIGTERM)
	// Ignore the signals that a terminal sends. They go to a channel that is never read.
	signal.Notify(hup, unix.SIGINT, unix.SIGHUP, unix.SIGQUIT)
	s := &server{data: args[0], linger: defaultLinger, changed: make(chan struct{}, 1)}
	if len(args) == 3 {
		d, err := time.ParseDuration(args[2])
		if err != nil {
			ready.WriteString(encodeError(err))
			return 2
		}
		s.linger = d
	}
	l, err := s.start(args[1])
	if err != nil {
		ready.WriteString(encodeError(err))
		return 1
	}
	ready.WriteString("ok")
	ready.Close()
	go s.serve(l)
	return s.watch(stop)
}

// errBusy means that another guard has locked the data directory.
const errBusy = unix.EALREADY

// encodeError returns "ERRNO TEXT", which decodeError reads. ERRNO is 0 if no system call caused
// the error.
func encodeError(err error) string {
	errno, _ := errors.AsType[unix.Errno](err)
	return strconv.Itoa(int(errno)) + " " + err.Error()
}

func (s *server) start(listen string) (*net.UnixListener, error) {
	unix.Umask(0o077)
	if err := os.Chdir(s.data); err != nil {
		return nil, err
	}
	var err error
	if s.lock, err = unix.Open(lockFile, unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600); err != nil {
		return nil, &os.PathError{Op: "open", Path: lockFile, Err: err}
	}
	if err := unix.Flock(s.lock, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errBusy
	}
	st, err := proc.ReadStat(os.Getpid())
	if err != nil {
		return nil, err
	}
	s.self = supervisor.ProcessRecord{PID: st.PID, StartTime: st.StartTime, BootID: proc.BootID(), Version: supervisor.Version}
	if s.page, err = openPage(liveSupervisors(".")); err != nil {
		return nil, err
	}
	if s.mem, err = supervisor.MapPage(s.page); err != nil {
		return nil, err
	}
	if err := s.relisten(listen); err != nil {
		return nil, err
	}
	os.Remove(supervisor.GuardSocket)
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: supervisor.GuardSocket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	return l, s.self.Write(guardFile)
}

// pod describes a pod and its supervisor, as stored in the data directory. The supervisor may be
// dead.
type pod struct {
	supervisor.PodRecord
	sup supervisor.ProcessRecord
}

// podCache caches the result of readPods.
type podCache struct {
	pods []pod
	// modTime is the modification time of the pods directory at the last read. If it is zero, the
	// directory is read again.
	modTime time.Time
}

// mtimeGranularity is the assumed precision of file timestamps. Two changes within this interval
// may get the same modification time, so the cache trusts only modification times that are at least
// this old.
const mtimeGranularity = time.Second

// list returns all pods. It reuses the previous result unless the pods' directories may have
// changed.
func (i *podCache) list() []pod {
	now := time.Now()
	fi, err := os.Stat(podsDir)
	if err != nil {
		*i = podCache{}
		return nil
	}
	if fi.ModTime().Equal(i.modTime) {
		return i.pods
	}
	pods, complete := readPods()
	*i = podCache{pods: pods}
	if complete && now.Sub(fi.ModTime()) > mtimeGranularity {
		i.modTime = fi.ModTime()
	}
	return pods
}

const podsDir = "pods"

// readPods reads all pods from the data directory, and reports whether the list is complete. It
// skips a pod whose files are unreadable, usually because the pod is still being created.
func readPods() (pods []pod, complete bool) {
	entries, err := os.ReadDir(podsDir)
	if err != nil {
		return nil, false
	}
	complete = true
	for _, e := range entries {
		dir := filepath.Join(podsDir, e.Name())
		sup, err := supervisor.ReadSupervisorRecord(dir)
		if err != nil {
			complete = false
			continue
		}
		rec, err := supervisor.ReadPodRecord(dir)
		if err != nil {
			complete = false
			continue
		}
		pods = append(pods, pod{rec, sup})
	}
	return pods, complete
}

func liveSupervisors(dataDir string) (alive []supervisor.ProcessRecord) {
	pods, _ := os.ReadDir(filepath.Join(dataDir, podsDir)) // the directory may not exist
	for _, pod := range pods {
		if rec, err := supervisor.ReadSupervisorRecord(filepath.Join(dataDir, podsDir, pod.Name())); err == nil && rec.Alive() {
			alive = append(alive, rec)
		}
	}
	return alive
}

// InUse reports whether a helper process of the data directory is alive: either the node's guard or
// the supervisor of a pod.
func InUse(dataDir string) bool {
	rec, err := supervisor.ReadProcessRecord(filepath.Join(dataDir, guardFile))
	guardAlive := err == nil && rec.Alive()
	return guardAlive || len(liveSupervisors(dataDir)) > 0
}

// watch is the guard's main loop. It periodically calls enforce, which kills pods whose lease
// deadline has passed. It returns the exit status when the guard is stopped or no longer needed.
func (s *server) watch(stop <-chan os.Signal) int {
	needed := time.Now()
	var known podCache
	interval := min(checkInterval, s.linger)
	ticker := time.NewTicker(interval)
	for {
		select {
		case <-stop:
			return 0
		case <-ticker.C:
		}
		pods := known.list()
		s.enforce(pods)
		s.mu.Lock()
		agent := s.agent
		s.mu.Unlock()
		if agent.Alive() || slices.ContainsFunc(pods, func(p pod) bool { return p.sup.Alive() }) {
			needed = time.Now()
		} else if time.Since(needed) > s.linger {
			return 0
		}
		if len(pods) > 0 || !s.idle() {
			continue
		}
		ticker.Stop()
		select {
		case <-stop:
			return 0
		case <-s.changed:
		}
		needed = time.Now()
		ticker.Reset(interval)
	}
}

// idle reports whether the agent is connected, and no pod has a directory. The guard then needs no
// timer, because s.changed announces both events that give it work. The agent's connection closes
// when the agent exits. The supervisor of a fenced pod requests the fence page after the pod's
// directory is created, and before a container starts.
func (s *server) idle() bool {
	entries, err := os.ReadDir(podsDir)
	hasNoPods := len(entries) == 0 && (err == nil || errors.Is(err, os.ErrNotExist))
	s.mu.Lock()
	defer s.mu.Unlock()
	return hasNoPods && s.agentConn != nil
}

// enforce kills a fenced pod (a pod that must never run twice) if its lease deadline has passed or
// its supervisor process has died. It handles only pods without a PID namespace (FenceBestEffort).
// In a PID namespace, the kernel kills all processes with the supervisor.
//
// enforce first kills the supervisors of all affected pods, which stops most processes quickly.
// Only then does it start the slow search for the remaining processes.
func (s *server) enforce(pods []pod) {
	var expired []*pod
	for i := range pods {
		p := &pods[i]
		if p.sup.Fence != supervisor.FenceBestEffort {
			continue
		}
		if !p.sup.Alive() || s.mem.Expired(p.FenceSlot, p.Epoch) {
			p.sup.Kill()
			expired = append(expired, p)
		}
	}
	for _, p := range expired {
		supervisor.KillPod(context.Background(), p.PodRecord, checkInterval)
	}
}

// relisten moves the TCP listener to addr, unless it already listens there.
func (s *server) relisten(addr string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listen == nil {
		return s.listenLocked(addr)
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	old := s.listen
	h, p, err := net.SplitHostPort(old.Addr().String())
	samePort := port == "0" || port == p
	bothWildcard := host == "" && net.ParseIP(h).IsUnspecified()
	sameAddress := samePort && (host == h || bothWildcard)
	switch {
	case err != nil:
		return err
	case addr == s.listenAddr || sameAddress:
		return nil
	case port == p:
		// Two listeners on the same port can conflict, so close the old listener first.
		old.Close()
		s.listen = nil
		if err := s.listenLocked(addr); err != nil {
			return errors.Join(err, s.listenLocked(old.Addr().String()))
		}
		return nil
	}
	if err := s.listenLocked(addr); err != nil {
		return err
	}
	old.Close()
	return nil
}

func (s *server) listenLocked(addr string) error {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	s.listen, s.listenAddr = l, addr
	go s.serveStatus(l)
	return nil
}

// serveStatus writes a fence.GuardStatus, as one line of text, to each TCP connection.
func (s *server) serveStatus(l net.Listener) {
	l = (&connlimit.Limit{Total: maxStatusConns, PerConn: 1}).Listener(l)
	for {
		c, err := l.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			time.Sleep(50 * time.Millisecond) // probably out of file descriptors
			continue
		}
		requested := time.Now()
		go func() {
			defer c.Close()
			c.SetDeadline(requested.Add(statusTimeout))
			io.WriteString(c, s.cachedStatus(requested))
			// Read the client's data before closing. Closing a socket with unread data sends a TCP
			// reset, and the client could then lose the response.
			c.(*connlimit.Conn).Conn.(*net.TCPConn).CloseWrite()
			var b [512]byte
			for range 16 {
				if _, err := c.Read(b[:]); err != nil {
					break
				}
			}
		}()
	}
}

// cachedStatus returns the guard's status as one line of text. It reuses the cached status only if
// that was computed after the given time of the request. Concurrent requests thus share one result.
// This saves work, because computing the status reads files of every pod.
func (s *server) cachedStatus(requested time.Time) string {
	s.statusMu.Lock()
	defer s.statusMu.Unlock()
	if !s.statusAt.After(requested) {
		s.statusAt = time.Now()
		s.status = s.readStatus()
	}
	return s.status
}

func (s *server) readStatus() string {
	s.mu.Lock()
	agent := s.agent
	s.mu.Unlock()
	a := fence.GuardStatus{BootID: proc.BootID(), Agent: fence.AgentDead, Supervisors: len(liveSupervisors("."))}
	switch {
	case !agent.Alive():
	case agent.Stopped():
		a.Agent = fence.AgentStopped
	default:
		a.Agent = fence.AgentRunning
	}
	return a.String() + "\n"
}

// serve handles requests from agents and supervisors on the Unix socket. Each request is one line:
//
//	page                             get a file descriptor of the shared memory with the lease deadlines
//	agent PID START LOOPBACK LISTEN  register the agent; LOOPBACK is 1 if its pods need loopback addresses
//	ping                             check that the guard responds
//
// The response is one line, either "ok ..." or "error ERRNO TEXT".
func (s *server) serve(l *net.UnixListener) {
	clients := make(chan struct{}, maxClients)
	for {
		c, err := l.AcceptUnix()
		if err != nil {
			time.Sleep(50 * time.Millisecond) // probably out of file descriptors
			continue
		}
		select {
		case clients <- struct{}{}:
			go func() {
				defer func() {
					s.disconnect(c)
					<-clients
				}()
				for {
					if !s.request(c) {
						return
					}
				}
			}()
		default:
			c.Close()
		}
	}
}

// disconnect closes a connection on the Unix socket.
func (s *server) disconnect(c *net.UnixConn) {
	c.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	if c == s.agentConn {
		s.agentConn = nil
		wake.Notify(s.changed)
	}
}

func (s *server) request(c *net.UnixConn) bool {
	line, err := readLine(c)
	if err != nil {
		return false
	}
	f := strings.Fields(line)
	reply, fd := "error 0 unknown request", -1
	switch {
	case len(f) == 1 && f[0] == "ping":
		reply = "ok"
	case len(f) == 1 && f[0] == "page":
		reply, fd = "ok", s.page
		wake.Notify(s.changed)
	case len(f) == 5 && f[0] == "agent":
		if reply, err = s.register(c, f[1], f[2], f[3] == "1", f[4]); err != nil {
			reply = "error " + encodeError(err)
		}
	}
	var rights []byte
	if fd >= 0 {
		rights = unix.UnixRights(fd)
	}
	_, _, err = c.WriteMsgUnix([]byte(strings.ReplaceAll(reply, "\n", " ")+"\n"), rights, nil)
	return err == nil
}

func (s *server) register(c *net.UnixConn, pid, start string, loopback bool, listen string) (string, error) {
	n, err := strconv.Atoi(pid)
	if err != nil {
		return "", errors.New("pid: want a number")
	}
	ticks, err := strconv.ParseUint(start, 10, 64)
	if err != nil {
		return "", errors.New("start: want a number")
	}
	agent := supervisor.ProcessRecord{PID: n, StartTime: ticks, BootID: proc.BootID()}
	if !agent.Alive() {
		return "", errors.New("no such agent")
	}
	if err := s.relisten(listen); err != nil {
		return "", err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.agent = agent
	s.agentConn = c
	if loopback && s.numberConn == nil {
		if err := s.takeNumberLocked(); err != nil {
			return "", err
		}
	}
	return "ok " + pidText(s.self) + " " + s.listen.Addr().String() + " " + strconv.Itoa(s.number), nil
}

func pidText(r supervisor.ProcessRecord) string {
	return strconv.Itoa(r.PID) + " " + strconv.FormatUint(r.StartTime, 10)
}

// takeNumberLocked reserves a number N for the node's pod addresses 127.77.N.x. It prefers the
// number that the node had before, and otherwise takes the lowest free one.
func (s *server) takeNumberLocked() error {
	try := make([]int, 0, MaxNode+1)
	if b, err := os.ReadFile(numberFile); err == nil {
		if n, err := strconv.Atoi(strings.TrimSpace(string(b))); err == nil && n >= 1 && n <= MaxNode {
			try = append(try, n)
		}
	}
	for n := 1; n <= MaxNode; n++ {
		try = append(try, n)
	}
	var last error
	for _, n := range try {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 77, byte(n), 0), Port: numberPort})
		if err != nil {
			last = err
			continue
		}
		if err := atomicfile.Write(numberFile, []byte(strconv.Itoa(n)+"\n"), 0o600); err != nil {
			c.Close()
			return err
		}
		s.numberConn, s.number = c, n
		return nil
	}
	return errors.New("no node number from 1 to " + strconv.Itoa(MaxNode) + " is free: " + last.Error())
}

// maxLine is the maximum length in bytes of a request or response on the Unix socket.
const maxLine = 512

// readLine reads one line, one byte at a time. A buffered read could consume the next message and
// lose the file descriptor attached to it.
func readLine(c io.Reader) (string, error) {
	var b [maxLine]byte
	for n := range b {
		if _, err := io.ReadFull(c, b[n:n+1]); err != nil {
			return "", err
		}
		if b[n] == '\n' {
			return string(b[:n]), nil
		}
	}
	return "", errors.New("line too long")
}
