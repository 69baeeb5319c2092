package objects

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// lines splits a table into rows of words.
func lines(s string) [][]string {
	var all [][]string
	for line := range strings.Lines(s) {
		all = append(all, strings.Fields(line))
	}
	return all
}

func sameWords(t *testing.T, what, got string, want ...string) {
	t.Helper()
	var w [][]string
	for _, line := range want {
		w = append(w, strings.Fields(line))
	}
	g := lines(got)
	for i := range max(len(g), len(w)) {
		if i >= len(g) || i >= len(w) || strings.Join(g[i], " ") != strings.Join(w[i], " ") {
			t.Errorf("%s:\n%swant\n%s", what, got, strings.Join(want, "\n"))
			return
		}
	}
}

func TestTablesShowWhatKubectlShows(t *testing.T) {
	s := newShell(t, aCluster(t))
	sameWords(t, "get pods", s.ok("get", "pods"),
		"NAME READY STATUS RESTARTS AGE", "web 1/1 Running 2 (12m ago) 15m", "web2 0/1 Running 2 (12m ago) 15m")
	sameWords(t, "get pods -A -o wide", s.ok("get", "po", "-A", "-o", "wide"),
		"NAMESPACE NAME READY STATUS RESTARTS AGE IP NODE FAILOVER",
		"data db 1/1 Running 2 (12m ago) 15m 127.77.1.1 n1 fenced",
		"default web 1/1 Running 2 (12m ago) 15m 127.77.1.1 n1 fenced",
		"default web2 0/1 Running 2 (12m ago) 15m 127.77.1.1 n2 fenced")
	sameWords(t, "get pods -n -l", s.ok("get", "pods", "--namespace=data", "-l", "app=db"),
		"NAME READY STATUS RESTARTS AGE", "db 1/1 Running 2 (12m ago) 15m")
	sameWords(t, "get deploy", s.ok("get", "deploy", "-owide"),
		"NAME READY UP-TO-DATE AVAILABLE AGE CONTAINERS SELECTOR LIMITER", "site 2/3 3 2 60m main app=web on")
	sameWords(t, "get nodes", s.ok("get", "nodes"),
		"NAME STATUS LEASE PODS ISOLATION AGE DRAIN-END", "n1 Ready open 2 full 60m <none>",
		"n2 Lost,SchedulingDisabled sealed 1 <none> 60m <none>")
	sameWords(t, "get events", s.ok("get", "events"),
		"LAST SEEN TYPE REASON OBJECT MESSAGE", "11m Warning Unhealthy pod/web Liveness probe failed: no", "11m Normal Lost node/n2 lost")
	sameWords(t, "get events --for", s.ok("get", "events", "--for", "node/n2"),
		"LAST SEEN TYPE REASON OBJECT MESSAGE", "11m Normal Lost node/n2 lost")
	sameWords(t, "get probes", s.ok("get", "probes"),
		"POD CONTAINER KIND HANDLER VERDICT SINCE LAST",
		"web main liveness httpGet failure 13m failure in 1.2ms: HTTP probe failed with statuscode: 500 <&>",
		"web main readiness exec unknown 13m errored: no such file")
	sameWords(t, "get probes --failing", s.ok("get", "probes", "--failing"),
		"POD CONTAINER KIND HANDLER VERDICT SINCE LAST",
		"web main liveness httpGet failure 13m failure in 1.2ms: HTTP probe failed with statuscode: 500 <&>")
	sameWords(t, "get failovers", s.ok("get", "failovers"),
		"POD CLASS FROM TO CAUSE DETECT CONFIRM FENCE PLACE DELIVER START READY TOTAL AGE",
		"web fenced n2 n1 Lost 1.5s 250ms 4s 1ms - - - 5.751s 12m")
	unseen := newCluster(t)
	second := durationpb.New(time.Second)
	unseen.setFailover(&musterv1.Failover{
		Id: "f1", Cause: musterv1.FailoverCause_FAILOVER_CAUSE_LOST, Class: musterv1.FailoverClass_FAILOVER_CLASS_FENCED,
		Namespace: "default", Pod: "web", Phases: &musterv1.FailoverPhases{Confirm: second, Fence: second},
	})
	if got := newShell(t, unseen).ok("get", "failovers"); !strings.Contains(got, " >2s ") {
		t.Errorf("a failover whose start is unknown: %s", got)
	}
	sameWords(t, "get pods,nodes", s.ok("get", "pod/web", "node/n1"),
		"NAME READY STATUS RESTARTS AGE", "pod/web 1/1 Running 2 (12m ago) 15m", "",
		"NAME STATUS LEASE PODS ISOLATION AGE DRAIN-END", "node/n1 Ready open 2 full 60m <none>")
	if got := s.ok("get", "pods", "-A", "-o", "name"); got != "pod/db\npod/web\npod/web2\n" {
		t.Errorf("-o name: %q", got)
	}
	if a := s.run("get", "pods", "-n", "none"); a.status != 0 || a.stdout != "" ||
		a.stderr != "no pods in namespace \"none\" (-A shows all)\n" {
		t.Errorf("empty list: %+v", a)
	}
	if a := s.run("get", "pods", "web", "nope"); a.status != 1 || !strings.Contains(a.stdout, "web ") ||
		!strings.Contains(a.stderr, `pod "nope" not found`) {
		t.Errorf("one of two objects exists: %+v", a)
	}
}

