package attempt

import (
	"bytes"
	"compress/gzip"
	"io"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file builds the answer of a failed HTTP probe (rule 3.3.12 of docs/reference/probes.md). It
// uses only bytes that the attempt has read for its result, so it never waits for the server.

// PodPorts says which ports of a pod's address belong to the pod. A probe keeps an answer only from
// these ports, because the agent can reach servers that the pod's author must not read.
type PodPorts uint8

const (
	// NoPorts is for a pod that shares the node's network. Any program of the node may respond.
	NoPorts PodPorts = iota
	// DeclaredPorts trusts the manifest: the probe's port and Request.Ports belong to the pod. It
	// is for a user who probes their own machine.
	DeclaredPorts
	// AllPorts is for a pod with its own network namespace.
	AllPorts
)

// answer returns Result.Answer for a failing response that came from the given port. The body may
// be incomplete.
func (q *Request) answer(port int, body []byte) string {
	if !q.reachesPod(port) {
		return ""
	}
	body = decompress(body)
	text := excerpt.OneLine(string(body[:min(len(body), spec.MaxAnswer)]))
	text = strings.Join(strings.Fields(text), " ")
	if len(body) > spec.MaxAnswer {
		text += "…"
	}
	return excerpt.Truncate(text, spec.MaxAnswer)
}

// reachesPod reports whether a port of the probe's host belongs to the pod. A redirect can change
// the port, but never the host; see checkRedirect.
func (q *Request) reachesPod(port int) bool {
	host, probePort, err := q.endpoint()
	if err != nil {
		return false
	}
	switch q.PodPorts {
	case AllPorts:
		dialedInPod := q.usesDial() && !q.dialedOutside.Load()
		return host == q.Address || dialedInPod
	case DeclaredPorts:
		isDeclared := port == probePort || slices.ContainsFunc(q.Ports, func(p spec.Port) bool { return int(p.Number) == port })
		return host == q.Address && isDeclared
	}
	return false
}

// portOf returns the port to which net/http has connected for a URL.
func portOf(u *url.URL) int {
	if port, err := strconv.Atoi(u.Port()); err == nil {
		return port
	}
	if u.Scheme == "https" {
		return 443
	}
	return 80
}

// decompress returns the start of the content if body is in the gzip format, and otherwise body.
// Some servers compress although the probe does not request it.
func decompress(body []byte) []byte {
	r, err := gzip.NewReader(bytes.NewReader(body))
	if err != nil {
		return body
	}
	start, _ := io.ReadAll(io.LimitReader(r, spec.MaxAnswer+1)) // an incomplete body still has a start
	return start
}

// LogFilter is an output for Go's standard logger that keeps answers out of the log. If a server
// responds before it has the request, net/http logs the whole response, and has no setting for
// that.
type LogFilter struct{ Out io.Writer }

// Write passes one log entry to Out, without the response that it quotes.
func (f LogFilter) Write(entry []byte) (int, error) {
	const message = "Unsolicited response received on idle HTTP channel"
	prefix, _, found := bytes.Cut(entry, []byte(message))
	if !found {
		return f.Out.Write(entry)
	}
	_, err := io.WriteString(f.Out, string(prefix)+message+"\n")
	return len(entry), err
}
