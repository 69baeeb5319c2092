// Package servicenet allocates the cluster IPs and node ports of Services. The stored Services are
// the only record of which values are in use, so there is no separate table to repair after a
// restart or a restore.
//
// While a Service is being written, its values are reserved in memory. This is sufficient because
// only one coordinator writes at a time.
package servicenet

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"net/netip"
	"slices"
	"sync"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// Default is the default network of cluster IPs.
const Default = "10.96.0.0/16"

// ChooseCIDR returns the default for --service-cidr, which is normally Default.
//
// A cluster that listens on loopback gets one of 1,023 networks of size /19 in 127.128.0.0/9,
// chosen by its ID. Two clusters on one machine therefore rarely get the same network. These are
// loopback addresses, so they cannot conflict with real hosts.
func ChooseCIDR(clusterID string, loopback bool, v *store.View) netip.Prefix {
	n := crc32.ChecksumIEEE([]byte(clusterID)) % 1023
	own := netip.PrefixFrom(netip.AddrFrom4([4]byte{127, byte(128 + n/8), byte(n % 8 * 32), 0}), 19)
	if loopback && CheckStored(own, v) == nil {
		return own
	}
	return netip.MustParsePrefix(Default)
}

// Check returns an error if cidr is not a valid service CIDR, or if it overlaps the pod CIDR.
func Check(cidr, pods netip.Prefix) error {
	usable := cidr.Addr().IsGlobalUnicast() || netip.MustParsePrefix("127.128.0.0/9").Contains(cidr.Addr())
	switch {
	case !cidr.Addr().Is4() || !usable || cidr.Bits() < 12 || cidr.Bits() > 30 || cidr != cidr.Masked():
		return fmt.Errorf("--service-cidr %s: want an IPv4 unicast network of /12 to /30, such as %s", cidr, Default)
	case cidr.Overlaps(pods):
		return fmt.Errorf("--service-cidr %s overlaps --pod-cidr %s: change one of them", cidr, pods)
	}
	return nil
}

// CheckStored returns an error if the cluster IP of a stored Service is outside cidr, or if a
// node's pod CIDR overlaps cidr.
func CheckStored(cidr netip.Prefix, v *store.View) error {
	for rec := range v.All(store.Services) {
		if s := rec.Value.(*spec.Service); s.Spec.Address().IsValid() && !cidr.Contains(s.Spec.Address()) {
			return fmt.Errorf("--service-cidr %s does not contain %s of service %s: pass a network that contains all cluster IPs; "+
				"to move to another network, delete the Services first", cidr, s.Spec.ClusterIP, s.Key())
		}
	}
	for rec := range v.All(store.NodeNetworks) {
		if pods := rec.Value.(*spec.NodeNetwork).PodCIDR; cidr.Overlaps(pods) {
			return fmt.Errorf("--service-cidr %s overlaps %s, the pod network of node %s", cidr, pods, rec.Key.Name)
		}
	}
	return nil
}

// claim is a cluster IP or a node port. As in Kubernetes, a node port belongs to one Service for
// all protocols.
type claim struct {
	ip   netip.Addr
	port int32
}

func claims(s *spec.Service) []claim {
	all := []claim{{ip: s.Spec.Address()}}
	for _, p := range s.Spec.Ports {
		all = append(all, claim{port: p.NodePort})
	}
	return slices.DeleteFunc(all, func(c claim) bool { return c == claim{} })
}

// Allocator hands out cluster IPs and node ports. It is safe for concurrent use.
type Allocator struct {
	cidr  netip.Prefix
	cache *store.Cache

	mu   sync.Mutex
	view *store.View
	// owners lists the Services that use each cluster IP or node port. A Service can appear several
	// times: once for each use in its stored spec, and once for each pending reservation (see
	// Reserve).
	owners map[claim][]spec.ObjectName
}

// New returns an allocator for a network that has passed Check. The zero Prefix means Default.
func New(cidr netip.Prefix, cache *store.Cache) *Allocator {
	cidr = cmp.Or(cidr, netip.MustParsePrefix(Default))
	return &Allocator{cidr: cidr, cache: cache, view: &store.View{}, owners: map[claim][]spec.ObjectName{}}
}

// Reserve fills in the missing cluster IP and node ports of the Service s, which must be valid. It
// then reserves the Service's cluster IP and all its node ports. It returns a field error if one of
// them is unavailable.
//
// Call the returned function exactly once, after the cache contains s or the write has certainly
// failed.
func (a *Allocator) Reserve(s *spec.Service) (release func(), refused *validation.FieldError) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.syncLocked()
	if refused := a.clusterIPLocked(s); refused != nil {
		return nil, refused
	}
	if refused := a.nodePortsLocked(s); refused != nil {
		return nil, refused
	}
	a.addLocked(s)
	return func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.removeLocked(s)
	}, nil
}