func decode[T any](t *testing.T, text string) T {
	t.Helper()
	var v T
	d := json.NewDecoder(strings.NewReader(text))
	if err := d.Decode(&v); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	return v
}

func TestJSONOfProbesHistoryAndFailovers(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	list := decode[map[string]any](t, s.ok("get", "probes", "-o", "json"))
	if list["apiVersion"] != "v1" || list["kind"] != "List" || list["metadata"].(map[string]any)["resourceVersion"] == nil {
		t.Errorf("no List: %v", list)
	}
	probe := list["items"].([]any)[0].(map[string]any)
	for _, key := range []string{
		"pod", "container", "kind", "handler", "verdict", "since", "run_length", "last", "period_ms", "errored_reason", "stale", "cause",
	} {
		if _, ok := probe[key]; !ok {
			t.Errorf("a probe has no %s: %v", key, probe)
		}
	}
	if pod := probe["pod"].(map[string]any); pod["namespace"] != "default" || pod["name"] != "web" || pod["uid"] != "uid-web" {
		t.Errorf("pod = %v", pod)
	}
	if probe["verdict"] != "failure" || probe["period_ms"] != 1000.0 || probe["kind"] != "liveness" || probe["run_length"] != 4.0 {
		t.Errorf("probe = %v", probe)
	}
	if last := list["items"].([]any)[1].(map[string]any)["last"]; last != nil {
		t.Errorf("without an attempt, last = %v, want null", last)
	}
	want := `{"time":"2026-01-02T03:04:05.6Z","container":"main","kind":"liveness","instance":"process://1",` +
		`"outcome":"failure","result":"failure",` +
		`"duration_us":1200,"cpu_us":50,"lag_us":null,"output":"HTTP probe failed with statuscode: 500\n<&>"}` + "\n"
	if got := s.ok("probe", "history", "web", "-o", "json"); got != want {
		t.Errorf("probe history: %s want %s", got, want)
	}
	sameWords(t, "probe history", strings.Join(strings.Split(s.ok("probe", "history", "pod/web"), "\n")[:1], "\n")+"\n",
		"TIME CONTAINER KIND OUTCOME RESULT DURATION CPU LAG OUTPUT")
	s.ok("probe", "history", "web", "-c", "main", "--kind=startup", "--limit", "7")
	calls := called[*musterv1.ListProbeResultsRequest](f)
	if c := calls[len(calls)-1]; c.GetContainer() != "main" || c.GetKind() != musterv1.ProbeKind_PROBE_KIND_STARTUP ||
		c.GetLimit() != 7 || c.GetNamespace() != "default" {
		t.Errorf("unexpected request %v", c)
	}

	fo := decode[struct{ Items []map[string]any }](t, s.ok("get", "failovers", "-ojson")).Items[0]
	phases := fo["phases_ms"].(map[string]any)
	if fo["id"] != "f1" || fo["node"] != "n2" || fo["cause"] != "Lost" || fo["class"] != "fenced" || fo["pod"] != "web" ||
		fo["from"] != "n2" || fo["to"] != "n1" || fo["total_ms"] != 5751.0 {
		t.Errorf("failover = %v", fo)
	}
	if len(phases) != 7 || phases["detect"] != 1500.0 || phases["fence"] != 4000.0 || phases["start"] != nil || phases["ready"] != nil {
		t.Errorf("phases_ms = %v", phases)
	}
	if got := decode[struct{ Items []any }](t, s.ok("get", "probes", "nope", "-ojson")); got.Items == nil || len(got.Items) != 0 {
		t.Errorf("an empty list has items %v, want []", got.Items)
	}
}

