package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/probelint"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

func probeLintCommand(o *options) *cobra.Command {
	var files []string
	ignoreUnsupported := false
	cmd := &cobra.Command{
		Use: "lint -f FILE|DIR|- | POD…", Short: "Find risky probe settings in manifests or pods",
		Long: `Find probe settings that are valid but likely to cause problems, and suggest fixes. Manifests need no cluster.
For a running pod, the command also checks the CPU cost of its probes, and liveness responses with status 401 or 403.
docs/probes.md lists the rules. The exit status is 1 if there is a warning.`,
		Example: "  muster probe lint -f web.yaml\n  muster probe lint web -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(files) == 0 && len(args) == 0:
				return cli.Usagef("want -f FILE or names of pods")
			case len(files) > 0 && len(args) > 0:
				return cli.Usagef("want -f or names of pods, not both")
			case len(files) > 0:
				return o.lintFiles(cmd.Context(), files, manifest.Options{IgnoreUnsupported: ignoreUnsupported})
			}
			var names []string
			for _, arg := range args {
				name, err := podName(arg)
				if err != nil {
					return err
				}
				names = append(names, name)
			}
			return o.withClient(cmd.Context(), func(ctx context.Context, c *client) error { return o.lintPods(ctx, c, names) })
		},
	}
	filenameFlag(cmd, &files)
	ignoreUnsupportedFlag(cmd, &ignoreUnsupported)
	o.objectFlags(cmd, completePod(o))
	o.outputFlag(cmd, "table", "json")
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

func (o *options) lintFiles(ctx context.Context, files []string, opts manifest.Options) error {
	objects, bad, err := o.readManifests(ctx, files, opts)
	if err != nil {
		return err
	}
	var all []lintWarning
	for _, x := range objects {
		if _, err := x.podWithDefaults(); err != nil {
			bad = true
			o.report(x, err)
			continue
		}
		all = append(all, lintWarnings(x.ref(), x.lint())...)
	}
	return cmp.Or(o.printLint(all), cli.ReportedIf(bad))
}

func (o *options) lintPods(ctx context.Context, c *client, names []string) error {
	var all []lintWarning
	for _, name := range names {
		t := o.ref(kind.Pod, name)
		r, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{Namespace: o.namespace, Name: name})
		if err != nil {
			return t.wrapNotFound(err)
		}
		p, err := wire.PodFromProto(r.GetPod())
		if err != nil {
			return err
		}
		states, err := probeStates(ctx, c, t)
		if err != nil {
			return err
		}
		if err := fetchOutputs(ctx, c, t, states); err != nil {
			fmt.Fprintf(o.env.Stderr, "pod/%s: skipped the rule needs-credentials: %s\n", name, cli.Explain(err))
		}
		usages, err := listProbeUsages(ctx, c, &musterv1.ProbeFilter{Namespace: o.namespace, Pod: name})
		if err != nil {
			return err
		}
		warnings := probelint.Pod("spec", &p.Spec, func(container string, kind spec.ProbeKind) probelint.Measured {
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
	return o.printLint(all)
}

// printLint prints the warnings and returns an error if there are any.
func (o *options) printLint(all []lintWarning) error {
	for _, u := range all {
		if o.output != "json" {
			fmt.Fprintf(o.env.Stdout, "%s %s: %s\n  %s.\n  Fix: %s.\n", u.Object, u.Path, u.Rule, u.Message, u.Fix)
		} else if err := json.NewEncoder(o.env.Stdout).Encode(u); err != nil {
			return err
		}
	}
	if len(all) == 0 {
		return nil
	}
	return fmt.Errorf("%s found", english.Plural(len(all), "problem", ""))
}

// fetchOutputs adds the missing output and HTTP status to the last attempt of each liveness probe. The coordinator receives them
// only when a verdict changes, but the agent's history has them for all attempts.
func fetchOutputs(ctx context.Context, c *client, pod objectRef, states map[string]*musterv1.ProbeState) error {
	for _, s := range states {
		if s.GetKind() != musterv1.ProbeKind_PROBE_KIND_LIVENESS || s.GetLast() == nil || s.GetLast().GetOutput() != "" {
			continue
		}
		r, err := c.Probes.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{
			Namespace: pod.namespace, Pod: pod.name, Container: s.GetContainer(), Kind: s.GetKind(), Limit: 1,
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
