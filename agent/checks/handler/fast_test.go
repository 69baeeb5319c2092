package handler

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/net/http2"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// generalNode returns a node that uses only the sockets of package net.
func generalNode() *Handlers {
	node := newNode(Config{})
	node.dialer = nil
	return node
}

// These are the ways in which a scripted server ends a response.
const (
	endsWithFIN = iota
	endsWithReset
	endsWithStall
	endings
)

// script is a server that reads an HTTP request, and sends a response in pieces.
type script struct {
	response      []byte
	piece, ending int

	mu       sync.Mutex
	requests []string
}

func (s *script) serve(c net.Conn) {
	request, err := http.ReadRequest(bufio.NewReader(c))
	if err != nil {
		return
	}
	text, _ := httputil.DumpRequest(request, true)
	s.mu.Lock()
	s.requests = append(s.requests, string(text))
	s.mu.Unlock()
	for piece := range slices.Chunk(s.response, max(s.piece, 1+len(s.response)/8)) {
		c.Write(piece)
		time.Sleep(50 * time.Microsecond) // lets the client read this piece alone
	}
	switch s.ending {
	case endsWithReset:
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	case endsWithStall:
		drain(c)
	}
}

// observe makes an attempt, and describes its result and its requests. Of the phases, it keeps only
// which ones took time.
func (s *script) observe(c testCheck) string {
	r := c.run()
	r.Time, r.Duration = time.Time{}, 0
	for _, phase := range []*time.Duration{&r.Phases.Resolve, &r.Phases.Connect, &r.Phases.Processing, &r.Phases.Transfer} {
		*phase = min(*phase, 1)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() { s.requests = nil }()
	return fmt.Sprintf("%+v after %q", *r, s.requests)
}

func FuzzBothPathsGiveTheSameResult(f *testing.F) {
	checks := []testCheck{
		{target: "http://127.0.0.1"},
		withHTTP("http://site.test", check.HTTP{FailIfBodyNotMatchesRegexp: []string{`"up"`}}),
		withHTTP("http://localhost", check.HTTP{Method: "POST", Body: "ping", JSON: []check.JSONAssertion{{Path: ".a", Equals: new("up")}}}),
		withHTTP("http://127.0.0.1", check.HTTP{Method: "HEAD", FailIfHeaderNotMatches: []check.HeaderMatch{{Header: "A", Regexp: "b"}}}),
		withDialogue("tcp://127.0.0.1", step{Send: "GET / HTTP/1.0\n"}, step{Expect: "up"}),
		{target: "tcp://site.test"},
	}
	for i, response := range []string{
		okHeader + "Content-Length: 10\r\n\r\n" + `{"a":"up"}`,
		okHeader + "Transfer-Encoding: chunked\r\n\r\n4\r\n\"up\"\r\n0\r\n\r\n",
		okHeader + "Content-Length: 99\r\nA: b\r\n\r\nshort",
		"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.0 503 Busy\r\n\r\nlater",
		"HTTP/1.1 307 Moved\r\nLocation: /next\r\n\r\n",
		okHeader + "\r\n" + strings.Repeat("up ", 3000),
		"",
	} {
		for ending := range endings {
			f.Add([]byte(response), uint8(40*ending), uint8(ending), uint8(i+ending))
		}
	}
	// A redirect may name any address.
	fastNode, general := newNode(Config{Allow: []string{"127.0.0.1"}, Deny: []string{"0.0.0.0/0", "::/0"}}), generalNode()
	general.access = fastNode.access
	f.Fuzz(func(t *testing.T, response []byte, piece, ending, kind uint8) {
		s := &script{response: response[:min(len(response), 16<<10)], piece: int(piece), ending: int(ending % endings)}
		c := checks[int(kind)%len(checks)]
		c.target = named(c.target, serve(t, s.serve))
		var got, want string
		// On a busy machine, a short timeout may pass in an earlier phase.
		for _, c.Timeout = range []time.Duration{20 * time.Millisecond, 100 * time.Millisecond, 500 * time.Millisecond, 3 * time.Second} {
			got, want = s.observe(c.from(fastNode)), s.observe(c.from(general))
			if got == want {
				return
			}
		}
		t.Errorf("\n   fast: %s\ngeneral: %s", got, want)
	})
}

// A UDP socket keeps its source address when it is connected again (Linux 7.3,
// ip6_datagram_dst_update in net/ipv6/datagram.c).
func TestEachIPv6AddressGetsItsOwnSource(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	must(0, netlink.AddrAdd(must(netlink.LinkByName("lo")), &netlink.Addr{
		IPNet: netlink.NewIPNet(net.ParseIP("fd12::1")), Flags: syscall.IFA_F_NODAD,
	}))
	node := newNode(Config{})
	for _, text := range []string{"::1", "fd12::1", "2001:db8::1", "::1"} {
		ip := netip.MustParseAddr(text)
		if got, want := node.ipv6Source(ip), generalNode().ipv6Source(ip); got != want {
			t.Errorf("%s: got the source %s, want %s", ip, got, want)
		}
	}
}

func TestRequestLargerThanTheSocketsBufferArrivesOnce(t *testing.T) {
	testenv.Slow(t, "moves many megabytes")
	t.Parallel()
	const size = 8 << 20
	target := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(20 * time.Millisecond) // lets the buffer fill
		n, _ := io.Copy(io.Discard, r.Body)
		fmt.Fprint(w, n)
	})
	withHTTP(target, check.HTTP{Method: "PUT", Body: strings.Repeat("x", size), FailIfBodyNotMatchesRegexp: []string{fmt.Sprint(size)}}).
		want(t, "ok: status 200")
}

