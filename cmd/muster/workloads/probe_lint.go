package workloads

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/probelint"
)

func probeLintCommand(o *command.Options) *cobra.Command {
	var files []string
	ignoreUnsupported := false
	cmd := &cobra.Command{
		Use: "lint -f FILE|DIR|- | POD|TYPE/NAME…", Short: "Find risky probe settings in manifests or pods",
		Long: `Find probe settings that are valid but likely to cause problems, and suggest fixes. Manifests need no cluster.
For a running pod, the command also checks the CPU cost of its probes, and liveness responses with status 401 or 403.
For a workload, it checks the newest pod.
docs/reference/probes.md lists the rules. The exit status is 1 if there is a warning.`,
		Example: "  muster probe lint -f web.yaml\n  muster probe lint web -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(files) == 0 && len(args) == 0:
				return cli.Usagef("want -f FILE or names of pods")
			case len(files) > 0 && len(args) > 0:
				return cli.Usagef("want -f or names of pods, not both")
			case len(files) > 0:
				return lintFiles(cmd.Context(), o, files, manifest.Options{IgnoreUnsupported: ignoreUnsupported})
			}
			var names []object.Name
			for _, arg := range args {
				name, err := command.ParsePodOrObject(arg)
				if err != nil {
					return err
				}
				if name.Kind != kind.Pod && !name.Kind.IsWorkload() {
					return cli.Usagef("%s: want a pod or a workload", arg)
				}
				names = append(names, name)
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return lintPods(ctx, o, c, names) })
		},
	}
	command.FilenameFlag(cmd, &files)
	command.IgnoreUnsupportedFlag(cmd, &ignoreUnsupported)
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.OutputFlag(cmd, "table", "json")
	return cmd
}

// lintWarning is one line of "probe lint -o json".
type lintWarning struct {
	Object    string `json:"object"`
	Path      string `json:"path"`
	Container string `json:"container"`
	Rule      string `json:"rule"`
	Message   string `json:"message"`
	Fix       string `json:"fix"`
}

func lintWarnings(ref string, found []probelint.Warning) (all []lintWarning) {
	for _, f := range found {
		all = append(all, lintWarning{ref, f.Path, f.Container, f.Rule, f.Message, f.Fix})
	}
	return all
}

func lintFiles(ctx context.Context, o *command.Options, files []string, opts manifest.Options) error {
	objects, bad, err := o.ReadManifests(ctx, files, opts)
	if err != nil {
		return err
	}
	var all []lintWarning
	linted := 0
	for _, x := range objects {
		if _, err := x.PodWithDefaults(); err != nil {
			bad = true
			o.Report(x, err)
			continue
		}
		all = append(all, lintWarnings(x.Ref(), x.Lint())...)
		if x.Kind == kind.Pod || x.Kind.IsWorkload() {
			linted++
		}
	}
	if err := printLint(o, all); err != nil {
		return err
	}
	if bad {
		return cli.ErrReported
	}
	fmt.Fprintln(o.Env.Stderr, "no problems found in", english.Plural(linted, "pod or workload", "pods or workloads"))
	return nil
}

// podToLint returns the name of the pod t, or of the newest pod of the workload t.
func podToLint(ctx context.Context, c *object.Client, t object.Ref) (string, error) {
	if t.Kind == kind.Pod {
		return t.Name, nil
	}
	w, err := findWorkload(ctx, c, t)
	if err != nil {
		return "", err
	}
	if len(w.pods) == 0 {
		return "", w.noPodError()
	}
	return bestPod(w.pods, func(*musterv1.Pod) int { return 1 }).GetMeta().GetName(), nil
}

func lintPods(ctx context.Context, o *command.Options, c *object.Client, names []object.Name) error {
	var all []lintWarning
	for _, arg := range names {
		name, err := podToLint(ctx, c, o.Ref(arg.Kind, arg.Name))
		if err != nil {
			return err
		}
		t := o.Ref(kind.Pod, name)
		r, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: o.Namespace, Name: name})
		if err != nil {
			return suggestWorkload(ctx, c, t.WrapNotFound(err))
		}
		p, err := wire.PodFromProto(r.GetPod())
		if err != nil {
			return err
		}
		states, err := object.ProbeStates(ctx, c, t)
		if err != nil {
			return err
		}
		if err := fetchOutputs(ctx, c, t, states); err != nil {
			fmt.Fprintf(o.Env.Stderr, "pod/%s: skipped the rule needs-credentials: %s\n", name, apicall.Explain(err))
		}
		usages, err := listProbeUsages(ctx, c, &musterv1.ProbeFilter{Namespace: o.Namespace, Pod: name})
		if err != nil {
			return err
		}
		warnings := probelint.Pod("spec", p.Spec, func(container string, kind spec.ProbeKind) probelint.Measured {
			m := probelint.Measured{LimitShare: -1, HTTPStatus: states[container+"/"+kind.String()].GetLast().GetHttpStatus()}
			for _, u := range usages {
				if u.GetContainer() == container && display.ProbeKind(u.GetKind()) == kind.String() && u.LimitShare != nil {
					m.LimitShare = u.GetLimitShare()
				}
			}
			return m
		})
		all = append(all, lintWarnings("pod/"+name, warnings)...)
	}
	if err := printLint(o, all); err != nil {
		return err
	}
	fmt.Fprintln(o.Env.Stderr, "no problems found in", english.Plural(len(names), "pod", ""))
	return nil
}

// printLint prints the warnings and returns an error if there are any.
func printLint(o *command.Options, all []lintWarning) error {
	out := bufio.NewWriter(o.Env.Stdout)
	for _, u := range all {
		if o.Output != "json" {
			fmt.Fprintf(out, "%s %s: %s\n  %s.\n  Fix: %s.\n", u.Object, u.Path, u.Rule, u.Message, u.Fix)
		} else if err := json.NewEncoder(out).Encode(u); err != nil {
			return err
		}
	}
	if err := out.Flush(); err != nil {
		return err
	}
	if len(all) == 0 {
		return nil
	}
	return fmt.Errorf("%s found", english.Plural(len(all), "problem", ""))
}

// fetchOutputs adds the missing output and HTTP status to the last attempt of each liveness probe.
// The coordinator receives these details only when a probe's state changes. So fetchOutputs reads
// them from the agent's history, which has them for all attempts.
func fetchOutputs(ctx context.Context, c *object.Client, pod object.Ref, states map[string]*musterv1.ProbeState) error {
	for _, s := range states {
		if s.GetKind() != musterv1.ProbeKind_PROBE_KIND_LIVENESS || s.GetLast() == nil || s.GetLast().GetOutput() != "" {
			continue
		}
		r, err := c.Probes.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{
			Namespace: pod.Namespace, Pod: pod.Name, Container: s.GetContainer(), Kind: s.GetKind(), Limit: 1,
		})
		if err != nil {
			return err
		}
		if len(r.GetResults()) > 0 {
			s.Last = r.GetResults()[0]
		}
	}
	return nil
}
