package peers

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/loadtest/harness"
)

const nameServer = "127.0.0.1"

// hostName returns the name that runNameServer resolves to an IPv4 address.
func hostName(address netip.Addr) string {
	return strings.ReplaceAll(address.String(), ".", "-") + ".bench.test"
}

// withPrivateResolver calls run on a thread with its own network and its own resolv.conf, which is
// stored in dir. The processes that run starts inherit both. It needs root.
func withPrivateResolver(dir string, run func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread ends with the goroutine
		if err := isolateThread(filepath.Join(dir, "resolv.conf")); err != nil {
			done <- fmt.Errorf("create the namespaces for a private name server: %w", err)
			return
		}
		done <- run()
	}()
	return <-done
}

func isolateThread(resolvConf string) error {
	if err := os.WriteFile(resolvConf, []byte("nameserver "+nameServer+"\n"), 0o600); err != nil {
		return err
	}
	if err := unix.Unshare(unix.CLONE_NEWNET | unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil { // or else the next mount could reach the machine
		return err
	}
	if err := unix.Mount(resolvConf, "/etc/resolv.conf", "", unix.MS_BIND, ""); err != nil {
		return err
	}
	return exec.Command("ip", "link", "set", "lo", "up").Run()
}

// runNameServer implements a child process that resolves the results of hostName. Its job is the
// address to listen on. It responds to each line of input with the number of queries.
func runNameServer(ctx context.Context, in io.Reader, out io.Writer) error {
	var address string
	ctx, cancel, lines, err := harness.ReadJob(ctx, in, &address)
	if err != nil {
		return err
	}
	defer cancel()
	conn, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	var queries atomic.Int64
	respond := func(w dns.ResponseWriter, query *dns.Msg) {
		queries.Add(1)
		reply := new(dns.Msg).SetReply(query)
		reply.RecursionAvailable = true
		if question := query.Question[0]; question.Qtype == dns.TypeA {
			label, _, _ := strings.Cut(question.Name, ".")
			header := dns.RR_Header{Name: question.Name, Rrtype: dns.TypeA, Class: dns.ClassINET}
			reply.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(strings.ReplaceAll(label, "-", "."))}}
		}
		_ = w.WriteMsg(reply) // the prober reports a missing reply
	}
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(respond)) //nolint:errcheck // ends with conn
	return answer(ctx, lines, out, func() map[string]int64 { return map[string]int64{"queries": queries.Load()} })
}
