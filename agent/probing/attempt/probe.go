// Package attempt executes a single attempt of an exec, HTTP, TCP or gRPC probe, following section
// 3 of docs/reference/probes.md.
// agent/probing/prober schedules the attempts, and agent/probing/health applies the thresholds.
//
// [Attempter] performs the attempts. [Local] runs exec probes outside a container, for "muster
// probe run".
//
// TCP probes and plain HTTP probes of an IP address take a fast path that uses non-blocking sockets
// directly (fast.go). It gives the same results as the standard path (probe.go, http.go) with less
// CPU. gRPC and HTTPS probes use a minimal client for a single request (frames.go, https.go). They
// fall back to grpc-go or http.Transport if the request or response is unusual. close.go closes the
// connections of all probes.
//
// [Dialer] offers non-blocking sockets to checks, which monitor services that muster does not run
// (stream.go, waiter.go).
// [Records] makes TLS on such a socket cheaper.
package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxOutput limits the output of an attempt, in bytes (rules 3.2.3 and 3.3.9).
const MaxOutput = 10240

// UserAgent is sent by HTTP and gRPC probes. It is the kubelet's value, because applications filter
// on it.
const UserAgent = "kube-probe/1.37"

// HookUserAgent is sent by httpGet hooks. It is the kubelet's value.
const HookUserAgent = "kube-lifecycle/1.37"

// Request is a probe together with its target. It caches data between attempts, so it must not be
// modified after the first attempt or used concurrently.
type Request struct {
	Probe *spec.Probe
	// Address is the pod's IP address.
	Address string
	// Ports is used to look up the probe's port if it is given by name.
	Ports []spec.Port
	// Instance is the container instance to run commands in.
	Instance container.ContainerID
	// Dial is optional, and is used only if the probe sets the field "host". Dial then opens all
	// connections, including those for redirects.
	Dial DialFunc
	// PodPorts decides which responses give a Result.Answer. By default, none does.
	PodPorts PodPorts

	// raw caches the serialized HTTP request for the fast path. It is empty for a simple GET, which
	// is cheap to rebuild.
	raw  string
	path codePath
	// unusual is set once an attempt has failed with errUnusual. All later attempts then use
	// grpc-go or http.Transport.
	unusual bool
	// dialedOutside is set once Dial has connected to a server outside the pod. It is never reset,
	// because net/http may finish a dial after its attempt has ended.
	dialedOutside atomic.Bool
	// http is set only if the request uses Dial; see Attempter.httpFor.
	http *httpClient
}

// Clone returns the request without its cached data. It may be called while an attempt of q runs.
func (q *Request) Clone() *Request {
	return &Request{Probe: q.Probe, Address: q.Address, Ports: q.Ports, Instance: q.Instance, Dial: q.Dial, PodPorts: q.PodPorts}
}

// DialFunc connects to HOST:PORT. The connection must be a *net.TCPConn. inPod reports whether
// the server is in the pod's network namespace.
type DialFunc func(ctx context.Context, address string) (conn net.Conn, inPod bool, err error)

// dialKey is the context key of the *Request whose Dial replaces the default dialer.
type dialKey struct{}

// usesDial reports whether q.Dial must open the connections.
func (q *Request) usesDial() bool {
	p := q.Probe
	hasHTTPHost := p.HTTP != nil && p.HTTP.Host != ""
	hasTCPHost := p.TCP != nil && p.TCP.Host != ""
	namesHost := hasHTTPHost || hasTCPHost
	return q.Dial != nil && namesHost
}

// withDial returns the context for the connections of an attempt.
func (q *Request) withDial(ctx context.Context) context.Context {
	if q.usesDial() {
		return context.WithValue(ctx, dialKey{}, q)
	}
	return ctx
}

// dial connects with q.Dial, and records whether the connection has left the pod.
func (q *Request) dial(ctx context.Context, address string) (net.Conn, error) {
	conn, inPod, err := q.Dial(ctx, address)
	if err == nil && !inPod {
		q.dialedOutside.Store(true)
	}
	return conn, err
}

// Result is the result of one attempt.
type Result struct {
	// Outcome is never OutcomeInconclusive here. Package prober sets that value later, if the
	// attempt timed out while the agent was stalled.
	Outcome spec.Outcome
	// HTTPStatus is the response's status code if an httpGet attempt failed because of that code.
	// It is 0 for all other attempts.
	HTTPStatus int32
	// Output has up to MaxOutput bytes of output, or the error message.
	Output string
	// Answer is the start of a failing HTTP response's body; see spec.Attempt.Answer.
	Answer string
	// CPU is the CPU time of an exec probe, including child processes. It is negative if it was not
	// measured.
	CPU time.Duration
}

