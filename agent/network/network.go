// Package network allocates pod IP addresses. The source of the addresses depends on the node:
//
//   - With the host-gw pod network (the "flat" network), they come from the node's pod CIDR.
//   - If the node has a loopback address, its guard reserves a number N. Pods get 127.77.N.1 to
//     127.77.N.250. Further addresses come from 127.76.N.x, 127.75.N.x and 127.74.N.x.
//   - Otherwise all pods use the node's address.
//
// This package does not configure the kernel. Package hostgw sets up the pod network, and package
// proxy implements Service addresses.
package network

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

const (
	// MaxPods is the number of pod addresses in a pod CIDR. Pods get .2 to .251, and the node has
	// .1.
	MaxPods = 250
	// MaxLoopbackPods is the number of pod addresses on a node whose pods use loopback addresses.
	MaxLoopbackPods = 4 * MaxPods
	// ReuseDelay is how long a released address stays reserved for its previous pod.
	ReuseDelay = 10 * time.Second
	// MaxNode is the highest value of Config.Node.
	MaxNode = 254

	maxFile = 1 << 20
)

var (
	// ErrExhausted means that every address is in use or was released less than ReuseDelay ago.
	ErrExhausted = errors.New("no pod address is free")
	// ErrNoNetwork means that the coordinator has not assigned a pod CIDR to this node yet.
	ErrNoNetwork = errors.New(spec.NetworkLacksCIDR)
)

// Mode validates the --network setting and returns spec.NetworkHostGW or spec.NetworkNone. An empty
// setting selects host-gw if the agent is permitted to configure the network and has a non-loopback
// IPv4 address.
func Mode(setting string, permitted bool, address netip.Addr) (string, error) {
	switch {
	case setting == "" && permitted && !address.IsLoopback() && address.Is4():
		return spec.NetworkHostGW, nil
	case setting == "" || setting == spec.NetworkNone:
		return spec.NetworkNone, nil
	case setting != spec.NetworkHostGW:
		return "", fmt.Errorf("network: %q, must be host-gw or none", setting)
	case !permitted:
		return "", errors.New("network host-gw: only root with the capability NET_ADMIN can set it up (otherwise use --network none)")
	case address.IsLoopback():
		return "", fmt.Errorf("network host-gw: other nodes can't reach this one at its address %s, which is loopback "+
			"(give --advertise, or --network none)", address)
	case !address.Is4():
		return "", fmt.Errorf("network host-gw: this node's address %s is not IPv4: not built yet", address)
	}
	return spec.NetworkHostGW, nil
}

// Config selects the source of pod addresses.
type Config struct {
	// Path is the file in which allocations persist across agent restarts.
	Path string
	// Node is the third byte of the pods' loopback addresses, from 1 to 254: node 3 uses
	// 127.77.3.x. If it is 0, pods use NodeAddress.
	Node int
	// NodeAddress returns the node's own IP address. Pods share this address if Config.Node is 0.
	NodeAddress func() string
	// Flat is true if pods get their addresses from the node's pod CIDR, which Allocator.Use sets.
	// Node and NodeAddress are then ignored.
	Flat bool
}

// Allocator assigns addresses to pods. It is safe for concurrent use.
type Allocator struct {
	cfg Config
	log *slog.Logger

	mu      sync.Mutex
	cidr    netip.Prefix // the pod CIDR; invalid until it is known
	pods    map[string]uint16
	cooling map[uint16]cooldown
}

type cooldown struct {
	uid   string
	until time.Time
}

// file is the stored form of the allocated addresses. Pods maps each pod's UID to the position of
// its address in the node's range, counted from 1.
type file struct {
	Node int               `json:"node,omitempty"`
	CIDR netip.Prefix      `json:"cidr,omitzero"`
	Pods map[string]uint16 `json:"pods"`
}

