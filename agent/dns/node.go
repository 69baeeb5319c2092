package dns

import (
	"bufio"
	"bytes"
	"net/netip"
	"os"
	"strings"
)

// hostResolv are where the host says who resolves names. The second is there where a local resolver stands before those that it
// asks itself.
var hostResolv = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// NodeResolv is what this node tells its pods of who resolves names, those with a network of their own or the others.
func NodeResolv(ownNetwork bool) string { return nodeResolv(hostResolv, ownNetwork) }

// nodeResolv is what a pod is told of who resolves names: what the host is told, but where the pod has a network of its own
// no resolver that listens on the host's loopback, where another file names the ones behind it.
func nodeResolv(files []string, ownNetwork bool) string {
	first := ""
	for i, path := range files {
		text, err := os.ReadFile(path)
		if err != nil || len(text) > maxResolv {
			continue
		}
		if i == 0 {
			first = string(text)
		}
		if !ownNetwork || reachable(text) {
			return string(text)
		}
	}
	return first
}

// reachable reports whether any name server is not on loopback.
func reachable(resolv []byte) bool {
	for lines := bufio.NewScanner(bytes.NewReader(resolv)); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if len(words) < 2 || words[0] != "nameserver" {
			continue
		}
		if addr, err := netip.ParseAddr(words[1]); err == nil && !addr.IsLoopback() {
			return true
		}
	}
	return false
}
