package objects

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// syncBuffer is a buffer that is safe for concurrent use.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (p *syncBuffer) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.b.Write(b)
}

func (p *syncBuffer) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.b.String()
}

// background starts a command in a goroutine. The returned function stops the command and returns
// its exit status.
func (s *shell) background(args ...string) (stdout, stderr *syncBuffer, stop func() int) {
	ctx, cancel := context.WithCancel(s.t.Context())
	stdout, stderr = &syncBuffer{}, &syncBuffer{}
	status := make(chan int, 1)
	go func() {
		status <- Main(ctx, args, cli.Env{
			Stdin: strings.NewReader(""), Stdout: stdout, Stderr: stderr, Getenv: func(k string) string { return s.env[k] }, Environ: s.environ,
		})
	}()
	return stdout, stderr, func() int {
		cancel()
		return <-status
	}
}

// eventually waits until the buffer matches pattern and returns the submatches.
func eventually(t *testing.T, p *syncBuffer, pattern string) []string {
	t.Helper()
	re := regexp.MustCompile(pattern)
	for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if m := re.FindStringSubmatch(p.String()); m != nil {
			return m
		}
	}
	t.Fatalf("no %s in %q", pattern, p.String())
	return nil
}

// roundTrip connects, sends text followed by EOF, and returns the response.
func roundTrip(address, text string) (string, error) {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, text); err != nil {
		return "", err
	}
	if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
		return "", err
	}
	answer, err := io.ReadAll(conn)
	return string(answer), err
}

func TestPortForwardSurvivesFailedConnection(t *testing.T) {
	f := aCluster(t)
	p := webPod("web", "n1", true)
	p.Spec.Containers[0].Ports = []*musterv1.ContainerPort{
		{Name: "http", Number: 80}, {Name: "dns", Number: 53, Protocol: musterv1.Protocol_PROTOCOL_UDP},
	}
	f.setPod(p)
	s := newShell(t, f)
	// The test has its own address, so that no other test takes the port when it is free again.
	stdout, stderr, stop := s.background("port-forward", "web", ":http", "0:81", "--address", "127.0.80.81")
	open := eventually(t, stdout, `Forwarding from (127.0.80.81:\d+) -> 80\n`)[1]
	refusing := eventually(t, stdout, `Forwarding from (127.0.80.81:\d+) -> 81\n`)[1]
	if answer, err := roundTrip(refusing, "x"); err == nil && answer != "" {
		t.Errorf("message for a closed port: %q", answer)
	}
	eventually(t, stderr, `(?m)^connection from 127.0.0.1:\d+ to port 81 of pod/web: nothing listens there: `)
	long := strings.Repeat("hello", 50_000)
	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() {
			if answer, err := roundTrip(open, long); err != nil || answer != long {
				t.Errorf("%d bytes came back, %v", len(answer), err)
			}
		})
	}
	wg.Wait()
	if code := stop(); code != 0 {
		t.Errorf("after Ctrl-C: exit %d, %s", code, stderr)
	}
	if strings.Count(stderr.String(), "\n") != 1 {
		t.Errorf("unexpected message %q", stderr)
	}
	// Another test may be starting a program. That process has a copy of the listener until its
	// exec.
	for stopped := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", open)
		if err != nil {
			return
		}
		conn.Close()
		if time.Since(stopped) > 10*time.Second {
			t.Fatal("the local port is still open")
		}
	}
}

func TestPortForwardLimitsConnections(t *testing.T) {
	testenv.Slow(t, "opens more than 100 connections")
	s := newShell(t, aCluster(t))
	stdout, stderr, stop := s.background("port-forward", "pod/web", ":80", "--address=127.0.0.1")
	defer stop()
	open := eventually(t, stdout, `Forwarding from (127.0.0.1:\d+) -> 80\n`)[1]
	var conns []net.Conn
	for range 101 {
		conn, err := net.Dial("tcp", open)
		if err != nil {
			t.Fatal(err)
		}
		conns = append(conns, conn)
	}
	eventually(t, stderr, `rejected: the limit of 100 connections`)
	for _, c := range conns {
		c.Close()
	}
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		if answer, err := roundTrip(open, "again"); err == nil && answer == "again" {
			return
		}
		if time.Now().After(end) {
			t.Fatal("port-forward accepts no more connections")
		}
	}
}

func TestPortForwardStopsWhenPodIsGone(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	stdout, stderr, stop := s.background("port-forward", "web", ":80", "--address=127.0.0.1")
	open := eventually(t, stdout, `Forwarding from (127.0.0.1:\d+) -> 80\n`)[1]
	f.removePod("web")
	if _, err := roundTrip(open, "x"); err == nil || errors.Is(err, context.Canceled) {
		t.Errorf("the port responds although the pod is gone: %v", err)
	}
	eventually(t, stderr, `^pod "web" not found in namespace "default"`)
	if code := stop(); code != 1 {
		t.Errorf("exit %d", code)
	}
}