// Open returns an allocator with the stored allocations. If the file is corrupt, Open logs that and
// starts without allocations. This is safe, because the agent registers the address of each running
// pod again with Allocator.Claim.
func Open(cfg Config, log *slog.Logger) (*Allocator, error) {
	if cfg.Node < 0 || cfg.Node > MaxNode {
		return nil, fmt.Errorf("node number %d: must be 0 to %d", cfg.Node, MaxNode)
	}
	a := &Allocator{cfg: cfg, log: log, pods: map[string]uint16{}, cooling: map[uint16]cooldown{}}
	if cfg.Flat {
		a.cfg.Node = 0
	} else if cfg.Node == 0 {
		if cfg.NodeAddress == nil {
			return nil, errors.New("node address: required")
		}
		return a, nil
	}
	data, err := os.ReadFile(cfg.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read pod addresses: %w", err)
	}
	var f file
	if err := decode(data, &f); err != nil {
		log.Warn("ignoring corrupt pod address file", "path", cfg.Path, "err", err)
		return a, nil
	}
	switch {
	case cfg.Flat && f.CIDR.IsValid():
		a.cidr = f.CIDR
		a.pods = f.Pods
	case !cfg.Flat && f.Node == cfg.Node:
		a.pods = f.Pods
	}
	return a, nil
}

// Use sets the pod CIDR, an IPv4 network from /8 to /24. If the CIDR changes, all allocations are
// dropped.
func (a *Allocator) Use(cidr netip.Prefix) error {
	if err := checkCIDR(cidr); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cidr == cidr {
		return nil
	}
	if len(a.pods) > 0 {
		a.log.Warn("pod CIDR changed, dropping pod addresses", "pod_cidr", cidr.String(), "was", a.cidr.String(), "pods", len(a.pods))
	}
	a.cidr = cidr
	clear(a.pods)
	clear(a.cooling)
	return a.storeLocked()
}

func checkCIDR(cidr netip.Prefix) error {
	if !cidr.IsValid() || !cidr.Addr().Is4() || cidr.Bits() > 24 || cidr.Bits() < 8 || cidr != cidr.Masked() {
		return fmt.Errorf("pod cidr %s: must be an IPv4 network of /8 to /24", cidr)
	}
	return nil
}

// Pods returns the addresses allocated from the pod CIDR, by pod UID.
func (a *Allocator) Pods() map[string]netip.Addr {
	a.mu.Lock()
	defer a.mu.Unlock()
	out := make(map[string]netip.Addr, len(a.pods))
	for uid, n := range a.pods {
		if a.cidr.IsValid() {
			out[uid] = nth(a.cidr, n)
		}
	}
	return out
}

// nth returns the n-th pod address in cidr, counted from 1. It skips the network address (.0) and
// the node's address (.1).
func nth(cidr netip.Prefix, n uint16) netip.Addr {
	b := cidr.Addr().As4()
	b[3] += byte(n + 1) // cannot overflow, because the last byte of the network address is 0
	return netip.AddrFrom4(b)
}

func decode(data []byte, f *file) error {
	if len(data) > maxFile {
		return errors.New("too large")
	}
	if err := json.Unmarshal(data, f); err != nil {
		return err
	}
	if f.Pods == nil {
		f.Pods = map[string]uint16{}
	}
	if f.CIDR.IsValid() {
		if err := checkCIDR(f.CIDR); err != nil {
			return err
		}
	}
	taken := map[uint16]bool{}
	for uid, n := range f.Pods {
		beyondCIDR := f.CIDR.IsValid() && n > MaxPods
		if n < 1 || n > MaxLoopbackPods || beyondCIDR || taken[n] {
			return fmt.Errorf("pod %s: address %d is out of range or a duplicate", uid, n)
		}
		taken[n] = true
	}
	return nil
}

