// Package probelint implements the checks of "muster probe lint". It finds probe settings that are
// valid but likely to cause problems. The package does no I/O. Its rules are cautious: they avoid
// false alarms, even if they miss some problems as a result.
package probelint

import (
	"cmp"
	"fmt"
	"path"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Warning is one violation of a rule.
type Warning struct {
	// Rule is the name of the rule, such as "no-liveness".
	Rule string
	// Path is the Kubernetes path of the field.
	Path      string
	Container string
	// Message describes the problem.
	Message string
	// Fix describes how to solve the problem.
	Fix string
}

// String formats the warning as one line.
func (f Warning) String() string { return f.Path + ": " + f.Message + " (" + f.Rule + "): " + f.Fix }

// The thresholds at which a probe gets a warning.
const (
	// longDelay is the longest initial delay of a liveness probe that gets no warning. With a
	// longer delay, the container probably needs a startup probe.
	longDelay = 30 * time.Second
	// manyFailures is the lowest failure threshold of a liveness probe that gets a warning. With
	// such a threshold, the container probably needs a startup probe.
	manyFailures = 10
	// slowRestart is the longest acceptable time until a hung container is restarted.
	slowRestart = 10 * time.Minute
	// maxCPUShare is the fraction of a container's CPU limit that a probe may use.
	maxCPUShare = 0.1
)

// Measured contains observations of a probe in a running pod.
type Measured struct {
	// HTTPStatus is the HTTP status code with which the last probe attempt failed, or 0 if there is
	// no such code.
	HTTPStatus int32
	// LimitShare is the fraction of the container's CPU limit that the probe uses. It is negative
	// if unknown.
	LimitShare float64
}

// Pod checks all probes of s and returns the warnings. The first argument is the field path of s,
// such as "spec". The optional function measured returns the measurements of a probe in a running
// pod.
func Pod(at string, s *spec.PodSpec, measured func(container string, kind spec.ProbeKind) Measured) []Warning {
	l := &linter{measured: measured}
	for i := range s.InitContainers {
		if c := &s.InitContainers[i]; c.Sidecar() {
			l.container(fmt.Sprintf("%s.initContainers[%d]", at, i), c, true)
		}
	}
	for i := range s.Containers {
		c := &s.Containers[i]
		policy := cmp.Or(c.RestartPolicy, s.RestartPolicy)
		l.container(fmt.Sprintf("%s.containers[%d]", at, i), c, policy == spec.RestartAlways || policy == "")
	}
	return l.warnings
}

type linter struct {
	measured func(container string, kind spec.ProbeKind) Measured
	warnings []Warning
}

func (l *linter) add(c *spec.Container, at, rule, message, fix string) {
	l.warnings = append(l.warnings, Warning{Rule: rule, Path: at, Container: c.Name, Message: message, Fix: fix})
}

// container checks one container. longRunning is true if the container is not expected to exit.
func (l *linter) container(at string, c *spec.Container, longRunning bool) {
	if longRunning && c.Liveness == nil {
		l.add(c, at, "no-liveness", "a hang of this container is never detected",
			"add a livenessProbe that checks the process but not its dependencies")
	}
	if c.Liveness != nil && c.Readiness != nil && reflect.DeepEqual(c.Liveness.Handler, c.Readiness.Handler) &&
		timeToFail(c.Liveness) <= timeToFail(c.Readiness) {
		l.add(c, at+".livenessProbe", "liveness-equals-readiness",
			"liveness and readiness use the same check, and readiness does not fail first: an unready container is restarted",
			"use a simpler liveness check, or raise its failureThreshold")
	}
	for _, kind := range spec.ProbeKinds {
		p := c.Probe(kind)
		if p == nil {
			continue
		}
		field := at + "." + kind.String() + "Probe"
		// The timeout should be shorter than the period. Equal values get no warning if the period
		// is 1 s or less, because Kubernetes does not allow a timeout below 1 s.
		equalsLongPeriod := p.Timeout == p.Period && p.Period > time.Second
		if p.Timeout > p.Period || equalsLongPeriod {
			l.add(c, field+".timeoutSeconds", "timeout-not-below-period",
				fmt.Sprintf("an attempt may take %v, and the next is due after %v", p.Timeout, p.Period),
				"set the timeout well below the period")
		}
		if p.Exec != nil {
			l.exec(field+".exec.command", c, p.Exec.Command)
		}
		// Some servers block a client that connects again and again without logging in, as a TCP
		// probe does. Warn about such a probe. A startup probe gets no warning, because it ends
		// after its first successful connection.
		if p.TCP != nil && kind != spec.Startup {
			// An unknown port name gives the port 0, which causes no warning.
			port, _ := p.TCP.Port.Resolve(c.Ports)
			if harm, remedy := spec.Lockout(port, p.Period); harm != "" {
				l.add(c, field+".tcpSocket.port", "locks-out", harm, remedy)
			}
		}
		l.measurements(field, c, kind)
	}
	if c.Liveness != nil {
		l.liveness(at+".livenessProbe", c)
	}
}

// timeToFail returns the time that a failing probe needs to reach its failure threshold.
func timeToFail(p *spec.Probe) time.Duration {
	return time.Duration(max(p.FailureThreshold, 1)) * p.Period
}

// dependencies lists URL path segments. A probe whose path contains one of these segments probably
// checks other services.
var dependencies = []string{"ready", "readyz", "readiness", "db", "database", "deps", "dependencies", "backend", "upstream", "downstream",
	"redis", "postgres", "mysql", "mongo", "kafka", "deep", "full"}

func (l *linter) liveness(at string, c *spec.Container) {
	p := c.Liveness
	host, given := "", ""
	switch {
	case p.HTTP != nil:
		host = p.HTTP.Host
		given = at + ".httpGet"
	case p.TCP != nil:
		host = p.TCP.Host
		given = at + ".tcpSocket"
	}
	if host != "" && host != "localhost" && !strings.HasPrefix(host, "127.") && host != "::1" {
		l.add(c, given+".host", "liveness-elsewhere", "liveness checks "+host+": an outage of that host restarts this container",
			"omit host to check the pod's own address")
	}
	if p.HTTP != nil {
		where, _, _ := strings.Cut(p.HTTP.Path, "?")
		for part := range strings.SplitSeq(where, "/") {
			if slices.Contains(dependencies, strings.ToLower(part)) {
				l.add(c, at+".httpGet.path", "liveness-checks-dependencies",
					fmt.Sprintf("%q seems to check dependencies: if one of them is down, all replicas are restarted", p.HTTP.Path),
					"use a path that checks only the process; check dependencies in the readinessProbe")
				break
			}
		}
	}
	threshold := max(p.FailureThreshold, 1)
	switch {
	case timeToFail(p) > slowRestart:
		l.add(c, at+".failureThreshold", "slow-restart", fmt.Sprintf("a hung container is restarted only after %v", timeToFail(p)),
			"lower failureThreshold or periodSeconds")
	case threshold >= manyFailures && c.Startup == nil:
		l.add(c, at+".failureThreshold", "threshold-for-start",
			fmt.Sprintf("a hung container is restarted only after %d failures, even long after its start", threshold),
			"add a startupProbe and set failureThreshold to 3")
	}
	if p.InitialDelay > longDelay && c.Startup == nil {
		l.add(c, at+".initialDelaySeconds", "delay-for-start",
			fmt.Sprintf("liveness is not checked for %v after each start, even after a fast one", p.InitialDelay),
			"use a startupProbe instead, which ends as soon as the container has started")
	}
}

var (
	// clients maps network client programs to the built-in handler that can replace them.
	clients = map[string]string{"curl": "httpGet", "wget": "httpGet", "nc": "tcpSocket", "ncat": "tcpSocket", "netcat": "tcpSocket",
		"telnet":            "tcpSocket",
		"grpc_health_probe": "grpc", "grpc-health-probe": "grpc"}
	heavy = regexp.MustCompile(`^(java|jshell|jcmd|python[0-9.]*|node|nodejs|ruby|php[0-9.]*|dotnet|groovy|scala|kotlin)$`)
	loops = regexp.MustCompile(`\b(while|until|for)\b[\s\S]*\bdo\b[\s\S]*\bsleep\b|--retry[ =]`)
	shell = regexp.MustCompile(`^(sh|bash|ash|dash|zsh|busybox)$`)
)

// programs returns the names of the programs that a shell script runs. It is a heuristic, not a
// shell parser.
func programs(script string) (names []string) {
	for command := range strings.FieldsFuncSeq(script, func(r rune) bool { return strings.ContainsRune(";&|(){}\n`", r) }) {
		words := strings.Fields(command)
		for len(words) > 0 {
			switch w := words[0]; {
			case w == "timeout" && len(words) > 1:
				words = words[2:]
				continue
			case slices.Contains([]string{"if", "then", "else", "elif", "while", "until", "do", "!", "exec", "sudo", "env"}, w),
				strings.Contains(w, "="):
				words = words[1:]
				continue
			}
			names = append(names, path.Base(strings.TrimPrefix(words[0], "$")))
			break
		}
	}
	return names
}

// exec checks the command of an exec probe, including a script passed to "sh -c".
func (l *linter) exec(at string, c *spec.Container, command []string) {
	if len(command) == 0 {
		return
	}
	names := []string{path.Base(command[0])}
	text := strings.Join(command, " ")
	if shell.MatchString(names[0]) {
		if i := slices.IndexFunc(command, func(a string) bool {
			return strings.HasPrefix(a, "-") && strings.HasSuffix(a, "c")
		}); i >= 0 && i+1 < len(command) {
			text = command[i+1]
			names = append(names, programs(text)...)
		}
	}
	for _, name := range names {
		if handler := clients[name]; handler != "" {
			l.add(c, at, "exec-of-a-client", name+" must be installed in the container, and each attempt starts a new process", "use "+handler)
			break
		}
	}
	for _, name := range names {
		if heavy.MatchString(name) {
			l.add(c, at, "heavy-runtime", name+" starts a language runtime for each attempt, using the container's CPU and memory",
				"probe the running process with httpGet, tcpSocket or grpc")
			break
		}
	}
	if loops.MatchString(text) {
		l.add(c, at, "retry-loop", "the command retries, which hides failures", "check once, and use failureThreshold for retries")
	}
}

// measurements applies the rules that need observations from a running pod.
func (l *linter) measurements(at string, c *spec.Container, kind spec.ProbeKind) {
	if l.measured == nil {
		return
	}
	m := l.measured(c.Name, kind)
	isDenied := m.HTTPStatus == 401 || m.HTTPStatus == 403
	if kind == spec.Liveness && isDenied {
		l.add(c, at+".httpGet", "needs-credentials",
			fmt.Sprintf("the probe gets HTTP status %d, so the container restarts endlessly", m.HTTPStatus),
			"use a path that needs no credentials, or add an Authorization header to httpHeaders")
	}
	if m.LimitShare > maxCPUShare {
		l.add(c, at, "expensive-probe", fmt.Sprintf("the probe uses %.0f%% of the container's CPU limit", 100*m.LimitShare),
			"use a cheaper handler or a longer period")
	}
}