func TestStatusAsTextAndJSON(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	revision := f.cache.View().Revision()
	out := s.ok("status")
	for _, want := range []string{
		"leader:   coordinator-1", "nodes:    1 Lost, 1 Ready",
		`FROZEN: 2 of 2 nodes are silent (if the nodes are really down, run "muster resume")`,
		fmt.Sprintf("writable, revision %d\n", revision), "warning:  the disk is nearly full",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("status lacks %q:\n%s", want, out)
		}
	}
	v := decode[map[string]any](t, s.ok("status", "-o", "json"))
	if v["revision"] != float64(revision) || v["frozen"] != true || v["lease_ttl_ms"] != 5000.0 ||
		v["nodes"].(map[string]any)["Ready"] != 1.0 {
		t.Errorf("status -o json: %v", v)
	}
	if out := s.ok("version"); !strings.HasPrefix(out, "client 0.1.0 (go") || !strings.Contains(out, "server 1.2.3\n") {
		t.Errorf("version: %q", out)
	}
}

func TestDeleteWaitsUntilObjectIsGone(t *testing.T) {
	testenv.Slow(t, "waits for a timeout")
	t.Parallel()
	f := aCluster(t)
	s := newShell(t, f)
	there := func(key string) bool {
		namespace, name, _ := strings.Cut(key, "/")
		return f.pod(namespace, name) != nil
	}
	set(f, &f.deleteAfter, 100*time.Millisecond)
	if out := s.ok("delete", "pod", "web", "--grace-period", "0"); out != "pod/web deleted\n" || there("default/web") {
		t.Errorf("delete: %q, there: %v", out, there("default/web"))
	}
	if c := called[*musterv1.DeletePodRequest](f); len(c) != 1 || c[0].GetGrace() == nil || c[0].GetGrace().AsDuration() != 0 {
		t.Errorf("unexpected request %v", c)
	}
	set(f, &f.deleteAfter, -1)
	if out := s.ok("delete", "po/web2", "--wait=false"); out != "pod/web2 deleted\n" || !there("default/web2") {
		t.Errorf("delete --wait=false: %q, there: %v", out, there("default/web2"))
	}
	if c := called[*musterv1.DeletePodRequest](f); c[1].GetGrace() != nil {
		t.Errorf("unexpected grace period: %v", c[1])
	}
	set(f, &f.deleteAfter, 100*time.Millisecond)
	if out := s.ok("delete", "pods", "--all", "-n", "data"); out != "pod/db deleted\n" || there("data/db") {
		t.Errorf("delete --all: %q", out)
	}
	if a := s.run("delete", "pods", "-l", "app=nope"); a.status != 0 || a.stdout != "" {
		t.Errorf("delete -l that matches nothing: %+v", a)
	}
	if a := s.run("delete", "pod", "nope", "--ignore-not-found"); a.status != 0 || a.stderr != "" {
		t.Errorf("--ignore-not-found: %+v", a)
	}
	set(f, &f.deleteAfter, -1)
	f.setPod(webPod("stuck", "n2", true))
	if a := s.run("delete", "pod", "stuck", "--timeout", "2s"); a.status != 1 ||
		!strings.Contains(a.stderr, "pod/stuck is still being deleted after --timeout 2s") {
		t.Errorf("delete that times out: %+v", a)
	}
	if a := s.run("delete", "pod", "stuck", "--wait=false", "--allow-second-copy"); a.status != 0 ||
		!strings.Contains(a.stderr, "may write to the same data") {
		t.Errorf("--allow-second-copy: %+v", a)
	}
	if a := s.run("delete", "pod", "stuck", "--wait=false", "--force"); a.status != 0 ||
		!strings.Contains(a.stderr, "--force changes nothing") {
		t.Errorf("--force: %+v", a)
	}
}