// Allocate returns an address for the pod. If the pod has an address or has recently released one,
// it gets that address again.
// Otherwise it gets the lowest free address. Allocate fails with ErrExhausted if no address is
// free, and with ErrNoNetwork if the pod CIDR is not known yet. If the allocation cannot be saved,
// it is undone.
func (a *Allocator) Allocate(uid string) (string, error) {
	if a.cfg.Node == 0 && !a.cfg.Flat {
		return a.cfg.NodeAddress(), nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cfg.Flat && !a.cidr.IsValid() {
		return "", ErrNoNetwork
	}
	if n, ok := a.pods[uid]; ok {
		return a.addressLocked(n), nil
	}
	n, err := a.pickLocked(uid, time.Now())
	if err != nil {
		return "", err
	}
	a.pods[uid] = n
	if err := a.storeLocked(); err != nil {
		delete(a.pods, uid)
		return "", err
	}
	delete(a.cooling, n)
	return a.addressLocked(n), nil
}

func (a *Allocator) pickLocked(uid string, now time.Time) (uint16, error) {
	var taken [MaxLoopbackPods + 1]bool
	for _, n := range a.pods {
		taken[n] = true
	}
	for n, r := range a.cooling {
		switch {
		case !now.Before(r.until):
			delete(a.cooling, n)
		case r.uid == uid && !taken[n]:
			return n, nil
		default:
			taken[n] = true
		}
	}
	for n := uint16(1); n <= a.capacity(); n++ {
		if !taken[n] {
			return n, nil
		}
	}
	return 0, fmt.Errorf("%w: all %d from %s to %s are taken", ErrExhausted, a.capacity(), a.addressLocked(1), a.addressLocked(a.capacity()))
}

// Claim records that a running pod uses the given address. It returns false if the address is
// allocated to another pod. Addresses outside this node's range are accepted but not recorded.
func (a *Allocator) Claim(uid, address string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	num := a.numberLocked(address)
	if num == 0 {
		return true
	}
	for other, n := range a.pods {
		if n == num && other != uid {
			return false
		}
	}
	if a.pods[uid] == num {
		return true
	}
	a.pods[uid] = num
	if err := a.storeLocked(); err != nil {
		a.log.Warn("cannot save pod addresses", "pod_uid", uid, "err", err)
	}
	return true
}

// Release frees the pod's address. Other pods can get it after ReuseDelay.
func (a *Allocator) Release(uid string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	n, ok := a.pods[uid]
	if !ok {
		return
	}
	delete(a.pods, uid)
	a.cooling[n] = cooldown{uid, time.Now().Add(ReuseDelay)}
	if err := a.storeLocked(); err != nil {
		a.log.Warn("cannot save pod addresses", "pod_uid", uid, "err", err)
	}
}

// capacity returns the number of pod addresses.
func (a *Allocator) capacity() uint16 {
	if a.cfg.Flat {
		return MaxPods
	}
	return MaxLoopbackPods
}

func (a *Allocator) addressLocked(n uint16) string {
	if a.cfg.Flat {
		return nth(a.cidr, n).String()
	}
	n--
	return netip.AddrFrom4([4]byte{127, byte(77 - n/MaxPods), byte(a.cfg.Node), byte(1 + n%MaxPods)}).String()
}

// numberLocked returns the position of an address in this node's pod address range, starting at 1.
// It returns 0 if the address is outside the range.
func (a *Allocator) numberLocked(address string) uint16 {
	for n := uint16(1); n <= a.capacity(); n++ {
		if (a.cfg.Node != 0 || a.cidr.IsValid()) && a.addressLocked(n) == address {
			return n
		}
	}
	return 0
}

func (a *Allocator) storeLocked() error {
	data, err := json.Marshal(file{a.cfg.Node, a.cidr, a.pods})
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(a.cfg.Path), 0o700); err != nil {
		return fmt.Errorf("store pod addresses: %w", err)
	}
	if err := atomicfile.Rewrite(a.cfg.Path, data, 0o600, false); err != nil {
		return fmt.Errorf("store pod addresses: %w", err)
	}
	return nil
}
