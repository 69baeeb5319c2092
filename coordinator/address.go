package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// listen opens the API and HTTPS ports. Connections are not accepted until the method serve runs.
func (r *run) listen() (err error) {
	l, err := net.Listen("tcp", r.cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for the API: %w", err)
	}
	r.apiListener = l.(*net.TCPListener)
	r.onLoopback = l.Addr().(*net.TCPAddr).IP.IsLoopback()
	r.onExit(func() { r.apiListener.Close() })
	if r.httpListener, err = net.Listen("tcp", r.cfg.HTTPListen); err != nil {
		return fmt.Errorf("listen for HTTPS: %w", err)
	}
	r.onExit(func() { r.httpListener.Close() })
	// Announce the coordinator's ports to muster's other processes on this machine, so that they
	// know that the ports are reserved. Include the gossip port, although the coordinator binds it
	// only later, when the store answers.
	used := []string{r.apiListener.Addr().String(), r.httpListener.Addr().String(), r.cfg.GossipListen}
	return localaddr.Announce(localaddr.Ports(append(used, r.etcdAddresses()...)...), r.onExit)
}

// etcdAddresses returns HOST:PORT of each endpoint of an external etcd.
func (r *run) etcdAddresses() (all []string) {
	if r.cfg.Etcd == nil {
		return nil
	}
	for _, endpoint := range r.cfg.Etcd.Endpoints {
		if u, err := url.Parse(endpoint); err == nil {
			all = append(all, u.Host)
		}
	}
	return all
}

// chooseAddresses determines the addresses at which other machines reach the API and HTTPS ports.
func (r *run) chooseAddresses() (err error) {
	rpc, https := r.apiListener.Addr().(*net.TCPAddr), r.httpListener.Addr().(*net.TCPAddr)
	r.host = cmp.Or(r.cfg.Advertise, rpc.IP.String())
	if r.cfg.Advertise == "" && rpc.IP.IsUnspecified() {
		if r.detectedIP, err = r.detectIP(); err != nil {
			return err
		}
		r.host = r.detectedIP.String()
	}
	r.addresses.Listen = net.JoinHostPort(r.host, strconv.Itoa(rpc.Port))
	r.addresses.HTTP = net.JoinHostPort(r.host, strconv.Itoa(https.Port))
	return nil
}

// detectIP returns the address of a coordinator that has none in its settings.
func (r *run) detectIP() (netip.Addr, error) {
	isMember := HasCluster(r.dir.Path())
	// The other members know the previous address, so keep it. The route to --join may give another
	// one, also after an upgrade.
	if previous, err := netip.ParseAddrPort(r.known.Address); err == nil && isMember && r.known.Joined {
		if assigned, _ := localaddr.State(previous.Addr()); assigned {
			return previous.Addr(), nil
		}
		if ip, err := r.nextIP(r.starting); err == nil {
			return ip, nil
		}
		return previous.Addr(), nil // its link may come up later
	}
	if len(r.cfg.Join) > 0 && !isMember {
		// A loopback address in --join says nothing about the network of the cluster.
		if ip, err := r.awaitRoute(); err != nil || !ip.IsLoopback() {
			return ip, err
		}
	}
	ip, err := localaddr.Choose(r.starting, nil)
	if err != nil {
		r.log.Warn("other machines can't reach this coordinator: pass --advertise", "advertised", loopback.String(), "err", err)
		ip = loopback
	}
	return ip, nil
}

// awaitRoute waits until the machine has a route to --join, and returns its source.
func (r *run) awaitRoute() (netip.Addr, error) {
	var repeats telemetry.Repeats
	for {
		ip, err := localaddr.Choose(r.starting, r.cfg.Join)
		if err == nil {
			return ip, nil
		}
		if repeats.Due(err.Error()) {
			r.log.Warn("not joined yet", "err", err)
			telemetry.NotifySystemdWaiting("for a route to the other coordinators", r.log)
		}
		if !wake.Sleep(r.starting, joinRetry) {
			return ip, r.starting.Err()
		}
	}
}