func TestDeleteDeploymentPassesGracePeriodToPods(t *testing.T) {
	f := aCluster(t)
	mine := webPod("site-1", "n1", true)
	mine.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "uid-site"}
	f.setPod(mine)
	s := newShell(t, f)
	if out := s.ok("delete", "deployment/site", "--now"); out != "deployment/site deleted\n" {
		t.Errorf("delete: %q", out)
	}
	if c := called[*musterv1.DeletePodRequest](f); len(c) != 1 || c[0].GetName() != "site-1" ||
		c[0].GetGrace().AsDuration() != time.Second || c[0].GetUid() != "uid-site-1" {
		t.Errorf("pod deletion requests: %v", c)
	}
}

func TestOutputOfGetSelectsObjectsForOtherCommands(t *testing.T) {
	s := newShell(t, aCluster(t))
	text := s.ok("get", "pods", "-o", "yaml")
	if a := s.runWith(text, "label", "-f", "-", "x=1"); a != (result{stdout: "pod/web labeled\npod/web2 labeled\n"}) {
		t.Errorf("label: %+v", a)
	}
	if a := s.runWith(text, "delete", "-f", "-"); a != (result{stdout: "pod/web deleted\npod/web2 deleted\n"}) {
		t.Errorf("delete: %+v", a)
	}
}

func TestWaitReturnsWhenConditionIsMet(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	done := make(chan result, 1)
	go func() { done <- s.run("wait", "--for=condition=ready", "pod/web", "pod/web2", "--timeout", "10s") }()
	select {
	case a := <-done:
		t.Fatalf("wait returned before the condition was met: %+v", a)
	case <-time.After(100 * time.Millisecond):
	}
	f.setPod(webPod("web2", "n2", true))
	if a := <-done; a.status != 0 || a.stdout != "pod/web condition met\npod/web2 condition met\n" {
		t.Errorf("wait: %+v", a)
	}
	s.ok("wait", "--for=condition=Available=false", "deployment", "site")
	s.ok("wait", "--for=delete", "pod/nope")
	s.ok("wait", "--for=condition=Ready", "pods", "-l", "app=web")
	s.ok("wait", "--for=jsonpath={.spec.nodeName}=n1", "pod/web")
	s.ok("wait", "--for=jsonpath={.status.conditions[?(@.type==\"Ready\")].status}=True", "pod/web")
	s.ok("wait", "--for=jsonpath={.status.podIP}", "pod/web")
	if a := s.run("wait", "--for=condition=Ready=False", "pod/web", "--timeout=50ms"); a.status != 1 ||
		!strings.Contains(a.stderr, "timed out after 50ms waiting for condition=Ready=False of pod/web") {
		t.Errorf("wait that times out: %+v", a)
	}
	if a := s.run("wait", "--for=condition=Ready", "pod/nope"); a.status != 1 || !strings.Contains(a.stderr, `pod "nope" not found`) {
		t.Errorf("wait for a missing object: %+v", a)
	}
	if a := s.run("wait", "--for=condition=Ready", "pods", "-l", "app=nope"); a.status != 1 || !strings.Contains(a.stderr, "nothing matches") {
		t.Errorf("wait without matching objects: %+v", a)
	}
	go func() { done <- s.run("wait", "--for=create", "pod/late") }()
	f.setPod(webPod("late", "n1", true))
	if a := <-done; a.status != 0 {
		t.Errorf("wait --for=create: %+v", a)
	}
}

// streamWithContext replaces the context of a stream.
type streamWithContext struct {
	grpc.ServerStream
	ctx context.Context
}

func (s streamWithContext) Context() context.Context { return s.ctx }

func TestWatchResumesAfterCoordinatorRestart(t *testing.T) {
	t.Parallel()
	f := aCluster(t)
	var watches atomic.Int32
	broken := make(chan struct{})
	const method = musterv1.PodService_WatchPods_FullMethodName
	f.interceptStreams(method, func(stream grpc.ServerStream, serve func(grpc.ServerStream) error) error {
		n := watches.Add(1)
		if n > 2 {
			return serve(stream)
		}
		if n == 2 {
			defer close(broken)
		}
		// The API sends the whole initial list even if the context has ended.
		ctx, cancel := context.WithTimeout(stream.Context(), 50*time.Millisecond)
		defer cancel()
		_ = serve(streamWithContext{stream, ctx})
		return status.Error(codes.Unavailable, "the coordinator is stopping")
	})
	s := newShell(t, f)
	done := make(chan result, 1)
	go func() { done <- s.run("wait", "--for=condition=Ready", "pod/web2", "--timeout", "15s") }()
	select {
	case <-broken:
	case a := <-done:
		t.Fatalf("wait returned after %d watches: %+v", watches.Load(), a)
	}
	f.setPod(webPod("web2", "n2", true))
	if a := <-done; a.status != 0 {
		t.Errorf("wait: %+v", a)
	}
}