// Execer runs commands in containers. It is implemented by container.Runtime.
type Execer interface {
	Exec(ctx context.Context, id container.ContainerID, cmd container.ExecConfig) (container.ExecResult, error)
}

// Attempter executes probe attempts. It is safe for concurrent use.
type Attempter struct {
	exec    Execer
	http    *httpClient
	sockets *socketPool
	// noFastPath makes all attempts of TCP and plain HTTP probes use net and net/http. Tests set it
	// to compare both paths.
	noFastPath bool
	poller     poller
}

// New returns an Attempter that runs exec probes with e.
func New(e Execer) *Attempter {
	client := newHTTPClient(&socketPool{limit: maxLingering})
	return &Attempter{exec: e, http: client, sockets: client.sockets, poller: poller{client: client}}
}

func errored(err error) Result {
	return Result{Outcome: spec.OutcomeErrored, Output: err.Error(), CPU: -1}
}

func failed(output string) Result {
	return Result{Outcome: spec.OutcomeFailure, Output: clip(output), CPU: -1}
}

// failedWithStatus returns the result of an httpGet attempt that failed because of the response's
// status. The output is the kubelet's.
func failedWithStatus(code int) Result {
	output := "HTTP probe failed with statuscode: " + strconv.Itoa(code)
	return Result{Outcome: spec.OutcomeFailure, HTTPStatus: int32(code), Output: output, CPU: -1}
}

func clip(s string) string { return s[:min(len(s), MaxOutput)] }

// Attempt runs one attempt and blocks for at most the probe's timeout.
func (a *Attempter) Attempt(ctx context.Context, q *Request) Result {
	if result, ok := a.attemptFast(ctx, q); ok {
		return result
	}
	if q.Probe.Exec != nil {
		return a.execute(ctx, q)
	}
	host, port, err := q.endpoint()
	if err != nil {
		return errored(err)
	}
	ctx, cancel := context.WithTimeout(q.withDial(ctx), q.Probe.Timeout)
	defer cancel()
	switch {
	case q.Probe.HTTP != nil:
		return a.httpFor(q).get(ctx, q, host, port)
	case q.Probe.TCP != nil:
		return a.connect(ctx, net.JoinHostPort(host, strconv.Itoa(port)))
	}
	return a.health(ctx, q, net.JoinHostPort(host, strconv.Itoa(port)))
}

// endpoint returns the host and port of an HTTP, TCP or gRPC probe. The default host is the pod's
// address (rule 3.1.2).
func (q *Request) endpoint() (host string, port int, err error) {
	var ref spec.PortRef
	switch p := q.Probe; {
	case p.HTTP != nil:
		host, ref = p.HTTP.Host, p.HTTP.Port
	case p.TCP != nil:
		host, ref = p.TCP.Host, p.TCP.Port
	case p.GRPC != nil:
		ref.Number = p.GRPC.Port
	default:
		return "", 0, errors.New("missing probe handler")
	}
	host = cmp.Or(host, q.Address)
	// Refuse an empty host. Dialing it would connect to the node's own loopback address instead of
	// the pod.
	if host == "" {
		return "", 0, errors.New("the pod has no address")
	}
	port, err = ref.Resolve(q.Ports)
	return host, port, err
}

// execute runs an exec probe (rule 3.2 of docs/reference/probes.md).
func (a *Attempter) execute(ctx context.Context, q *Request) Result {
	command := q.Probe.Exec.Command
	res, err := a.exec.Exec(ctx, q.Instance, container.ExecConfig{Argv: command, Timeout: q.Probe.Timeout, OutputLimit: MaxOutput})
	switch {
	case errors.Is(err, container.ErrTimeout):
		words := strings.Join(command, " ")
		return failed(fmt.Sprintf("command timed out: %q timed out after %v", words, q.Probe.Timeout))
	case err != nil:
		return errored(err)
	}
	result := Result{Outcome: spec.OutcomeSuccess, Output: clip(string(res.Stdout) + string(res.Stderr)), CPU: res.CPU}
	if res.ExitCode != 0 {
		result.Outcome = spec.OutcomeFailure
	}
	return result
}

// connect runs a TCP probe by opening and closing a connection (rule 3.4 of
// docs/reference/probes.md).
func (a *Attempter) connect(ctx context.Context, address string) Result {
	conn, err := a.sockets.dial(ctx, "tcp", address)
	if err != nil {
		return failed(err.Error())
	}
	conn.Close()
	return Result{Outcome: spec.OutcomeSuccess, CPU: -1}
}