func TestPortForwardToServicePicksReadyPod(t *testing.T) {
	f := aCluster(t)
	p := webPod("web", "n1", true)
	p.Spec.Containers[0].Ports = []*musterv1.ContainerPort{{Name: "http", Number: 80}}
	f.setPod(p)
	f.write(objectWrite(kind.Service, &musterv1.Service{
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "site"},
		Spec: &musterv1.ServiceSpec{Selector: map[string]string{"app": "web"}, Ports: []*musterv1.ServicePort{
			{Name: "web", Port: 8000, Protocol: musterv1.Protocol_PROTOCOL_TCP,
				TargetPort: &musterv1.PortReference{Port: &musterv1.PortReference_Name{Name: "http"}}},
			{Port: 53, Protocol: musterv1.Protocol_PROTOCOL_UDP},
		}},
	}))
	s := newShell(t, f)
	for _, port := range []string{":8000", ":web"} {
		stdout, _, stop := s.background("port-forward", "svc/site", port, "--address=127.0.0.1")
		open := eventually(t, stdout, `Forwarding from (127.0.0.1:\d+) -> 80\n`)[1]
		if answer, err := roundTrip(open, "hello"); err != nil || answer != "hello" {
			t.Errorf("%s: %q, %v", port, answer, err)
		}
		stop()
	}
	for port, want := range map[string]string{"80": "service/site has no port 80: it has 8000, 53", "53": "port 53 of service/site is UDP"} {
		if a := s.run("port-forward", "service/site", port); a.status != 1 || !strings.Contains(a.stderr, want) {
			t.Errorf("%s: %+v", port, a)
		}
	}
}

func TestPortForwardPicksTheTCPPortOfAService(t *testing.T) {
	f := aCluster(t)
	target := &musterv1.PortReference{Port: &musterv1.PortReference_Number{Number: 5353}}
	f.write(objectWrite(kind.Service, &musterv1.Service{
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "dns"},
		Spec: &musterv1.ServiceSpec{Selector: map[string]string{"app": "web"}, Ports: []*musterv1.ServicePort{
			{Port: 53, Protocol: musterv1.Protocol_PROTOCOL_UDP}, {Port: 53, Protocol: musterv1.Protocol_PROTOCOL_TCP, TargetPort: target},
		}},
	}))
	stdout, _, stop := newShell(t, f).background("port-forward", "svc/dns", ":53", "--address=127.0.0.1")
	defer stop()
	if got := eventually(t, stdout, `Forwarding from \S+ -> (\d+)\n`)[1]; got != "5353" {
		t.Errorf("got the port %s, want the target port 5353", got)
	}
}

func TestPortForwardValidatesBeforeListening(t *testing.T) {
	f := aCluster(t)
	pending := webPod("late", "", false)
	pending.Status.Phase = musterv1.PodPhase_POD_PHASE_PENDING
	f.setPod(pending)
	udp := webPod("dns", "n1", true)
	udp.Spec.Containers[0].Ports = []*musterv1.ContainerPort{{Name: "dns", Number: 53, Protocol: musterv1.Protocol_PROTOCOL_UDP}}
	f.setPod(udp)
	s := newShell(t, f)
	for line, want := range map[string]struct {
		status int
		text   string
	}{
		"port-forward web":                      {2, "requires at least 2 arg(s)"},
		"port-forward web 80:x:y":               {2, `port "80:x:y": want [LOCAL:]REMOTE`},
		"port-forward web 70000":                {2, `port "70000": want [LOCAL:]REMOTE`},
		"port-forward web 1:":                   {2, `port "1:": want [LOCAL:]REMOTE`},
		"port-forward web 80 --address nowhere": {2, `--address "nowhere": want localhost or an IP address`},
		"port-forward node/n1 80":               {2, "want a pod, a workload or a service"},
		"port-forward nope 80":                  {1, `pod "nope" not found`},
		"port-forward late 80":                  {1, `pod/late is Pending, not Running: "muster describe pod late" shows why`},
		"port-forward dns :dns":                 {1, `port "dns" of pod/dns is UDP: only TCP is forwarded`},
		"port-forward dns :http":                {1, `pod/dns has no port named "http": it has dns; you can also use a number`},
		"port-forward deployment/site 80":       {1, "deployment/site has no running pod"},
	} {
		a := s.run(strings.Fields(line)...)
		if a.status != want.status || !strings.Contains(a.stderr, want.text) || a.stdout != "" {
			t.Errorf("%s: exit %d, %q, %q, want %d and %q", line, a.status, a.stdout, a.stderr, want.status, want.text)
		}
	}
}