func TestGetWatchPrintsListAndThenChanges(t *testing.T) {
	testenv.Slow(t, "waits for a timeout")
	t.Parallel()
	f := aCluster(t)
	s := newShell(t, f)
	stdout, _, stop := s.background("get", "pods", "web2", "-w")
	defer stop()
	eventually(t, stdout, `(?m)^web2 +0/1 .*\n`)
	f.setPod(webPod("web2", "n2", true))
	eventually(t, stdout, `(?m)^web2 +1/1 .*\n`)
	sameWords(t, "get -w", stdout.String(), "NAME READY STATUS RESTARTS AGE",
		"web2 0/1 Running 2 (12m ago) 15m", "web2 1/1 Running 2 (12m ago) 15m")
	if a := s.run("get", "pods", "web2", "-w", "--timeout", "2s"); a.status != 0 || !strings.Contains(a.stdout, "\nweb2 ") {
		t.Errorf("get -w after --timeout: %+v", a)
	}
}

func TestLogsPassesFlagsToAPI(t *testing.T) {
	s := newShell(t, aCluster(t))
	if got := s.ok("logs", "web"); got != "container=main previous=false follow=false tail=0 since=0s\n" {
		t.Errorf("logs: %q", got)
	}
	if got := s.ok("logs", "pod/web", "-c", "main", "--previous", "--tail=5", "--since",
		"1m"); got != "container=main previous=true follow=false tail=5 since=1m0s\n" {
		t.Errorf("logs with flags: %q", got)
	}
}

func TestLogsWithASelectorPrintsEachMatchingPod(t *testing.T) {
	f := newCluster(t)
	f.setNode(readyNode())
	for name, group := range map[string]string{"web": "w", "broken": "w", "chunks1": "c", "chunks2": "c"} {
		p := webPod(name, "n1", true)
		p.Meta.Labels = map[string]string{"app": name, "group": group}
		p.Spec.InitContainers = []*musterv1.Container{{Name: "init"}}
		p.Spec.Containers = []*musterv1.Container{{Name: "main"}, {Name: "side"}}
		f.setPod(p)
	}
	line := func(container string, tail int) string {
		return fmt.Sprintf("container=%s previous=false follow=false tail=%d since=0s\n", container, tail)
	}
	s := newShell(t, f)
	for args, want := range map[string]struct {
		stdout, stderr string
		status         int
	}{
		"-l app=web":                         {stdout: line("main", 10)},
		"-l app=web --tail -1":               {stdout: line("main", 0)},
		"-l app=web --tail 3 -c side":        {stdout: line("side", 3)},
		"web --all-containers":               {stdout: line("init", 0) + line("main", 0) + line("side", 0)},
		"-l group=c":                         {stdout: "chunks1 one\ntwo\nchunks2 one\ntwo\n"},
		"-l app=chunks1 --prefix":            {stdout: "[pod/chunks1/main] chunks1 one\n[pod/chunks1/main] two\n"},
		"-l app=none":                        {stderr: "No pods match app=none in namespace default"},
		"-l group=w":                         {stdout: line("main", 10), stderr: "[pod/broken/main] ", status: 1},
		"-l group=c -f --all-containers":     {stderr: "6 logs, but the limit is 5", status: 2},
		"-l group=c -f --max-log-requests 1": {stderr: "2 logs, but the limit is 1", status: 2},
	} {
		got := s.run(strings.Fields("logs " + args)...)
		if got.stdout != want.stdout || !strings.Contains(got.stderr, want.stderr) || got.status != want.status {
			t.Errorf("logs %s: got %+v, want %+v", args, got, want)
		}
	}
	stdout, _, stop := s.background("logs", "-l", "group=c", "-f")
	defer stop()
	for start := time.Now(); strings.Count(stdout.String(), " one\n") < 2; time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			t.Fatalf("-f printed %q, want a line of each pod", stdout.String())
		}
	}
}