func (a *Allocator) syncLocked() {
	now := a.cache.View()
	for key := range now.Since(a.view, store.Services) {
		if s, _, ok := store.Get[*spec.Service](a.view, key); ok {
			a.removeLocked(s)
		}
		if s, _, ok := store.Get[*spec.Service](now, key); ok {
			a.addLocked(s)
		}
	}
	a.view = now.Only(store.Services)
}

func (a *Allocator) addLocked(s *spec.Service) {
	for _, c := range claims(s) {
		a.owners[c] = append(a.owners[c], s.Key())
	}
}

func (a *Allocator) removeLocked(s *spec.Service) {
	for _, c := range claims(s) {
		i := slices.Index(a.owners[c], s.Key())
		a.owners[c] = slices.Delete(a.owners[c], i, i+1)
		if len(a.owners[c]) == 0 {
			delete(a.owners, c)
		}
	}
}

func (a *Allocator) availableLocked(c claim, s *spec.Service) bool {
	return len(a.owners[c]) == 0 || a.owners[c][0] == s.Key()
}

func (a *Allocator) clusterIPLocked(s *spec.Service) *validation.FieldError {
	const path = "spec.clusterIP"
	switch ip := s.Spec.Address(); {
	case !s.Spec.NeedsAddress():
	case !ip.IsValid():
		first := binary.BigEndian.Uint32(a.cidr.Addr().AsSlice()) + 1
		size := uint32(1)<<(32-a.cidr.Bits()) - 2
		found := search(s, size, func(i uint32) bool {
			ip = netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, first+i)))
			return a.availableLocked(claim{ip: ip}, s)
		})
		if !found {
			return refuse(path, nil, "all %d addresses of %s are allocated: delete Services, or enlarge --service-cidr", size, a.cidr)
		}
		s.Spec.ClusterIP = ip.String()
	case !a.cidr.Contains(ip.Prev()) || !a.cidr.Contains(ip.Next()):
		return refuse(path, s.Spec.ClusterIP, "must be a host address of %s, the coordinator's --service-cidr", a.cidr)
	case !a.availableLocked(claim{ip: ip}, s):
		return refuse(path, s.Spec.ClusterIP, "already allocated to service %s", a.owners[claim{ip: ip}][0])
	}
	return nil
}

func (a *Allocator) nodePortsLocked(s *spec.Service) *validation.FieldError {
	if !s.Spec.HasNodePorts() {
		return nil
	}
	for i := range s.Spec.Ports {
		p := &s.Spec.Ports[i]
		path := fmt.Sprintf("spec.ports[%d].nodePort", i)
		c := claim{port: p.NodePort}
		if !a.availableLocked(c, s) {
			return refuse(path, c.port, "already allocated to service %s", a.owners[c][0])
		}
		// Refuse a port that a node has reserved, unless the Service already owns the port. Without
		// this exception, an update of the Service could fail because of a port that the update
		// does not change.
		if why := a.conflict(p.Protocol, c.port); why != "" && len(a.owners[c]) == 0 {
			return refuse(path, c.port, "%s", why)
		}
		found := c.port != 0 || search(s, spec.MaxNodePort-spec.MinNodePort+1, func(i uint32) bool {
			c.port = spec.MinNodePort + int32(i)
			// A TCP port and a UDP port with the same number may share a node port.
			return a.availableLocked(c, s) && a.conflict(p.Protocol, c.port) == "" &&
				!slices.ContainsFunc(s.Spec.Ports, func(o spec.ServicePort) bool { return o.NodePort == c.port && o.Port != p.Port })
		})
		if !found {
			return refuse(path, nil, "all node ports from %d to %d are allocated: delete Services", spec.MinNodePort, spec.MaxNodePort)
		}
		p.NodePort = c.port
	}
	return nil
}

// conflict returns a message that names a node which has reserved the port, and the reason. It
// returns "" if no node has reserved the port.
func (a *Allocator) conflict(protocol string, port int32) string {
	for rec := range a.cache.View().All(store.NodeInfo) {
		if why := rec.Value.(*spec.NodeInfo).ReservedPorts.Conflict(spec.HostPort{Protocol: protocol, Number: port}); why != "" {
			return "node " + rec.Key.Name + " has " + why
		}
	}
	return ""
}

// search looks for a free cluster IP or node port in a range of the given size. It passes offsets
// in that range to the callback until one is accepted. It returns false if none is accepted.
//
// The search starts at a hash of the Service's name, so a dry run gets the same result as the real
// request. The lowest offsets are tried last, because manifests often request those IPs and ports.
func search(s *spec.Service, size uint32, accept func(uint32) bool) bool {
	low := min(size/16, 256)
	start := crc32.ChecksumIEEE([]byte(s.Key().String())) % size
	for i := range size {
		n := size - 1 - i
		if i < size-low {
			n = low + (start+i)%(size-low)
		}
		if accept(n) {
			return true
		}
	}
	return false
}

func refuse(path string, value any, format string, args ...any) *validation.FieldError {
	return &validation.FieldError{Path: path, Kind: validation.Invalid, Value: value, Message: fmt.Sprintf(format, args...)}
}
