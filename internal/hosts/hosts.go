// Package hosts makes machines for tests, Go's and load tests: network namespaces on one bridge, each with processes, mounts
// and a name of its own, that can be cut off, lose packets, hang, and lose their power. They share the file system (but for
// /run and /proc) and the clock of the machine that they are on. It knows nothing of muster: what runs in them is the caller's.
// Go's tests make them with hoststest.
//
// Nothing has to be cleaned up, whatever becomes of the process that made them, but for cgroups. The bridge is in a network
// namespace that only this process holds. Every host is a PID namespace whose first process ends when this process does; the
// kernel then kills all that is in it and takes the mounts and links away. What a host sees of the cgroups begins with one of
// its own, which whoever makes hosts later removes if need be.
//
// Linux and root only.
package hosts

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

// MaxHosts is as many hosts as one network takes.
const MaxHosts = 254

// network is that of the bridge; the hosts have its addresses from 1 on.
var network = netip.MustParsePrefix("10.80.0.0/24")

// exitTimeout bounds how long the end of a host's processes is waited for.
const exitTimeout = 10 * time.Second

// Net is some hosts on one bridge. Its methods may be called from any goroutine. An unknown host is a panic.
type Net struct {
	// initArgv is the command of a host's first process, without the host's name.
	initArgv []string
	// number tells it from others of this process.
	number int64
	// bridgeNS is the namespace of the bridge, and links works in it.
	bridgeNS netns.NsHandle
	links    *netlink.Handle
	bridge   int

	mu     sync.Mutex
	hosts  map[string]*host
	oneWay map[[2]string]bool
}

// host is one machine, which may be without power.
type host struct {
	name string
	// addr changes with SetAddress; card is the hardware address of its eth0, which stays.
	addr netip.Prefix
	mac  net.HardwareAddr
	// port is the name of its link's end at the bridge; the other one is its eth0.
	port string
	// cut and drop say what becomes of its packets.
	cut  bool
	drop float64

	// The rest is of one boot. init, nil without power, is its first process, which lives as long as life is
	// open.
	init  *exec.Cmd
	stdin io.Closer
	ended chan struct{}
	// pidfd is init's, net its network namespace, and pids the inode of its PID namespace.
	pidfd int
	net   netns.NsHandle
	pidNS uint64
	// groups are its cgroups; none where this process may not make any.
	groups cgroups
}

// nets counts the networks of this process.
var nets atomic.Int64

var errNotRoot = errors.New("only root can make hosts, which are namespaces on a bridge")

// Possible tells whether this process may make hosts; the error says why not.
func Possible() error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	err := onThread(func() error { return unix.Unshare(unix.CLONE_NEWNS | unix.CLONE_NEWNET) })
	if err != nil {
		return fmt.Errorf("this root may not make namespaces: %w", err)
	}
	return nil
}

// New makes a bridge, and hosts of these names for it, without power yet: Boot gives it. They are 10.80.0.1, 10.80.0.2, … in that
// order. first and a host's name are the command of its first process, which has to call First and nothing else. Close must follow.
func New(initArgv []string, names ...string) (*Net, error) {
	if len(names) > MaxHosts {
		return nil, fmt.Errorf("%d hosts: at most %d", len(names), MaxHosts)
	}
	if err := Sweep(); err != nil {
		return nil, fmt.Errorf("remove what a killed process has left: %w", err)
	}
	n := &Net{initArgv: initArgv, number: nets.Add(1), hosts: map[string]*host{}, oneWay: map[[2]string]bool{}}
	addr := network.Addr()
	for i, name := range names {
		if n.hosts[name] != nil {
			return nil, fmt.Errorf("two hosts named %s", name)
		}
		addr = addr.Next()
		n.hosts[name] = &host{
			name: name, addr: netip.PrefixFrom(addr, network.Bits()), mac: append(net.HardwareAddr{2, 0}, addr.AsSlice()...), port: fmt.Sprintf("port%d", i+1),
		}
	}
	if err := n.createBridge(); err != nil {
		return nil, fmt.Errorf("make a bridge in a network namespace: %w", err)
	}
	return n, nil
}

// Address is the host's, without a port.
func (n *Net) Address(name string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.host(name).addr.Addr().String()
}

func (n *Net) host(name string) *host {
	if h := n.hosts[name]; h != nil { // never written after New
		return h
	}
	panic("no host named " + name)
}

// Boot gives a host power, unless it has: again the same name, addresses and disk, none of its processes, and another boot
// id. What Cut, Drop and CutOneWay did to it stays.
func (n *Net) Boot(name string) error {
	h := n.host(name)
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.init != nil {
		return nil
	}
	groups, err := createCgroups(fmt.Sprintf("%s%d-%d-%s", cgroupPrefix, os.Getpid(), n.number, name))
	if err != nil && !errors.Is(err, unix.EROFS) && !errors.Is(err, unix.EACCES) && !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("make cgroups for %s: %w", name, err)
	}
	h.groups = groups
	if err := h.start(n.initArgv); err != nil {
		return fmt.Errorf("boot %s: %w", name, errors.Join(err, h.groups.remove()))
	}
	if err := n.plug(h); err != nil {
		return fmt.Errorf("connect %s to the bridge: %w", name, err)
	}
	return nil
}

// start runs the host's first process and enters its namespaces.
func (h *host) start(initArgv []string) error {
	cmd := exec.Command(initArgv[0], append(initArgv[1:len(initArgv):len(initArgv)], h.name)...) //nolint:gosec // it is the caller's own
	cmd.Env, cmd.Stderr = []string{}, os.Stderr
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
	h.init, h.stdin, h.ended = cmd, life, make(chan struct{})
	go func() { // ends with the process, for which stop waits
		_ = cmd.Wait() // however it ended
		close(h.ended)
	}()
	if err == nil && string(output) != initReady {
		err = fmt.Errorf("its first process says: %s", output)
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

// open takes hold of the namespaces of the host's first process.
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

// Kill takes a host's power away, if it has any: not a word more leaves it, and all its processes die at once. Boot gives
// it back.
func (n *Net) Kill(name string) error {
	h := n.host(name)
	n.mu.Lock()
	defer n.mu.Unlock()
	if h.init == nil {
		return nil
	}
	if err := errors.Join(n.unplug(h), h.stop()); err != nil {
		return fmt.Errorf("kill %s: %w", name, err)
	}
	return nil
}

// stop ends every process of the host and returns when none is left.
func (h *host) stop() error {
	if err := h.init.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	select {
	case <-h.ended:
	case <-time.After(exitTimeout):
		return fmt.Errorf("its processes have not ended after %v: does somebody wait for those that Start started?", exitTimeout)
	}
	h.stdin.Close()
	unix.Close(h.pidfd)
	h.net.Close()
	groups := h.groups
	h.init, h.groups = nil, nil
	return groups.remove()
}

// Close takes the power of all hosts away, and the bridge. Nothing else may be called from then on.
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
	return errors.Join(err, n.bridgeNS.Close())
}