func TestTokenCreatePrintsOnlyTheToken(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	if got := s.ok("token", "create"); got != "muster:v1:hash:id:secret\n" {
		t.Errorf("token create: %q", got)
	}
	if c := called[*musterv1.CreateTokenRequest](f); c[0].GetRole() != musterv1.Role_ROLE_NODE ||
		c[0].GetUses() != 1 || c[0].GetTtl().AsDuration() != time.Hour {
		t.Errorf("the default request is %v, want one agent for an hour", c[0])
	}
	s.ok("token", "create", "--role", "viewer", "--ttl", "5m", "--uses", "3")
	if c := called[*musterv1.CreateTokenRequest](f); c[1].GetRole() != musterv1.Role_ROLE_VIEWER ||
		c[1].GetUses() != 3 || c[1].GetTtl().AsDuration() != 5*time.Minute {
		t.Errorf("unexpected request %v", c[1])
	}
	sameWords(t, "token list", s.ok("token", "list"), "ID ROLE USES LEFT EXPIRES IN AGE NAME EPHEMERAL",
		"id node 1 59m 13m <none> true", "named viewer unlimited 59m <unknown> ada false")
	if got := s.ok("token", "revoke", "id"); got != "token id revoked\n" {
		t.Errorf("token revoke: %q", got)
	}
}

func TestCleanScaleInIsNotShownAsALoss(t *testing.T) {
	f := aCluster(t)
	n := readyNode()
	n.Info.Ephemeral, n.Info.ShuttingDown = true, true
	n.Status.Verdict, n.Status.Cause = musterv1.NodeVerdict_NODE_VERDICT_LOST, "n1 has not answered"
	f.setNode(n)
	s := newShell(t, f)
	for _, command := range []string{"describe", "why"} {
		got := s.ok(command, "node/n1")
		if !strings.Contains(got, "will be deleted") || strings.Contains(got, "not answered") || strings.Contains(got, "Lost since") {
			t.Errorf("%s:\n%s", command, got)
		}
	}
}

func TestCordonAndScaleKeepOtherFields(t *testing.T) {
	f := aCluster(t)
	inZone := readyNode()
	inZone.Meta.Labels = map[string]string{"zone": "a"}
	f.setNode(inZone)
	revision := f.node("n1").Revision
	s := newShell(t, f)
	if got := s.ok("cordon", "n1", "node/n2"); got != "node/n1 cordoned\nnode/n2 already cordoned\n" {
		t.Errorf("cordon: %q", got)
	}
	n := called[*musterv1.UpdateNodeRequest](f)[0].GetNode()
	if !n.GetUnschedulable() || n.GetMeta().GetLabels()["zone"] != "a" || n.GetMeta().GetRevision() != revision {
		t.Errorf("the node is written as %v: labels and revision must stay", n)
	}
	if got := s.ok("uncordon", "n1"); got != "node/n1 uncordoned\n" {
		t.Errorf("uncordon: %q", got)
	}
	if got := s.ok("scale", "deployment/site", "--replicas", "0"); got != "deployment/site scaled\n" {
		t.Errorf("scale: %q", got)
	}
	if d := called[*musterv1.UpdateDeploymentRequest](f)[0].GetDeployment(); d.GetSpec().Replicas == nil ||
		d.GetSpec().GetReplicas() != 0 || d.GetSpec().GetSelector() == nil {
		t.Errorf("the deployment is written as %v", d)
	}
}

func TestDescribeShowsProbesConditionsAndEvents(t *testing.T) {
	f := aCluster(t)
	p := webPod("web", "n1", true)
	p.Spec.Containers[0].Liveness = &musterv1.Probe{
		Handler: &musterv1.Probe_HttpGet{
			HttpGet: &musterv1.HttpGetAction{Path: "/healthz", Port: &musterv1.PortReference{Port: &musterv1.PortReference_Name{Name: "http"}}},
		},
		Period: seconds(1), Timeout: seconds(1), SuccessThreshold: 1, FailureThreshold: 3,
	}
	f.setPod(p)
	s := newShell(t, f)
	out := s.ok("describe", "pod", "web")
	for _, want := range []string{
		"Node:            n1", "Last State:", "Terminated: Error, signal 9",
		"HTTP GET :http/healthz delay=0s timeout=1s period=1s success=1 failure=3",
		"failure for 13m, last: failure in 1.2ms", "Ready  True", "Warning  Unhealthy  11m (x3 over 14m)  agent  Liveness probe failed: no",
	} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), strings.Join(strings.Fields(want), " ")) {
			t.Errorf("describe pod lacks %q:\n%s", want, out)
		}
	}
	out = s.ok("describe", "node/n1")
	for _, want := range []string{
		"Verdict: Ready since", "Lease: open", "Late Probes: <unknown>", "data db 1/1 Running", "default web 1/1 Running",
	} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("describe node lacks %q:\n%s", want, out)
		}
	}
	out = s.ok("describe", "deploy", "site")
	for _, want := range []string{"Replicas: 3 desired, 3 total, 3 updated, 2 ready", "Available False", "Events: <none>"} {
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("describe deployment lacks %q:\n%s", want, out)
		}
	}
}