func TestSilentPortTimesOutInConnectOnBothPaths(t *testing.T) {
	t.Parallel()
	l := listen(t, "127.0.0.1")
	must(l.(*net.TCPListener).SyscallConn()).Control(func(fd uintptr) { must(0, syscall.Listen(int(fd), 0)) })
	defer must(net.Dial("tcp", l.Addr().String())).Close() // fills the queue, so Linux drops further SYNs
	for _, node := range []*Handlers{generalNode(), newNode(Config{})} {
		testCheck{target: "http://" + l.Addr().String()}.from(node).wantAtTimeout(t, "Timeout: connect: timed out after …")
	}
}

func TestEmptyPacketOfNameServerIsTheSameFaultOnBothPaths(t *testing.T) {
	t.Parallel()
	c := testCheck{target: "tcp://site.test:1"}
	c.Nameservers = []string{serveUDP(t, "127.0.0.1", func([]byte) [][]byte { return [][]byte{{}} })}
	c.want(t, summary(c.from(generalNode()).run()))
}

// The HTTP/2 client reports the code of a GOAWAY frame only if the next read returns io.EOF or a
// *net.OpError (Go 1.26, isEOFOrNetReadError in net/http).
func TestResetAfterGOAWAYKeepsItsCodeOnBothPaths(t *testing.T) {
	t.Parallel()
	cfg := siteCert.config()
	cfg.NextProtos = []string{"h2"}
	address := serve(t, func(c net.Conn) {
		secured := tls.Server(c, cfg)
		io.CopyN(io.Discard, secured, int64(len(http2.ClientPreface)))
		frames := http2.NewFramer(secured, secured)
		frames.WriteSettings()
		// The client must have nothing left to write, because a write could take the error of the
		// reset.
		for hasRequest, hasACK := false, false; !hasRequest || !hasACK; {
			frame, err := frames.ReadFrame()
			if err != nil {
				return
			}
			header := frame.Header()
			hasRequest = hasRequest || header.Type == http2.FrameHeaders
			hasACK = hasACK || header.Type == http2.FrameSettings && header.Flags.Has(http2.FlagSettingsAck)
		}
		frames.WriteGoAway(1, http2.ErrCodeEnhanceYourCalm, nil)
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	})
	for _, node := range []*Handlers{generalNode(), newNode(Config{})} {
		withHTTP("https://"+address, check.HTTP{Version: "2"}).from(node).want(t, "Content: response: …ENHANCE_YOUR_CALM…")
	}
}
