// Package simhost simulates machines for tests and load tests. A host is a set of Linux namespaces,
// connected to the other hosts by a model of a network (fabric.go). Callers can run any program in
// a host (enter.go), power it off (simhost.go), cut its link or drop its packets (network.go),
// delay them (cable.go), and block single ports (firewall.go). Hosts share the real machine's clock
// and file system, except for /run, /proc and parts of /sys. Go tests should use package
// simhosttest.
//
// Hosts disappear even if the creating process is killed. Each host's init process then exits, and
// the kernel removes its processes, mounts and links. Only cgroups remain, until the next call of
// Sweep.
//
// The package requires root.
package simhost

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// MaxHosts is the maximum number of hosts in a Net. The hosts and their gateway share one /24
// subnet.
const MaxHosts = 253

// network is the subnet of the simulated hosts, unless each has its own.
var network = netip.MustParsePrefix("10.80.0.0/24")

// exitTimeout limits the wait for a host's processes to exit.
const exitTimeout = 10 * time.Second

// Net is a set of simulated hosts, connected by a Fabric. It is safe for concurrent use. Its
// methods panic if a host name is unknown.
type Net struct {
	// initArgv is the command of a host's init process. The host name is appended to it.
	initArgv []string
	// number identifies this Net within the process. It is part of the cgroup names.
	number int64
	fabric Fabric
	// fabricNS is the network namespace of the bridges or the router.
	fabricNS netns.NsHandle
	links    *netlink.Handle // a netlink connection in fabricNS

	mu       sync.Mutex
	hosts    map[string]*host
	oneWay   map[[2]string]bool
	firewall []Rule
}

// host is one simulated machine. It may be powered off.
type host struct {
	name string
	// number counts the hosts from 1.
	number  byte
	gateway netip.Addr
	// addr and mac are the addresses of eth0. SetAddress changes only addr.
	addr netip.Prefix
	mac  net.HardwareAddr
	// port is the name of the fabric's end of eth0. It has the same length for all hosts, so that
	// rules can use it as a prefix.
	port string
	// cut is true after Net.Cut has disconnected the host.
	cut bool
	// drop is the fraction of the host's packets that are dropped. See Net.Drop.
	drop float64
	// delay is never nil. See Net.SetDelay.
	delay atomic.Pointer[Delay]

	// init is the host's init process, or nil while the host is powered off. The process exits when
	// its stdin is closed. Each boot sets this field and all fields below it.
	init  *exec.Cmd
	stdin io.Closer
	ended chan struct{}
	// pidfd refers to the init process.
	pidfd int
	net   netns.NsHandle // the host's network namespace
	pidNS uint64         // the inode of the host's PID namespace
	// groups is empty if this process is not allowed to create cgroups.
	groups cgroups
	// cable is nil without Fabric.Delays. A veth pair then connects eth0 and the port.
	cable *cable
}

// nets counts the simulated networks that this process has created.
var nets atomic.Int64

var errNotRoot = errors.New("simulated hosts require root")

// CheckSupport returns an error if this process can't create hosts.
func CheckSupport() error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	err := onThread(func() error { return unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET) })
	if err != nil {
		return fmt.Errorf("create namespaces: %w", err)
	}
	return nil
}

// New creates a fabric and the named hosts, which get the numbers 1, 2 and so on. Hosts are powered
// off until Boot is called. The caller must call Close.
//
// initArgv is the command of each host's init process. The command receives the host name as an
// extra argument, and must pass it to Init.
func New(initArgv []string, fabric Fabric, names ...string) (*Net, error) {
	if err := fabric.validate(names); err != nil {
		return nil, err
	}
	if len(names) > MaxHosts {
		return nil, fmt.Errorf("%d hosts: at most %d", len(names), MaxHosts)
	}
	if err := Sweep(); err != nil {
		return nil, fmt.Errorf("remove stale cgroups: %w", err)
	}
	n := &Net{initArgv: initArgv, fabric: fabric, number: nets.Add(1), hosts: map[string]*host{}, oneWay: map[[2]string]bool{}}
	for i, name := range names {
		if n.hosts[name] != nil {
			return nil, fmt.Errorf("two hosts named %s", name)
		}
		h := &host{name: name, number: byte(i + 1)}
		h.addr, h.gateway = fabric.Shape.addresses(h.number)
		h.mac = net.HardwareAddr{2, 0, 10, 80, 0, h.number}
		h.port = fmt.Sprintf("port%03d", h.number)
		h.delay.Store(&Delay{})
		n.hosts[name] = h
	}
	if err := n.createFabric(); err != nil {
		return nil, fmt.Errorf("create the fabric: %w", err)
	}
	return n, nil
}

// Address returns the IP address at which other hosts reach a host: the public one behind NAT, that
// of the mesh, or else that of eth0.
func (n *Net) Address(name string) string {
	switch {
	case n.fabric.Shape == NAT:
		return n.PublicAddress(name)
	case n.fabric.Shape.hasMesh():
		return n.meshAddress(n.host(name)).String()
	default:
		return n.LocalAddress(name)
	}
}