func TestObjectsHaveKubernetesShape(t *testing.T) {
	testenv.Slow(t, "runs a command for each field")
	f := aCluster(t)
	p := webPod("full", "n1", true)
	p.Meta.DeleteTime, p.Meta.DeleteGrace = timestamppb.New(time.Date(2026, 1, 2, 3, 4, 5, 600e6, time.UTC)), seconds(2)
	p.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "u"}
	p.Status.Fence = musterv1.FenceMode_FENCE_MODE_KERNEL
	c := p.Spec.Containers[0]
	c.Env = []*musterv1.EnvVar{{Name: "IP", FieldPath: "status.podIP"}, {Name: "A", Value: "b"}}
	c.Requests = &musterv1.ResourceList{MilliCpu: 100, MemoryBytes: 1 << 20}
	c.Liveness = &musterv1.Probe{
		Handler: &musterv1.Probe_TcpSocket{TcpSocket: &musterv1.TcpSocketAction{
			Port: &musterv1.PortReference{Port: &musterv1.PortReference_Number{Number: 80}},
		}},
		Period: seconds(0.2), Timeout: seconds(1), SuccessThreshold: 1, FailureThreshold: 3,
	}
	p.Spec.TerminationGrace = seconds(0)
	f.setPod(p)
	s := newShell(t, f)
	for path, want := range map[string]string{
		"pod/full .apiVersion":                                                "v1",
		"pod/full .kind":                                                      "Pod",
		"pod/full .metadata.namespace":                                        "default",
		"pod/full .metadata.uid":                                              "uid-full",
		"pod/full .metadata.resourceVersion":                                  fmt.Sprint(f.pod("default", "full").Revision),
		"pod/full .metadata.labels.app":                                       "web",
		"pod/full .metadata.deletionTimestamp":                                "2026-01-02T03:04:05.6Z",
		"pod/full .metadata.deletionGracePeriodSeconds":                       "2",
		"pod/full .metadata.ownerReferences[0].name":                          "site",
		"pod/full .spec.nodeName":                                             "n1",
		"pod/full .spec.terminationGracePeriodSeconds":                        "0",
		"pod/full .spec.containers[0].env[0].valueFrom.fieldRef.fieldPath":    "status.podIP",
		"pod/full .spec.containers[0].env[1].value":                           "b",
		"pod/full .spec.containers[0].resources.requests.cpu":                 "100m",
		"pod/full .spec.containers[0].livenessProbe.tcpSocket.port":           "80",
		"pod/full .spec.containers[0].livenessProbe.periodSeconds":            "1",
		"pod/full .status.phase":                                              "Running",
		"pod/full .status.podIP":                                              "127.77.1.1",
		`pod/full .status.conditions[?(@.type=="Ready")].status`:              "True",
		"pod/full .status.containerStatuses[0].ready":                         "true",
		"pod/full .status.containerStatuses[0].started":                       "true",
		"pod/full .status.containerStatuses[0].restartCount":                  "2",
		"pod/full .status.containerStatuses[0].containerID":                   "process://1",
		"pod/full .status.containerStatuses[0].lastState.terminated.exitCode": "137",
		"pod/full .status.muster.fence":                                       "kernel",
		"pod/full .status.muster.epoch":                                       fmt.Sprint(f.pod("default", "full").Epoch),
		"pod/web2 .status.containerStatuses[0].ready":                         "false",
		"node/n1 .kind": "Node",
		`node/n1 .status.conditions[?(@.type=="Ready")].status`:      "True",
		`node/n2 .status.conditions[?(@.type=="Ready")].status`:      "Unknown",
		`node/n2 .status.conditions[?(@.type=="Ready")].reason`:      "Lost",
		"node/n2 .spec.unschedulable":                                "true",
		"node/n1 .spec.unschedulable":                                "false",
		`node/n1 .status.addresses[?(@.type=="InternalIP")].address`: "10.0.0.1",
		"node/n1 .status.muster.verdict":                             "Ready",
		"node/n1 .status.muster.member":                              "alive",
		"node/n1 .status.muster.session":                             "up",
		"node/n1 .status.muster.lease":                               "open",
		"node/n1 .status.muster.isolation":                           "full",
		"deploy/site .apiVersion":                                    "apps/v1",
		"deploy/site .spec.replicas":                                 "3",
		"deploy/site .spec.selector.matchLabels.app":                 "web",
		"deploy/site .status.readyReplicas":                          "2",
		"deploy/site .status.unavailableReplicas":                    "1",
	} {
		object, expr, _ := strings.Cut(path, " ")
		if got := s.ok("get", object, "-o", "jsonpath={"+expr+"}"); got != want {
			t.Errorf("%s = %q, want %q", path, got, want)
		}
	}
	e := decode[struct{ Items []map[string]any }](t, s.ok("get", "events", "-o", "json")).Items[0]
	o := e["involvedObject"].(map[string]any)
	if e["kind"] != "Event" || e["reason"] != "Unhealthy" || e["count"] != 3.0 || e["firstTimestamp"] == nil ||
		e["lastTimestamp"] == nil || o["kind"] != "Pod" || o["name"] != "web" {
		t.Errorf("event = %v", e)
	}
	if list := decode[map[string]any](t, s.ok("get", "pods", "-o", "json")); list["kind"] != "List" ||
		list["metadata"].(map[string]any)["resourceVersion"] == "" {
		t.Errorf("a list of pods: %v", list)
	}
	if y := s.ok("get", "pod", "web", "-o", "yaml"); !strings.HasPrefix(y, "apiVersion: v1\nkind: Pod\nmetadata:\n") {
		t.Errorf("-o yaml: %s", y)
	}
}

