// Package proberun implements "muster probe run". It runs probes on this machine with the code of
// the agent, so it needs Linux.
package proberun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/cmd/muster/checks"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

type probeRunFlags struct {
	files                    []string
	address, container, kind string
	ignoreUnsupported        bool
}

// Command returns "muster probe run".
func Command(o *command.Options) *cobra.Command {
	var r probeRunFlags
	cmd := &cobra.Command{
		Use: "run -f FILE|DIR|-", Args: cobra.NoArgs, Short: "Run the probes or checks of a manifest once",
		Long: `Run each probe of the pods and workloads in the manifests once, from this machine. httpGet, tcpSocket and grpc probes
connect to --address, unless they specify a host. exec probes run directly on this machine, and only if --address is
a loopback address. These probes need no cluster.

The nodes of the cluster try each check once, without storing it. The Secrets that it uses must exist.
The exit status is 1 if a probe or a check fails.`,
		Example: "  muster probe run -f web.yaml\n  muster probe run -f web.yaml --address 10.0.0.7 --kind readiness",
		RunE:    func(cmd *cobra.Command, _ []string) error { return runProbes(cmd.Context(), o, r) },
	}
	f := cmd.Flags()
	command.FilenameFlag(cmd, &r.files)
	f.StringVar(&r.address, "address", "127.0.0.1", "host name or IP address to probe")
	command.ProbeFilterFlags(cmd, &r.container, &r.kind)
	command.IgnoreUnsupportedFlag(cmd, &r.ignoreUnsupported)
	o.OutputFlag(cmd, "table", "json")
	o.ConfigFlags(cmd)
	o.NamespaceFlag(cmd)
	return cmd
}

// parseProbeHost parses the value of --address. The second result is true for "localhost" and for
// loopback addresses.
func parseProbeHost(address string) (host string, loopback bool, err error) {
	host = address
	if bare, ok := strings.CutPrefix(address, "["); ok {
		host, ok = strings.CutSuffix(bare, "]")
		if !ok {
			host = ""
		}
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return host, ip.IsLoopback(), nil
	}
	if host != address || validation.CheckNodeName(strings.ToLower(host)) != "" {
		return "", false, cli.Usagef("--address %q: want a host name or an IP address, without a port", address)
	}
	return host, strings.EqualFold(host, "localhost"), nil
}

// trial is one probe that "probe run" executes.
type trial struct {
	object    string
	pod       *spec.Pod
	container *spec.Container
	kind      spec.ProbeKind
	probe     *spec.Probe
}

func runProbes(ctx context.Context, o *command.Options, r probeRunFlags) error {
	if len(r.files) == 0 {
		return cli.Usagef("-f is required: a file, a directory, or - for stdin")
	}
	host, loopback, err := parseProbeHost(r.address)
	if err != nil {
		return err
	}
	if _, err := command.ParseProbeKind(r.kind); err != nil {
		return err
	}
	objects, bad, err := o.ReadManifests(ctx, r.files, manifest.Options{IgnoreUnsupported: r.ignoreUnsupported, KeepServerFields: true})
	if err != nil {
		return err
	}
	var trials []trial
	hasChecks := false
	for _, x := range objects {
		if x.Kind == kind.Check {
			hasChecks = true
			bad = !tryCheck(ctx, o, x) || bad
			continue
		}
		pod, err := x.PodWithDefaults()
		if err != nil {
			bad = true
			o.Report(x, err)
			continue
		}
		for _, c := range pod.Spec.AllContainers() {
			for _, probeKind := range spec.ProbeKinds {
				p := podconfig.ExpandProbe(c, probeKind)
				matchesContainer := r.container == "" || r.container == c.Name
				matchesKind := r.kind == "" || strings.EqualFold(r.kind, probeKind.String())
				if p != nil && matchesContainer && matchesKind {
					trials = append(trials, trial{x.Ref(), pod, c, probeKind, p})
				}
			}
		}
	}
	tried, failed, err := runTrials(ctx, o, trials, host, loopback)
	switch {
	case err != nil:
		return err
	case failed > 0:
		return fmt.Errorf("%d of %d probes failed", failed, tried)
	case bad:
		return cli.ErrReported
	case tried == 0 && !hasChecks:
		return errors.New("no probes to run")
	}
	return nil
}

