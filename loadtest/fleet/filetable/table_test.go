package filetable

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// open returns a Dialer with a new Table, and a listener that the Table has no copy of.
func open(t *testing.T) (Dialer, net.Listener) {
	t.Helper()
	table, err := Open()
	if errors.Is(err, unix.EPERM) {
		t.Skip("a seccomp filter forbids unshare")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(table.Close)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return Dialer{Table: table, From: netip.MustParseAddr("127.1.0.7")}, l
}

// connect returns both ends of a new connection.
func connect(t *testing.T, d Dialer, l net.Listener) (client, server net.Conn) {
	t.Helper()
	client, err := d.DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if server, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	return client, server
}

func TestMoreDataThanAllBuffersHoldArrivesUnchanged(t *testing.T) {
	d, l := open(t)
	client, server := connect(t, d, l)
	if from := server.RemoteAddr().(*net.TCPAddr).AddrPort().Addr().Unmap(); from != d.From {
		t.Errorf("the connection comes from %v, want %v", from, d.From)
	}
	sent := make([]byte, 32<<20)
	rand.Read(sent)
	go func() { _, _ = io.Copy(client, struct{ io.Reader }{bytes.NewReader(sent)}) }()
	go func() {
		defer server.Close()
		_, _ = io.CopyN(server, server, int64(len(sent)))
	}()
	if got, err := io.ReadAll(client); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("got %d bytes and %v, want the %d that were sent", len(got), err, len(sent))
	}
}

func TestCloseSendsTheLastWriteAndEndsBothSides(t *testing.T) {
	d, l := open(t)
	client, server := connect(t, d, l)
	_, _ = io.WriteString(client, "bye")
	client.Close()
	if got, err := io.ReadAll(server); err != nil || string(got) != "bye" {
		t.Errorf("the server got %q and %v", got, err)
	}
	if _, err := client.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a read after Close: %v", err)
	}
}

func TestDialFailsIfRefusedOrCanceled(t *testing.T) {
	d, l := open(t)
	l.Close()
	if _, err := d.DialContext(t.Context(), "tcp", l.Addr().String()); !errors.Is(err, unix.ECONNREFUSED) {
		t.Errorf("got %v, want a refusal", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := d.DialContext(ctx, "tcp", l.Addr().String()); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the context's error", err)
	}
}

// Linux compares RLIMIT_NOFILE with the number of a new descriptor, and not with a count for the
// process (getrlimit(2)).
func TestConnectionsDoNotCountTowardTheLimitOfOtherThreads(t *testing.T) {
	d, l := open(t)
	const limit, connections = 64, 40
	var was unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &was); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: limit, Max: was.Max}); err != nil {
		t.Fatal(os.NewSyscallError("setrlimit", err))
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &was)
	for range connections { // both ends together exceed the limit
		connect(t, d, l)
	}
}