func TestDeferredRestartsAreShownAndResumed(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	if got := s.ok("resume", "deployment/site"); got != "deployment/site: restarts resumed, one at a time\n" {
		t.Errorf("resume: %q", got)
	}
	var d *musterv1.Deployment
	for want, change := range map[string]func(){
		"on":  func() {},
		"off": func() { d.Meta.Annotations = map[string]string{spec.AnnotationRestartLimit: "off"} },
		"deferring": func() {
			d.Status.Conditions = []*musterv1.Condition{{Type: "RestartsDeferred", Status: musterv1.ConditionStatus_CONDITION_STATUS_TRUE}}
		},
	} {
		d = siteDeployment()
		change()
		f.setDeployment(d)
		if got := s.ok("get", "deployment", "site", "-o", "wide"); !strings.HasSuffix(strings.TrimSpace(got), " "+want) {
			t.Errorf("want %s: %q", want, got)
		}
		if got := s.ok("describe", "deployment", "site"); !strings.Contains(got, "Restart Limiter:") || !strings.Contains(got, want) {
			t.Errorf("want %s: %s", want, got)
		}
	}
}

func TestNodeCommandsShowAPartitionAndBlockedPaths(t *testing.T) {
	f := aCluster(t)
	node := readyNode()
	status := node.GetStatus()
	status.Verdict = musterv1.NodeVerdict_NODE_VERDICT_PARTITIONED
	status.Cause = "evidence"
	status.Paths = &musterv1.NodePaths{Message: "open port 7704", Blocked: []*musterv1.BlockedPath{{
		Path: musterv1.NodePath_NODE_PATH_GUARD, Direction: musterv1.PathDirection_PATH_DIRECTION_FROM_NODES,
	}}}
	f.setNode(node)
	s := newShell(t, f)
	for command, want := range map[string]string{
		"get nodes":         "n1 Partitioned,NetworkBlocked open",
		"get nodes -o wide": "evidence; open port 7704",
		"describe node n1":  "Cause: evidence NetworkBlocked: open port 7704",
		"get node n1 -o jsonpath={.status.conditions[*].type}":   "Ready NetworkBlocked",
		"get node n1 -o jsonpath={.status.conditions[*].status}": "False True",
		"get node n1 -o jsonpath={.status.conditions[0].reason}": "Partitioned",
	} {
		out := s.ok(strings.Fields(command)...)
		if !strings.Contains(strings.Join(strings.Fields(out), " "), want) {
			t.Errorf("%s lacks %q:\n%s", command, want, out)
		}
	}
}
