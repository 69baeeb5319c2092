package localaddr

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"

	"github.com/musterhq/muster/internal/model/spec"
)

// announcement is a name prefix for abstract Unix sockets. A muster server opens one such socket
// for each port that it uses, so that other processes can see which ports belong to muster. An
// abstract socket suits this purpose because it behaves like a port: it belongs to a network
// namespace, and disappears when its process exits.
const announcement = "@muster-port/"

// Ports takes addresses of the form HOST:PORT. It returns the port of each address whose host is
// this machine. It skips port 0 and addresses that don't resolve.
func Ports(addresses ...string) (ports []int32) {
	for _, address := range addresses {
		at, err := net.ResolveTCPAddr("tcp", address)
		if err != nil || at.Port == 0 {
			continue
		}
		local := at.IP == nil || at.IP.IsUnspecified() || at.IP.IsLoopback()
		if !local {
			local, _ = State(at.AddrPort().Addr().Unmap())
		}
		if local {
			ports = append(ports, int32(at.Port))
		}
	}
	return ports
}

// Announce marks the ports as muster's, so that Listening reports them in any process on this
// machine. For each port, it calls onExit with a function that removes the mark.
func Announce(ports []int32, onExit func(func())) error {
	for _, port := range ports {
		conn, err := net.ListenPacket("unixgram", fmt.Sprintf("%s%d/%d", announcement, port, os.Getpid()))
		if err == nil {
			onExit(func() { conn.Close() })
		} else if !errors.Is(err, syscall.EADDRINUSE) { // EADDRINUSE means that this process has already announced the port
			return fmt.Errorf("announce port %d: %w", port, err)
		}
	}
	return nil
}

// Listening returns the ports that are in use on this machine. These are the ports that muster's
// servers have passed to Announce, and the ports on which any program listens. It skips sockets on
// loopback addresses. The lists are not sorted and may have duplicates.
func Listening() (ports spec.ReservedPorts, err error) {
	udp := func(fields []string) {
		// The kernel shows an unconnected UDP socket with the state TCP_CLOSE, which has the
		// number 7.
		const unconnected = "07"
		var ip []byte
		var port int32
		_, err := fmt.Sscanf(fields[1], "%X:%X", &ip, &port)
		for word := range slices.Chunk(ip, 4) {
			// The kernel prints the address as 32-bit words in the machine's byte order. amd64 and
			// arm64 are little-endian.
			slices.Reverse(word)
		}
		if err == nil && fields[3] == unconnected && !net.IP(ip).IsLoopback() {
			ports.UDP = append(ports.UDP, port)
		}
	}
	announced := func(fields []string) {
		var port uint16
		if _, err := fmt.Sscanf(fields[len(fields)-1], announcement+"%d/", &port); err == nil {
			ports.Muster = append(ports.Muster, int32(port))
		}
	}
	ports.TCP, err = tcpListeners()
	err = errors.Join(err, readRows("udp", udp), readRows("udp6", udp), readRows("unix", announced))
	return ports, err
}

// tcpListeners returns the TCP ports that listen on addresses other than loopback. It uses
// sock_diag(7), because reading /proc/net/tcp walks the table of all connections, which takes
// milliseconds.
func tcpListeners() (ports []int32, err error) {
	for family, size := range map[byte]int{syscall.AF_INET: net.IPv4len, syscall.AF_INET6: net.IPv6len} {
		req := nl.NewNetlinkRequest(nl.SOCK_DIAG_BY_FAMILY, syscall.NLM_F_DUMP)
		query := binary.NativeEndian.AppendUint32([]byte{family, syscall.IPPROTO_TCP, 0, 0}, 1<<netlink.TCP_LISTEN)
		req.AddRawData(append(query, make([]byte, 48)...)) // inet_diag_req_v2, with an empty socket ID
		sockets, err := req.Execute(syscall.NETLINK_INET_DIAG, nl.SOCK_DIAG_BY_FAMILY)
		if err != nil {
			return nil, fmt.Errorf("list TCP sockets: %w", err)
		}
		for _, s := range sockets { // an inet_diag_msg has the local port at offset 4, and the local address at 8
			if !net.IP(s[8 : 8+size]).IsLoopback() {
				ports = append(ports, int32(binary.BigEndian.Uint16(s[4:])))
			}
		}
	}
	return ports, nil
}

// readRows passes the fields of each row of a socket table to f. See proc_net(5).
func readRows(table string, f func(fields []string)) error {
	// Read the table of the current thread, not /proc/net. /proc/net shows the network namespace of
	// the main thread, and that thread may be inside a pod's namespace.
	text, err := os.ReadFile("/proc/thread-self/net/" + table)
	if errors.Is(err, fs.ErrNotExist) && table == "udp6" {
		return nil // the kernel has no IPv6
	}
	for row := range strings.Lines(string(text)) {
		if fields := strings.Fields(row); len(fields) > 3 {
			f(fields)
		}
	}
	return err
}
