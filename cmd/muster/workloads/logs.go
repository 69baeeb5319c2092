package workloads

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// selectorTail is the default of --tail with -l, as in kubectl.
const selectorTail = 10

func logsCommand(o *command.Options) *cobra.Command {
	req := &musterv1.ReadPodLogsRequest{}
	tail := int32(-1)
	since := time.Duration(0)
	printer := logPrinter{o: o, req: req}
	cmd := &cobra.Command{
		Use: "logs POD|TYPE/NAME|-l SELECTOR", Args: cobra.MaximumNArgs(1), Short: "Show the logs of a container",
		Example: "  muster logs web\n  muster logs web -c sidecar -f --since 5m\n  muster logs web --previous --tail 100\n" +
			"  muster logs job/migrate        # one pod: a ready one, or else the newest\n  muster logs -l app=web -f --prefix",
		PreRunE: func(cmd *cobra.Command, args []string) error {
			selects := o.Selector != ""
			switch {
			case selects == (len(args) > 0):
				return cli.Usagef("pass either a name or -l")
			case printer.allContainers && req.Container != "":
				return cli.Usagef("--all-containers and -c cannot be used together")
			case tail < -1:
				return cli.Usagef("--tail %d: must be at least 0, or -1 for all lines", tail)
			case since < 0:
				return cli.Usagef("--since %v: must not be negative", since)
			case req.Follow && req.Previous:
				return cli.Usagef("--previous and -f cannot be used together")
			}
			if selects && !cmd.Flags().Changed("tail") {
				tail = selectorTail
			}
			if tail >= 0 {
				req.Tail = &tail
			}
			if since > 0 {
				req.Since = durationpb.New(since)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return o.WithClient(cmd.Context(), printer.printSelected)
			}
			return runOnPodOrWorkload(o, podWithLogs, printer.printNamed)(cmd, args)
		},
	}
	f := cmd.Flags()
	f.StringVarP(&req.Container, "container", "c", "", "container name; required if a named pod has several; -l defaults to the first")
	f.BoolVarP(&req.Follow, "follow", "f", false, "stream new log lines")
	f.BoolVarP(&req.Previous, "previous", "p", false, "show the logs of the previous container instance")
	f.Int32Var(&tail, "tail", tail, "number of recent lines to show; -1 shows all; the default with -l is 10")
	f.DurationVar(&since, "since", since, "show only lines newer than this duration, such as 5m")
	f.BoolVar(&req.Timestamps, "timestamps", false, "prefix each line with its timestamp")
	f.BoolVar(&printer.prefix, "prefix", false, "prefix each line with its pod and container")
	f.BoolVar(&printer.allContainers, "all-containers", false, "show the logs of all containers, including init containers")
	f.IntVar(&printer.maxFollowed, "max-log-requests", 5, "maximum number of logs that -f follows")
	o.SelectorFlag(cmd)
	o.ObjectFlags(cmd, command.CompletePod(o))
	return cmd
}

// logPrinter prints the logs of one or more containers.
type logPrinter struct {
	o *command.Options
	// req has the flags that apply to each log.
	req                   *musterv1.ReadPodLogsRequest
	prefix, allContainers bool
	maxFollowed           int
}

func (p *logPrinter) printNamed(ctx context.Context, c *object.Client, name string) error {
	if p.prefix || p.allContainers {
		item, err := c.Find(ctx, kind.Pod, p.o.Namespace, name)
		if err != nil {
			return err
		}
		return p.printPods(ctx, c, item.Object.(*musterv1.Pod))
	}
	p.req.Namespace, p.req.Name = p.o.Namespace, name
	stream, err := c.Pods.ReadPodLogs(ctx, p.req)
	if err == nil {
		err = object.CopyData(p.o.Env.Stdout, stream)
	}
	return object.WrapPodNotFound(ctx, c, p.o.Namespace, name, err)
}

func (p *logPrinter) printSelected(ctx context.Context, c *object.Client) error {
	pods, _, err := object.ListPods(ctx, c, kind.Request{Namespace: p.o.Namespace, LabelSelector: p.o.Selector})
	if err != nil {
		return err
	}
	if len(pods) == 0 {
		fmt.Fprintf(p.o.Env.Stderr, "No pods match %s in namespace %s.\n", p.o.Selector, p.o.Namespace)
	}
	return p.printPods(ctx, c, pods...)
}

// requests returns one request for each log to print.
func (p *logPrinter) requests(pods []*musterv1.Pod) (all []*musterv1.ReadPodLogsRequest) {
	for _, pod := range pods {
		containers := pod.Spec.Containers[:1]
		if p.allContainers {
			containers = slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers)
		}
		for _, container := range containers {
			req := proto.CloneOf(p.req)
			req.Namespace, req.Name = p.o.Namespace, pod.Meta.Name
			req.Container = cmp.Or(req.Container, container.Name)
			all = append(all, req)
		}
	}
	return all
}

// printPods prints the logs in order, or concurrently with -f. It reports a log that fails, and
// continues with the others.
func (p *logPrinter) printPods(ctx context.Context, c *object.Client, pods ...*musterv1.Pod) error {
	requests := p.requests(pods)
	var group errgroup.Group
	if !p.req.Follow {
		group.SetLimit(1)
	} else if len(requests) > p.maxFollowed {
		return cli.Usagef("-f would follow %d logs, but the limit is %d: raise --max-log-requests", len(requests), p.maxFollowed)
	}
	// With -f, several goroutines print at the same time. A Logger has a lock, so their lines are
	// not mixed.
	stdout, stderr := log.New(p.o.Env.Stdout, "", 0), log.New(p.o.Env.Stderr, "", 0)
	for _, req := range requests {
		group.Go(func() error {
			source := fmt.Sprintf("[pod/%s/%s] ", req.Name, req.Container)
			err := readLogLines(ctx, c, req, func(line string) {
				if p.prefix {
					line = source + line
				}
				stdout.Print(line)
			})
			if err == nil || ctx.Err() != nil {
				return err
			}
			stderr.Print(source, apicall.Explain(err))
			return cli.ErrReported
		})
	}
	return group.Wait()
}

// readLogLines calls the function handle for each line of a log. If a line is split over several
// messages of the stream, readLogLines joins the parts first.
func readLogLines(ctx context.Context, c *object.Client, req *musterv1.ReadPodLogsRequest, handle func(string)) error {
	stream, err := c.Pods.ReadPodLogs(ctx, req)
	if err != nil {
		return err
	}
	var line []byte
	err = object.ReceiveAll(stream, func(m *musterv1.ReadPodLogsResponse) error {
		for part := range bytes.Lines(m.Data) {
			line = append(line, part...)
			if slices.Contains(part, '\n') {
				handle(string(line))
				line = nil
			}
		}
		return nil
	})
	if line != nil {
		handle(string(line))
	}
	return err
}