// tryCheck lets the cluster try a check, prints its warnings and the result, and reports whether
// the check has passed.
func tryCheck(ctx context.Context, o *command.Options, x object.Manifest) bool {
	err := o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		x.Value.GetMeta().Namespace = cmp.Or(x.Namespace, o.Namespace)
		value, err := x.Kind.FromProto(x.Value)
		if err != nil {
			return err
		}
		// The coordinator reports the errors.
		warnings, _ := validation.SplitWarnings(x.Kind.Admit(value, manifest.AnyHost))
		for _, warning := range warnings {
			fmt.Fprintf(o.Env.Stderr, "%s: %s: warning: %s\n", x.Source, x.Ref(), excerpt.OneLine(warning))
		}
		return checks.Try(ctx, o, c, &musterv1.RunCheckRequest{Check: x.Value.(*musterv1.Check)})
	})
	if err != nil && !errors.Is(err, cli.ErrReported) {
		o.Report(x, err)
	}
	return err == nil
}

// runTrials runs each probe once, in sequence, and prints the results.
func runTrials(ctx context.Context, o *command.Options, trials []trial, host string, loopback bool) (tried, failed int, err error) {
	show := trialLines(o, trials)
	warned := false
	for _, t := range trials {
		if t.probe.Exec != nil && !loopback {
			fmt.Fprintf(o.Env.Stderr, "%s %s %s: skipped: exec probes run locally, and %s is another machine\n", t.object,
				t.container.Name, t.kind, host)
			continue
		}
		local := attempt.Local{Dir: "/"}
		if t.probe.Exec != nil {
			if !warned {
				warned = true
				fmt.Fprintln(o.Env.Stderr, "exec probes run on this machine, as you, not in their containers")
			}
			local = localAttempt(o, t, host)
		}
		attempter := attempt.New(local)
		start := time.Now()
		request := &attempt.Request{Probe: t.probe, Address: host, Ports: t.container.Ports, PodPorts: attempt.DeclaredPorts}
		result := attempter.Attempt(ctx, request)
		a := spec.Attempt{
			Start: start, Outcome: result.Outcome, Duration: time.Since(start), CPU: result.CPU, Lag: -1,
			Output: result.Output, Answer: result.Answer,
		}
		attempter.Wait()
		if ctx.Err() != nil {
			return tried, failed, ctx.Err()
		}
		tried++
		switch a.Outcome {
		case spec.OutcomeSuccess, spec.OutcomeWarning:
			a.Result = spec.ResultSuccess
		case spec.OutcomeFailure:
			a.Result = spec.ResultFailure
			failed++
		default:
			// A probe that cannot run also counts as failed.
			failed++
		}
		if err := show(t, &a); err != nil {
			return tried, failed, err
		}
	}
	return tried, failed, nil
}

// localAttempt returns the environment and directory for an exec probe. It warns about variables
// that only a node can resolve.
func localAttempt(o *command.Options, t trial, host string) attempt.Local {
	env, missing := podconfig.LocalEnvironment(t.container, o.Env.Environ(), func(path string) (string, bool) {
		value, ok := map[string]string{"metadata.name": t.pod.Name, "metadata.namespace": t.pod.Namespace, "status.podIP": host}[path]
		return value, ok
	})
	for _, name := range missing {
		fmt.Fprintf(o.Env.Stderr, "%s %s %s: variable %s is not set: only a node knows its value\n", t.object,
			t.container.Name, t.kind, name)
	}
	dir := cmp.Or(t.container.WorkingDir, "/")
	return attempt.Local{Env: env, Dir: dir}
}

// trialJSON is one line of "probe run -o json".
type trialJSON struct {
	Object  string `json:"object"`
	Handler string `json:"handler"`
	*display.AttemptJSON
}

// trialLines returns a function that prints one probe attempt. If the output is a table, the
// function also prints the header on its first call.
func trialLines(o *command.Options, trials []trial) func(trial, *spec.Attempt) error {
	if o.Output == "json" {
		return func(t trial, a *spec.Attempt) error {
			line := display.AttemptValue(wire.ProbeAttemptToProto(spec.ProbeID{Container: t.container.Name, Kind: t.kind}, a))
			return output.JSONLines(o.Env.Stdout, []trialJSON{{t.object, t.probe.HandlerName(), line}})
		}
	}
	header := []string{"OBJECT", "CONTAINER", "KIND", "HANDLER", "OUTCOME", "DURATION", "OUTPUT"}
	cells := func(t trial, more ...string) []string {
		return append([]string{t.object, t.container.Name, t.kind.String(), t.probe.HandlerName()}, more...)
	}
	known := [][]string{header}
	for _, t := range trials {
		known = append(known, cells(t, "success", "1.000ms", ""))
	}
	widths := output.WidthsOf(known)
	lines := [][]string{header}
	return func(t trial, a *spec.Attempt) error {
		lines = append(lines, cells(t, a.Outcome.String(), display.ShortDuration(a.Duration).String(), excerpt.OneLine(a.OutputWithAnswer())))
		_, err := io.WriteString(o.Env.Stdout, output.AlignTo(lines, widths))
		lines = nil
		return err
	}
}
