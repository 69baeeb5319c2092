package cluster

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// stall opens connections from another address. Each sends as many requests as the server takes,
// and reads no response.
func stall(t *testing.T, address, path string, secure *tls.Config) {
	t.Helper()
	const connections = 2000
	requests := []byte(strings.Repeat("GET "+path+" HTTP/1.1\r\nHost: muster\r\n\r\n", 20_000))
	stranger := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, Timeout: 10 * time.Second}
	var writers sync.WaitGroup
	t.Cleanup(writers.Wait)
	var dialers errgroup.Group
	dialers.SetLimit(32)
	for range connections {
		dialers.Go(func() error {
			socket, err := stranger.DialContext(t.Context(), "tcp", address)
			if err != nil {
				return err
			}
			t.Cleanup(func() { socket.Close() })
			// Small buffers keep the test's memory low.
			_ = socket.(*net.TCPConn).SetReadBuffer(4 << 10)
			_ = socket.(*net.TCPConn).SetWriteBuffer(16 << 10)
			conn := socket
			if secure != nil {
				handshake := tls.Client(socket, secure)
				_ = handshake.HandshakeContext(t.Context()) // the server may close the connection at any time
				conn = handshake
			}
			writers.Go(func() { _, _ = conn.Write(requests) })
			return nil
		})
	}
	if err := dialers.Wait(); err != nil {
		t.Fatal(err)
	}
}

func TestConnectionsThatReadNothingDelayNoHealthRequestOrPing(t *testing.T) {
	if os.Getenv("MUSTER_ROUNDS") == "" {
		t.Skip("measures times under load: set MUSTER_ROUNDS")
	}
	// With open metrics, a stranger reaches the largest responses.
	c := Start(t, 0, WithCoordinator("--metrics-auth=none", "--ping-listen", "127.0.0.1:0"))
	health, pings := c.Address("coordinator", "http"), c.Address("coordinator", "ping")
	var jobs []string
	for name := range strings.FieldsSeq("a b c d e f g h i j") { // one check takes only ten pings at once
		jobs = append(jobs, "http://"+pings+createPushCheck(c, name, "--period", "1h"))
	}
	secure := &tls.Config{InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519}} //nolint:gosec // on loopback
	stall(t, health, "/metrics/checks", secure)
	stall(t, pings, "/ping/unknown", nil)

	client := &http.Client{Timeout: time.Second, Transport: &http.Transport{TLSClientConfig: secure, DisableKeepAlives: true}}
	for name, urls := range map[string][]string{
		"/healthz": {"https://" + health + "/healthz"}, "/readyz": {"https://" + health + "/readyz"},
		"/metrics/checks": {"https://" + health + "/metrics/checks"}, "pings": jobs,
	} {
		var slowest time.Duration
		for i := range 100 {
			start := time.Now()
			response, err := client.Get(urls[i%len(urls)])
			if err != nil {
				t.Fatalf("%s, request %d: %v", name, i, err)
			}
			_, err = io.Copy(io.Discard, response.Body)
			response.Body.Close()
			if err != nil || response.StatusCode != http.StatusOK {
				t.Fatalf("%s, request %d: got %s, %v", name, i, response.Status, err)
			}
			slowest = max(slowest, time.Since(start))
		}
		t.Logf("%s: 100 of 100 answered, the slowest in %v", name, slowest)
	}
}
