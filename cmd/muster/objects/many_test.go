package objects

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// observedStream calls sent after each message of the server.
type observedStream struct {
	grpc.ServerStream
	sent func(any)
}

func (s observedStream) SendMsg(m any) error {
	defer s.sent(m)
	return s.ServerStream.SendMsg(m)
}

// countWatches returns the number of streams, which grows. sent gets each of their messages.
func (c *cluster) countWatches(sent func(any)) *atomic.Int32 {
	var count atomic.Int32
	set(c, &c.onStream, func(_ string, stream grpc.ServerStream, serve func(grpc.ServerStream) error) error {
		count.Add(1)
		return serve(observedStream{stream, sent})
	})
	return &count
}

// forABC repeats a text for the names a, b and c.
func forABC(format string) string {
	return fmt.Sprintf(format, "a") + fmt.Sprintf(format, "b") + fmt.Sprintf(format, "c")
}

func TestCommandsAboutManyObjectsHaveAtMostOneWatchForEachKind(t *testing.T) {
	t.Parallel()
	f := newCluster(t)
	s := newShell(t, f)
	const podSpec = "spec: {containers: [{name: c, command: [old]}]}"
	pods := forABC("---\n{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: n%[1]s}, " + podSpec + "}\n")
	deployments := forABC("---\n{apiVersion: apps/v1, kind: Deployment, metadata: {name: %s}, " +
		"spec: {selector: {matchLabels: {app: %[1]s}}, template: {metadata: {labels: {app: %[1]s}}, " + podSpec + "}}}\n")
	checks := forABC("---\n{apiVersion: muster.dev/v1, kind: Check, metadata: {name: %s}, spec: {targets: ['tcp://example.test:1']}}\n")
	for _, step := range []struct {
		line, stdin, stdout string
		watches             int32
	}{
		{"apply -f -", pods + deployments, forABC("pod/%s created\n") + forABC("deployment/%s created\n"), 0},
		{"apply -f - --replace", strings.ReplaceAll(pods, "old", "new"), forABC("pod/%s replaced\n"), 1},
		{"rollout status deployment a b c --watch=false", "", strings.Repeat("Waiting for deployment spec update to be observed...\n", 3), 1},
		{"wait --for=create deployment a b c", "", forABC("deployment/%s condition met\n"), 1},
		{"delete -f -", pods + deployments, forABC("pod/%s deleted\n") + forABC("deployment/%s deleted\n"), 2},
		{"get pods,deployments -A -o name", "", "", 0},
		{"apply -f - --replace", checks, forABC("check/%s created\n"), 0},
		{"label checks --all team=x", "", forABC("check/%s labeled\n"), 0},
		{"delete checks -l team=x", "", forABC("check/%s deleted\n"), 0},
		{"get checks -o name", "", "", 0},
	} {
		watches := f.countWatches(func(any) {})
		got := s.runWith(step.stdin, strings.Fields(step.line)...)
		if got.status != 0 || got.stdout != step.stdout || watches.Load() != step.watches {
			t.Errorf("%s: got %+v with %d watches, want %q with %d", step.line, got, watches.Load(), step.stdout, step.watches)
		}
	}
}

func TestDeleteWatchesOnlyWhatItsObjectsHaveInCommon(t *testing.T) {
	t.Parallel()
	for names, want := range map[string]int32{"a": 1, "a b": 2, "a c": 3} {
		f := newCluster(t)
		set(f, &f.deleteAfter, -1)
		for name, team := range map[string]string{"a": "x", "b": "x", "c": "y"} {
			p := webPod(name, "", false)
			p.Meta.Labels["team"] = team
			f.setPod(p)
		}
		var listed atomic.Int32
		f.countWatches(func(m any) {
			change := m.(*musterv1.WatchPodsResponse).GetType()
			if change == musterv1.ChangeType_CHANGE_TYPE_ADDED {
				listed.Add(1)
			}
			if change == musterv1.ChangeType_CHANGE_TYPE_SYNCED {
				for name := range strings.FieldsSeq(names) {
					f.removePod(name)
				}
			}
		})
		newShell(t, f).ok(strings.Fields("delete pods " + names)...)
		if got := listed.Load(); got != want {
			t.Errorf("delete pods %s: the watch has listed %d pods, want %d", names, got, want)
		}
	}
}