// nextIP returns the new address of a joined coordinator whose machine has lost the old one.
//
// While a private link or a VPN is down, the route to the cluster is the default route, which has
// the wrong address. So the new address must reach another coordinator, or the external etcd.
func (r *run) nextIP(ctx context.Context) (netip.Addr, error) {
	var all []string
	if r.hasPeers.Load() {
		all = r.peers.Addresses()
	} else {
		all = r.known.Coordinators
	}
	if len(all) < 2 {
		return localaddr.Choose(ctx, nil)
	}
	for _, address := range slices.Concat(all, r.cfg.Join, r.etcdAddresses()) {
		dialing, cancel := context.WithTimeout(ctx, addressDialTimeout)
		ip, err := localaddr.OfConnection(dialing, address)
		cancel()
		if err == nil && !ip.IsLoopback() {
			return ip, nil
		}
	}
	return netip.Addr{}, errors.New("no other coordinator answers")
}

// pinPorts saves the actual listening ports in r.cfg. If Run restarts the components, they then get
// the same ports, even if port 0 was configured.
func (r *run) pinPorts() {
	r.cfg.Listen = withPort(r.cfg.Listen, r.addresses.Listen)
	r.cfg.HTTPListen = withPort(r.cfg.HTTPListen, r.addresses.HTTP)
	r.cfg.GossipListen = withPort(r.cfg.GossipListen, r.addresses.Gossip)
}

// withPort combines the host of the first address with the port of the second address.
func withPort(listen, used string) string {
	host, _, err := net.SplitHostPort(listen)
	_, port, err2 := net.SplitHostPort(used)
	if err != nil || err2 != nil {
		return listen
	}
	return net.JoinHostPort(host, port)
}

// loopback is advertised if the machine has no usable address.
var loopback = netip.MustParseAddr("127.0.0.1")

// errAddressChanged makes Run restart the coordinator with the machine's new address.
var errAddressChanged = errors.New("the address of this machine has changed")

// addressCheckInterval is how often the coordinator checks that the machine still has the
// advertised address.
const addressCheckInterval = 2 * time.Second

// addressDialTimeout limits each connection of nextIP.
const addressDialTimeout = time.Second

// watchAddress returns errAddressChanged when the machine has a new address in place of the
// advertised one. It returns nil when ctx is canceled.
func watchAddress(ctx context.Context, advertised netip.Addr) error {
	find := localaddr.Advertised
	if ip, err := localaddr.OfDefaultRoute(); err == nil && ip == advertised {
		// The advertised address belongs to the default route, so look for a new address only on
		// that route. During a network outage, localaddr.Advertised might return the address of a
		// container bridge.
		find = localaddr.OfDefaultRoute
	}
	return awaitNewAddress(ctx, advertised, find)
}

// watchJoinedAddress is like watchAddress, for a coordinator that has joined its cluster.
func (r *run) watchJoinedAddress(ctx context.Context) error {
	if r.detectedIP == loopback {
		return nil
	}
	return awaitNewAddress(ctx, r.detectedIP, func() (netip.Addr, error) { return r.nextIP(ctx) })
}

func awaitNewAddress(ctx context.Context, advertised netip.Addr, find func() (netip.Addr, error)) error {
	for {
		if !wake.Sleep(ctx, addressCheckInterval) {
			return nil
		}
		if present, _ := localaddr.State(advertised); present && advertised != loopback {
			continue
		}
		if now, err := find(); err == nil && now != advertised {
			return fmt.Errorf("%w: %s, not %s", errAddressChanged, now, advertised)
		}
	}
}

// localAddressTTL is how long the list of this machine's addresses is cached.
const localAddressTTL = 10 * time.Second

// localAddresses returns a function that reports whether HOST:PORT is on this machine. Behind NAT,
// no link has the advertised IP addresses, so the caller passes them.
func localAddresses(advertised ...string) func(address string) bool {
	var mu sync.Mutex
	var read time.Time
	own := map[netip.Addr]bool{}
	return func(address string) bool {
		mu.Lock()
		defer mu.Unlock()
		if time.Since(read) > localAddressTTL {
			addrs, err := net.InterfaceAddrs()
			if err == nil {
				clear(own)
			}
			for _, a := range addrs {
				if prefix, err := netip.ParsePrefix(a.String()); err == nil {
					own[prefix.Addr()] = true
				}
			}
			read = time.Now()
		}
		at, err := netip.ParseAddrPort(address)
		ip := at.Addr().Unmap()
		return err == nil && (ip.IsLoopback() || own[ip] || slices.Contains(advertised, ip.String()))
	}
}
