package workloads

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// podsAtOnce limits the pods that "probe now" probes concurrently.
const podsAtOnce = 8

// podAttempts is the result of "probe now" for one pod.
type podAttempts struct {
	pod      string
	attempts []*musterv1.ProbeAttempt
	err      error
}

// podAttemptJSON is a line of "probe now -o json".
type podAttemptJSON struct {
	Pod string `json:"pod"`
	*display.AttemptJSON
}

// probePodsNow returns the function that runs "probe now" for a pod or a workload.
func probePodsNow(o *command.Options) func(*cobra.Command, []string) error {
	onPod := func(ctx context.Context, c *object.Client, name string) error {
		result := runProbes(ctx, o, c, name)
		if result.err != nil {
			return result.err
		}
		return printPodAttempts(o, []podAttempts{result})
	}
	onWorkload := func(ctx context.Context, c *object.Client, w *workload) error {
		pods := slices.DeleteFunc(w.pods, isLeavingOrFinished)
		if len(pods) == 0 {
			return w.noPodError()
		}
		results := make([]podAttempts, len(pods))
		var group errgroup.Group
		group.SetLimit(podsAtOnce)
		for i, p := range pods {
			group.Go(func() error {
				results[i] = runProbes(ctx, o, c, p.GetMeta().GetName())
				return ctx.Err()
			})
		}
		if err := group.Wait(); err != nil {
			return err
		}
		return printPodAttempts(o, results)
	}
	return runByKind(o, onPod, onWorkload)
}

func runProbes(ctx context.Context, o *command.Options, c *object.Client, pod string) podAttempts {
	r, err := c.Probes.RunProbes(ctx, &musterv1.RunProbesRequest{Namespace: o.Namespace, Pod: pod})
	if err == nil && len(r.GetResults()) == 0 {
		err = errors.New("the pod has no running container with an active probe")
	}
	return podAttempts{pod: pod, attempts: r.GetResults(), err: o.Ref(kind.Pod, pod).WrapNotFound(err)}
}

// printPodAttempts prints the results. It returns an error unless all attempts have passed.
func printPodAttempts(o *command.Options, results []podAttempts) (err error) {
	var rows [][]string
	var values []podAttemptJSON
	failed := false
	for _, r := range results {
		if r.err != nil {
			failed = true
			fmt.Fprintf(o.Env.Stderr, "pod/%s: %s\n", r.pod, apicall.Explain(r.err))
		}
		for _, a := range r.attempts {
			failed = failed || a.GetResult() != musterv1.ProbeResult_PROBE_RESULT_SUCCESS
			rows = append(rows, append([]string{r.pod}, attemptCells(a)...))
			values = append(values, podAttemptJSON{r.pod, display.AttemptValue(a)})
		}
	}
	if o.Output == "json" {
		err = output.JSONLines(o.Env.Stdout, values)
	} else if len(rows) > 0 {
		err = output.Table(o.Env.Stdout, append([]string{"POD"}, attemptHeader...), rows)
	}
	if err != nil {
		return err
	}
	return cli.ReportedIf(failed)
}
