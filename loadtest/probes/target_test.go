package probes

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestTargetRespondsOnEveryLoopbackAddress(t *testing.T) {
	for _, kind := range []string{KindHTTP, KindFailing, KindSlow} {
		target, err := Target{Kind: kind, Delay: 20 * time.Millisecond, Body: 2048}.listen()
		if err != nil {
			t.Fatalf("%s: %v", kind, err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- target.run(ctx) }()
		for _, host := range []string{"127.0.0.1", "127.200.3.4", "127.255.255.254"} {
			begun := time.Now()
			conn, err := net.Dial("tcp", net.JoinHostPort(host, strconv.Itoa(target.Port)))
			if err != nil {
				t.Fatalf("%s: %v", kind, err)
			}
			for _, part := range []string{"GET / HTTP/1.1\r\nHo", "st: x\r\n\r\n"} { // split the request across two writes
				if _, err := io.WriteString(conn, part); err != nil {
					t.Fatal(err)
				}
			}
			answer, err := io.ReadAll(conn)
			conn.Close()
			if status := map[string]string{KindFailing: "500"}[kind]; err != nil || !strings.HasPrefix(string(answer),
				"HTTP/1.1 "+cmp.Or(status, "200")) || !strings.HasSuffix(string(answer), "\r\n\r\n"+strings.Repeat("ok\n", 683)[:2048]) {
				t.Errorf("%s at %s answers %q, %v", kind, host, answer, err)
			}
			if took := time.Since(begun); kind == KindSlow && took < 20*time.Millisecond {
				t.Errorf("slow after %v", took)
			}
		}
		cancel()
		if err := <-done; err != nil {
			t.Errorf("%s: %v", kind, err)
		}
	}
}

func TestListenRejectsUnknownKindAndUsedPort(t *testing.T) {
	if _, err := (Target{Kind: "udp"}).listen(); err == nil {
		t.Error("an unknown kind was accepted")
	}
	taken, err := net.Listen("tcp4", "0.0.0.0:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	for _, kind := range []string{KindHTTP, KindHTTPS} {
		if _, err := (Target{Kind: kind, Port: taken.Addr().(*net.TCPAddr).Port}).listen(); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("%s at a port that is taken: %v", kind, err)
		}
	}
}
