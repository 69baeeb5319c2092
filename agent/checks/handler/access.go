package handler

import (
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// ownAddressesFor is how long the list of the node's addresses is cached.
const ownAddressesFor = 5 * time.Second

// nat64 is the prefix of IPv6 addresses that stand for IPv4 addresses (RFC 6052).
var nat64 = netip.MustParsePrefix("64:ff9b::/96")

// deniedByFlag is the value of rule.why for the networks in Config.Deny.
const deniedByFlag = "in --check-deny"

// errTunnelPort denies UDP to the port of the pod network's tunnel, which trusts whatever comes
// from a node's address. It applies to all addresses, because an agent does not know each address
// of each node.
var errTunnelPort = fmt.Errorf("UDP port %d is denied, because the nodes use it for the pod network", spec.TunnelPort)

// rule allows or denies a network. why is empty if the network is allowed. Otherwise it gives the
// reason for the denial.
type rule struct {
	network netip.Prefix
	why     string
}

// access decides which addresses checks may reach. The longest matching prefix wins. Among equal
// prefixes, Config.Deny beats Config.Allow, which beats the defaults. An address that no rule
// matches is allowed.
//
// An outpost also denies the networks of its own interfaces. The prefix lengths of these networks
// can change at any time, so the longest prefix does not decide here. Instead, any matching rule
// overrides this denial, unless the rule has the prefix /0.
type access struct {
	rules   []rule // in the order of precedence
	outpost bool

	mu     sync.Mutex
	own    []netip.Prefix
	listed time.Time
}

func newAccess(cfg Config) (*access, error) {
	a := &access{outpost: cfg.DenyPrivate}
	for _, given := range []struct {
		flag, why string
		networks  []string
	}{{"--check-deny", deniedByFlag, cfg.Deny}, {"--check-allow", "", cfg.Allow}} {
		for _, text := range given.networks {
			network, err := netip.ParsePrefix(text)
			if ip, notIP := netip.ParseAddr(text); notIP == nil {
				network, err = ip.Prefix(ip.BitLen())
			}
			if err != nil || network.Addr().Is4In6() {
				return nil, fmt.Errorf("%s %s: want a network such as 10.0.0.0/8, or an address", given.flag, text)
			}
			a.rules = append(a.rules, rule{network, given.why})
		}
	}
	deny := func(why, networks string) {
		for network := range strings.FieldsSeq(networks) {
			a.rules = append(a.rules, rule{netip.MustParsePrefix(network), why})
		}
	}
	deny("a loopback address", "127.0.0.0/8 ::1/128")
	deny("an unspecified address", "0.0.0.0/8 ::/128")
	deny("a link-local address", "169.254.0.0/16 fe80::/10")
	deny("a multicast or broadcast address", "224.0.0.0/4 255.255.255.255/32 ff00::/8")
	for _, m := range spec.MetadataServices {
		deny("a cloud's metadata service", m.Addresses.String())
	}
	if cfg.DenyPrivate {
		deny("a private address, and this node is an outpost", "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 fc00::/7")
	}
	return a, nil
}

// check returns a problem with the outcome "errored" if the address is denied, and nil otherwise.
func (a *access) check(ip netip.Addr) *problem {
	ip = ip.Unmap().WithZone("")
	if nat64.Contains(ip) {
		if err := a.check(netip.AddrFrom4([4]byte(ip.AsSlice()[12:]))); err != nil {
			return err
		}
	}
	own, err := a.ownAddresses()
	if err != nil {
		return errored("list the node's addresses: %v", err)
	}
	var best rule
	for _, r := range a.rules {
		if r.network.Bits() > best.network.Bits() && r.network.Contains(ip) {
			best = r
		}
	}
	for _, network := range own {
		switch {
		case network.Addr() == ip && !best.network.IsSingleIP():
			best.why = "the node's own address"
		case a.outpost && best.why == "" && best.network.Bits() <= 0 && network.Contains(ip):
			best.why = "in the node's own network, and this node is an outpost"
		}
	}
	if best.why == "" {
		return nil
	}
	denial := errored("%s is denied, because it is %s: start the agent with --check-allow %[1]s", ip, best.why)
	if best.why == deniedByFlag {
		denial = errored("%s is denied: remove %s from the agent's --check-deny", ip, best.network)
	}
	denial.reason = check.ReasonDenied
	return denial
}

// ownAddresses returns the node's addresses with their prefix lengths. It omits loopback and
// link-local addresses, because the default rules already cover them.
func (a *access) ownAddresses() ([]netip.Prefix, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if time.Since(a.listed) < ownAddressesFor {
		return a.own, nil
	}
	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return nil, err
	}
	a.own = nil
	a.listed = time.Now()
	for _, address := range addresses {
		if p, err := netip.ParsePrefix(address.String()); err == nil && p.Addr().IsGlobalUnicast() {
			// Widen an IPv6 prefix to at least a /64. DHCPv6 assigns an address as a /128, although
			// its neighbors are in the same /64 (RFC 5942).
			a.own = append(a.own, netip.PrefixFrom(p.Addr(), min(p.Bits(), 64)))
		}
	}
	return a.own, nil
}
