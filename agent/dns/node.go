package dns

import (
	"net/netip"
	"os"
	"slices"
)

// hostResolv lists the host's resolver configuration files. On a host with systemd-resolved, the
// first file points to a local stub resolver, and the second file lists the upstream servers.
var hostResolv = []string{"/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"}

// NodeResolv returns the node's resolv.conf for use in a pod. ownNetwork is true if the pod has a
// network namespace.
func NodeResolv(ownNetwork bool) string { return nodeResolv(hostResolv, ownNetwork) }

// nodeResolv tries the given files in order, and returns the content of the first file that the pod
// can use. A pod with its own network namespace cannot use a file that lists only loopback
// resolvers. If no file is usable, nodeResolv returns the content of files[0].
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
		if !ownNetwork || reachable(string(text)) {
			return string(text)
		}
	}
	return first
}

// reachable reports whether a resolv.conf lists at least one name server with a non-loopback
// address.
func reachable(resolv string) bool {
	return slices.ContainsFunc(parseResolv(resolv).servers, func(server string) bool {
		addr, err := netip.ParseAddr(server)
		return err == nil && !addr.IsLoopback()
	})
}
