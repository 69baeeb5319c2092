package simhost

import (
	"crypto/ecdh"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/netip"
	"strings"
)

const wireGuardPort = 51820

func (n *Net) meshAddress(h *host) netip.Addr {
	if n.fabric.Shape == Tailscale {
		return ipv4(100, 64, 0, h.number)
	}
	return ipv4(10, 100, 0, h.number)
}

// joinMesh starts WireGuard on a host that has just booted. It runs in user space, because not
// every kernel has it.
func (n *Net) joinMesh(h *host) error {
	script := []string{"wireguard-go wg0"}
	encode := base64.StdEncoding.EncodeToString
	for _, member := range n.hosts {
		seed := sha256.Sum256([]byte(member.name)) // the keys protect nothing
		key, err := ecdh.X25519().NewPrivateKey(seed[:])
		if err != nil {
			return err
		}
		if member == h {
			script = append(script, fmt.Sprintf("echo %s | wg set wg0 listen-port %d private-key /dev/stdin", encode(key.Bytes()), wireGuardPort))
			continue
		}
		script = append(script, fmt.Sprintf("wg set wg0 peer %s endpoint %s:%d allowed-ips %s/32",
			encode(key.PublicKey().Bytes()), member.addr.Addr(), wireGuardPort, n.meshAddress(member)))
	}
	if n.fabric.Shape == Tailscale {
		script = append(script,
			fmt.Sprintf("ip address add %s/32 dev wg0", n.meshAddress(h)),
			"ip link set wg0 mtu 1280 up",
			"ip route add 100.64.0.0/24 dev wg0 table 52",
			"ip rule add preference 5270 lookup 52")
	} else {
		script = append(script, fmt.Sprintf("ip address add %s/24 dev wg0", n.meshAddress(h)), "ip link set wg0 mtu 1420 up")
	}
	_, err := n.Run(h.name, "sh", "-ec", strings.Join(script, "\n"))
	return err
}