func TestWaitAfterAFailedWatchStartsAnother(t *testing.T) {
	server := &flakyServer{}
	watches := object.NewWatches(t.Context(), server)
	defer watches.Close()
	ref := object.Ref{Kind: kind.Probe, Name: "web"}
	watches.Include(ref, nil)
	for range 2 {
		if err := watches.Until(ref, nil); status.Code(err) != codes.Unavailable {
			t.Errorf("got %v, want Unavailable", err)
		}
	}
	if tries := -server.takeovers; tries != 2 {
		t.Errorf("got %d tries to watch, want one for each wait", tries)
	}
}

func TestRolloutUsesTheNamespaceOfTheContext(t *testing.T) {
	t.Parallel()
	f := aCluster(t)
	f.target.Namespace = "data"
	for _, line := range []string{"rollout status deployment/site --watch=false", "rollout restart deployment/site"} {
		if got := newShell(t, f).run(strings.Fields(line)...); !strings.Contains(got.stderr, `not found in namespace "data"`) {
			t.Errorf("%s: got %+v, want no Deployment", line, got)
		}
	}
}

func TestListThatFailsOnItsThirdPagePrintsNothing(t *testing.T) {
	t.Parallel()
	f := newCluster(t)
	for i := range 5 {
		f.setPod(webPod(fmt.Sprint("web", i), "", false))
	}
	pages := 0
	intercept(f, func(*musterv1.ListPodsRequest) (proto.Message, error) {
		pages++
		if pages%3 == 0 {
			return nil, status.Error(codes.Internal, "broken")
		}
		return nil, nil
	})
	for _, format := range []string{"json", "yaml", "kyaml"} {
		if got := newShell(t, f).run("get", "pods", "-o", format); got.status != 1 || got.stdout != "" {
			t.Errorf("%s: got %+v, want exit 1 and no output", format, got)
		}
	}
}

func TestAnInterruptedCommandAccountsForEachWriteInFewLines(t *testing.T) {
	t.Parallel()
	manifests := func(count, port int) (text string) {
		for i := range count {
			text += fmt.Sprintf("---\n{apiVersion: muster.dev/v1, kind: Check, metadata: {name: c%d, labels: {a: b}}, "+
				"spec: {targets: ['tcp://example.test:%d']}}\n", i, port)
		}
		return text
	}
	const count, interruptAt = 40, 20
	for line, stdin := range map[string]string{
		"apply -f -": manifests(count, 2), "apply -f - --prune -l a=b": manifests(1, 1),
		"pause --all --for 1h": "", "label checks --all x=y": "", "delete checks --all": "",
	} {
		f := newCluster(t)
		s := newShell(t, f)
		s.runWith(manifests(count, 1), "apply", "-f", "-")
		ctx, interrupt := context.WithCancel(t.Context())
		var writes atomic.Int32
		intercept(f, func(request proto.Message) (proto.Message, error) {
			switch request.(type) {
			case *musterv1.UpdateCheckRequest, *musterv1.DeleteCheckRequest:
				if writes.Add(1) >= interruptAt {
					interrupt()
				}
			}
			return nil, nil
		})
		var stdout, stderr strings.Builder
		env := cli.Env{Stdin: strings.NewReader(stdin), Stdout: &stdout, Stderr: &stderr, Getenv: func(k string) string { return s.env[k] }}
		exit := Main(ctx, strings.Fields(line), env)

		unknown := 0
		_, summary, _ := strings.Cut(stderr.String(), "stopped early: ")
		_, err := fmt.Sscan(summary, &unknown)
		failures := strings.Count(stderr.String(), "context canceled")
		accounted := strings.Count(stdout.String(), "\n") + failures + unknown
		if exit != 1 || err != nil || failures > 1 || accounted < int(writes.Load()) {
			t.Errorf("%s: exit %d after %d writes:\n%s%s", line, exit, writes.Load(), &stdout, &stderr)
		}
	}
}
