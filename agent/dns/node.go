package dns

import (
	"bufio"
	"bytes"
	"net/netip"
	"os"
	"strings"
)

// hostResolv lists the host's resolver configurations. With systemd-resolved, the first names a local stub and the second names
// the upstream servers.
var hostResolv = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// NodeResolv returns the node's resolv.conf for use in a pod. ownNetwork is true if the pod has a network namespace.
func NodeResolv(ownNetwork bool) string { return nodeResolv(hostResolv, ownNetwork) }

// nodeResolv returns the first of files that the pod can use. A pod with a network namespace cannot reach resolvers on the host's
// loopback. If no file is usable, it returns the first.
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