// PublicAddress returns the public IP address of a host. It works only on the shapes NAT, TwoNICs
// and TwoNICsOpen.
func (n *Net) PublicAddress(name string) string { return n.host(name).publicAddress().String() }

// LocalAddress returns the IP address of a host's eth0.
func (n *Net) LocalAddress(name string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.host(name).addr.Addr().String()
}

func (n *Net) host(name string) *host {
	if h := n.hosts[name]; h != nil { // the map is read-only after New
		return h
	}
	panic("no host named " + name)
}

// Boot powers a host on, unless it is already running. The host gets a new boot ID. It keeps its
// name, addresses and files, and the faults set by Cut, Drop and CutOneWay.
func (n *Net) Boot(name string) error {
	h := n.host(name)
	wasOff, err := n.powerOn(h)
	if err == nil && wasOff && n.fabric.Shape.hasMesh() {
		err = n.joinMesh(h)
	}
	if err != nil {
		return fmt.Errorf("boot %s: %w", name, err)
	}
	return nil
}

func (n *Net) powerOn(h *host) (wasOff bool, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.init != nil {
		return false, nil
	}
	groups, err := createCgroups(fmt.Sprintf("%s%d-%d-%s", cgroupPrefix, os.Getpid(), n.number, h.name))
	if err != nil && !errors.Is(err, unix.EROFS) && !errors.Is(err, unix.EACCES) && !errors.Is(err, unix.EPERM) {
		return true, fmt.Errorf("create cgroups: %w", err)
	}
	h.groups = groups
	if err := h.start(n.initArgv); err != nil {
		return true, errors.Join(err, h.groups.remove())
	}
	if err := n.plug(h); err != nil {
		return true, fmt.Errorf("connect to the fabric: %w", err)
	}
	return true, nil
}

// start starts the host's init process in new namespaces and waits until it is ready.
func (h *host) start(initArgv []string) error {
	cmd := exec.Command(initArgv[0], append(initArgv[1:len(initArgv):len(initArgv)], h.name)...) //nolint:gosec // the caller chose the command
	cmd.Env = []string{}
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWPID | unix.CLONE_NEWUTS | unix.CLONE_NEWIPC,
		Setsid:     true,
	}
	life, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	ready, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	err = onThread(func() error {
		release, err := h.groups.join(cmd)
		defer release()
		if err != nil {
			return err
		}
		return cmd.Start()
	})
	if err != nil {
		return err
	}
	output, err := io.ReadAll(io.LimitReader(ready, 4096))
	ready.Close()
	h.init = cmd
	h.stdin = life
	h.ended = make(chan struct{})
	go func() { // host.stop waits for this goroutine
		_ = cmd.Wait() // the exit status is irrelevant
		close(h.ended)
	}()
	if err == nil && string(output) != initReady {
		err = fmt.Errorf("init process: %s", output)
	}
	if err == nil {
		err = h.open(cmd.Process.Pid)
	}
	if err != nil {
		_ = cmd.Process.Kill()
		<-h.ended
		h.init = nil
	}
	return err
}

// open acquires handles for the init process and its namespaces.
func (h *host) open(pid int) (err error) {
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d/ns/pid", pid), &st); err != nil {
		return err
	}
	h.pidNS = st.Ino
	if h.net, err = netns.GetFromPid(pid); err != nil {
		return err
	}
	if h.pidfd, err = unix.PidfdOpen(pid, 0); err != nil {
		h.net.Close()
	}
	return err
}

// Kill simulates a power failure. It removes the host's link before it kills the processes, so
// peers receive no TCP resets. It does nothing if the host is already off.
func (n *Net) Kill(name string) error {
	h := n.host(name)
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.init == nil {
		return nil
	}
	if err := errors.Join(n.forEachPort(h, n.links.LinkDel), h.stop()); err != nil {
		return fmt.Errorf("kill %s: %w", name, err)
	}
	return nil
}

// stop kills all processes of the host and waits for them to exit.
func (h *host) stop() error {
	if h.cable != nil {
		h.cable.close()
		h.cable = nil
	}
	if err := h.init.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case <-h.ended:
	case <-time.After(exitTimeout):
		return fmt.Errorf("processes remain after %v: call Wait on every command passed to Start", exitTimeout)
	}
	h.stdin.Close()
	unix.Close(h.pidfd)
	h.net.Close()
	groups := h.groups
	h.init, h.groups = nil, nil
	return groups.remove()
}

// Close powers off all hosts and removes the fabric. The Net must not be used afterwards.
func (n *Net) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	var all errgroup.Group
	for _, h := range n.hosts {
		if h.init != nil {
			all.Go(func() error {
				if err := h.stop(); err != nil {
					return fmt.Errorf("kill %s: %w", h.name, err)
				}
				return nil
			})
		}
	}
	err := all.Wait()
	n.links.Close()
	return errors.Join(err, n.fabricNS.Close())
}
