package hostgw

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// socket is a minimal rtnetlink client for attaching pods quickly. Unlike netlink.Handle, it sends
// several requests in one system call and parses only their error codes.
type socket struct {
	fd  int
	seq uint32
}

// replyTimeoutSeconds limits the wait for a netlink reply. Normally the reply is ready as soon as
// the request has been sent.
const replyTimeoutSeconds = 10

// openSocket opens a socket in the network namespace of the calling thread.
func openSocket() (*socket, error) {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return nil, os.NewSyscallError("socket", err)
	}
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: replyTimeoutSeconds}); err != nil {
		_ = unix.Close(fd)
		return nil, os.NewSyscallError("setsockopt", err)
	}
	return &socket{fd: fd}, nil
}

func (s *socket) close() { _ = unix.Close(s.fd) }

// index returns a link's interface index. mtu returns a link's MTU. Both fail with ENODEV if the
// link does not exist.
func (s *socket) index(name string) (int32, error) { return s.ioctl(unix.SIOCGIFINDEX, name) }
func (s *socket) mtu(name string) (int32, error)   { return s.ioctl(unix.SIOCGIFMTU, name) }

func (s *socket) ioctl(what uint, name string) (int32, error) {
	r, err := unix.NewIfreq(name)
	if err == nil {
		err = unix.IoctlIfreq(s.fd, what, r)
	}
	if err != nil {
		return 0, fmt.Errorf("link %s: %w", name, err)
	}
	return int32(r.Uint32()), nil
}

// request is a netlink request. op describes it in error messages.
type request struct {
	*nl.NetlinkRequest
	op       string
	optional bool
}

// bestEffort marks the request so that socket.do ignores its failure.
func (r request) bestEffort() request {
	r.optional = true
	return r
}

func newRequest(what string, kind, flags int, data ...nl.NetlinkRequestData) request {
	r := request{NetlinkRequest: nl.NewNetlinkRequest(kind, flags), op: what}
	for _, d := range data {
		r.AddData(d)
	}
	return r
}

// do sends the requests as one batch and returns the first error. The kernel executes them in
// order, and continues after a failure.
func (s *socket) do(all ...request) error {
	var out []byte
	first := s.seq + 1
	for _, r := range all {
		s.seq++
		r.Seq = s.seq
		if int(s.seq-first) == len(all)-1 {
			r.Flags |= unix.NLM_F_ACK // only the last request needs an ack, since failures always get a reply
		}
		out = append(out, r.Serialize()...)
	}
	if err := unix.Sendto(s.fd, out, 0, &unix.SockaddrNetlink{Family: unix.AF_NETLINK}); err != nil {
		return os.NewSyscallError("sendto", err)
	}
	var failed error
	in := make([]byte, 4096)
	for {
		n, from, err := unix.Recvfrom(s.fd, in, 0)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return os.NewSyscallError("recvfrom", err)
		}
		if kernel, ok := from.(*unix.SockaddrNetlink); !ok || kernel.Pid != nl.PidKernel {
			continue
		}
		answers, err := syscall.ParseNetlinkMessage(in[:n])
		if err != nil {
			return fmt.Errorf("parse netlink reply: %w", err)
		}
		for _, a := range answers {
			at := int(int32(a.Header.Seq - first))
			if a.Header.Type != unix.NLMSG_ERROR || len(a.Data) < 4 || at < 0 || at >= len(all) {
				continue // skip unrelated messages, such as a late reply to an earlier batch
			}
			if errno := -int32(binary.NativeEndian.Uint32(a.Data)); errno != 0 && failed == nil && !all[at].optional {
				failed = fmt.Errorf("%s: %w", all[at].op, unix.Errno(errno))
			}
			if at == len(all)-1 {
				return failed
			}
		}
	}
}

// up returns a message that brings a link up. If index is 0, an IFLA_IFNAME attribute must select
// the link.
func up(index int32) *nl.IfInfomsg {
	m := nl.NewIfInfomsg(unix.AF_UNSPEC)
	m.Index = index
	m.Flags = unix.IFF_UP
	m.Change = unix.IFF_UP
	return m
}

func stringAttr(kind int, value string) *nl.RtAttr {
	return nl.NewRtAttr(kind, nl.ZeroTerminated(value))
}

func uint32Attr(kind int, value uint32) *nl.RtAttr { return nl.NewRtAttr(kind, nl.Uint32Attr(value)) }

// nested returns an attribute that contains other attributes.
func nested(kind int, parts ...nl.NetlinkRequestData) *nl.RtAttr {
	var data []byte
	for _, p := range parts {
		data = append(data, p.Serialize()...)
	}
	return nl.NewRtAttr(kind, data)
}

// address4 returns the payload of an RTM_NEWADDR request that adds p to the link with the given
// index.
func address4(index int32, p netip.Prefix) []nl.NetlinkRequestData {
	m := nl.NewIfAddrmsg(unix.AF_INET)
	m.Index = uint32(index)
	m.Prefixlen = uint8(p.Bits())
	ip, last := p.Addr().AsSlice(), p.Addr().As4()
	binary.BigEndian.PutUint32(last[:], binary.BigEndian.Uint32(last[:])|^uint32(0)>>p.Bits())
	return []nl.NetlinkRequestData{
		m, nl.NewRtAttr(unix.IFA_LOCAL, ip), nl.NewRtAttr(unix.IFA_ADDRESS, ip), nl.NewRtAttr(unix.IFA_BROADCAST, last[:]),
	}
}
