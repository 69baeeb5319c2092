package objects

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestRolloutStatusMatchesKubectl(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	f.editSite(func(d *musterv1.Deployment) {
		d.Meta.Generation, d.Status = 2, &musterv1.DeploymentStatus{ObservedGeneration: 1}
	})
	// say sets the status of the Deployment and returns the output of "rollout status".
	say := func(st *musterv1.DeploymentStatus) string {
		t.Helper()
		f.editSite(func(d *musterv1.Deployment) { d.Status = st })
		return s.ok("rollout", "status", "deployment/site", "--watch=false")
	}
	for _, c := range []struct {
		st   *musterv1.DeploymentStatus
		want string
	}{
		{&musterv1.DeploymentStatus{ObservedGeneration: 1}, "Waiting for deployment spec update to be observed...\n"},
		{&musterv1.DeploymentStatus{ObservedGeneration: 2, Replicas: 4, UpdatedReplicas: 1, AvailableReplicas: 3},
			"Waiting for deployment \"site\" rollout to finish: 1 out of 3 new replicas have been updated...\n"},
		{&musterv1.DeploymentStatus{ObservedGeneration: 2, Replicas: 4, UpdatedReplicas: 3, AvailableReplicas: 3},
			"Waiting for deployment \"site\" rollout to finish: 1 old replicas are pending termination...\n"},
		{&musterv1.DeploymentStatus{ObservedGeneration: 2, Replicas: 3, UpdatedReplicas: 3, AvailableReplicas: 2},
			"Waiting for deployment \"site\" rollout to finish: 2 of 3 updated replicas are available...\n"},
		{
			&musterv1.DeploymentStatus{ObservedGeneration: 2, Replicas: 3, UpdatedReplicas: 3, AvailableReplicas: 3},
			"deployment \"site\" successfully rolled out\n",
		},
	} {
		if got := say(c.st); got != c.want {
			t.Errorf("%v: %q, want %q", c.st, got, c.want)
		}
	}
	f.editSite(func(d *musterv1.Deployment) { d.Status.AvailableReplicas, d.Status.Revision = 2, 7 })
	stdout, _, stop := s.background("rollout", "status", "deploy", "site")
	eventually(t, stdout, "2 of 3")
	f.editSite(func(d *musterv1.Deployment) { d.Status.AvailableReplicas = 3 })
	eventually(t, stdout, "rolled out\n")
	want := "Waiting for deployment \"site\" rollout to finish: 2 of 3 updated replicas are available...\n" +
		"deployment \"site\" successfully rolled out\n"
	if code := stop(); code != 0 || stdout.String() != want {
		t.Errorf("watched status: exit %d, %q, want %q", code, stdout, want)
	}
	s.ok("rollout", "status", "deploy", "site")
	f.editSite(func(d *musterv1.Deployment) { d.Status.AvailableReplicas = 2 })
	if a := s.run("rollout", "status", "deployment/site", "--timeout", "50ms"); a.status != 1 ||
		!strings.Contains(a.stderr, `timed out after 50ms waiting for deployment "site"`) {
		t.Errorf("--timeout: %d %q", a.status, a.stderr)
	}
	if a := s.run("rollout", "status", "deployment/site", "--revision", "6"); a.status != 1 ||
		!strings.Contains(a.stderr, "desired revision (6) is different from the running revision (7)") {
		t.Errorf("--revision: %d %q", a.status, a.stderr)
	}
	f.editSite(func(d *musterv1.Deployment) {
		d.Status.Conditions = []*musterv1.Condition{
			{Type: "Progressing", Status: musterv1.ConditionStatus_CONDITION_STATUS_FALSE, Reason: "ProgressDeadlineExceeded"},
		}
	})
	if a := s.run("rollout", "status", "deployment/site"); a.status != 1 ||
		!strings.Contains(a.stderr, `deployment "site" exceeded its progress deadline`) {
		t.Errorf("progress deadline exceeded: %d %q", a.status, a.stderr)
	}
}

func TestRolloutPauseResumeRestartAndConditionalScale(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	refuse := func(want string, args ...string) {
		t.Helper()
		if a := s.run(args...); a.status != 1 || !strings.Contains(a.stderr, want) || a.stdout != "" {
			t.Errorf("%v: %d %q %q, want %q", args, a.status, a.stdout, a.stderr, want)
		}
	}
	do := func(want string, args ...string) {
		t.Helper()
		if got := s.ok(args...); got != want+"\n" {
			t.Errorf("%v: %q, want %q", args, got, want)
		}
	}
	refuse("is not paused", "rollout", "resume", "deployment/site")
	do("deployment/site paused", "rollout", "pause", "deployment/site")
	refuse("is already paused", "rollout", "pause", "deployment/site")
	refuse("can't restart paused", "rollout", "restart", "deployment/site")
	do("deployment/site resumed", "rollout", "resume", "deployment/site")
	do("deployment/site restarted", "rollout", "restart", "deployment/site")
	at := f.site().GetSpec().GetTemplate().GetAnnotations()[spec.AnnotationRestartedAt]
	if when, err := time.Parse(time.RFC3339, at); err != nil || time.Since(when) > time.Minute {
		t.Errorf("restarted at %q: %v", at, err)
	}
	refuse("expected replicas to be 9, was 3", "scale", "deployment/site", "--replicas", "2", "--current-replicas", "9")
	do("deployment/site scaled", "scale", "deployment/site", "--replicas", "2", "--current-replicas", "3")
	do("deployment/site scaled", "scale", "deployment/site", "--replicas", "2")
}

func TestRolloutHistoryAndUndo(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	if a := s.run("rollout", "undo", "deployment/site"); a.status != 1 ||
		!strings.Contains(a.stderr, `no rollout history found for deployment "site"`) {
		t.Errorf("without history: %d %q", a.status, a.stderr)
	}
	f.addRevision(2, "two", "a\nreason")
	f.addRevision(4, "four", "")
	f.addRevision(5, "five", "")
	sameWords(t, "history", s.ok("rollout", "history", "deployment/site"), "deployment/site",
		"REVISION CHANGE-CAUSE", "2 a reason", "4 <none>", "5 <none>")
	sameWords(t, "history of one", s.ok("rollout", "history", "deployment/site", "--revision", "4"),
		"deployment/site with revision #4", "Pod Template:", "Labels: app=web", "Container: main", "Command: four")
	if a := s.run("rollout", "history", "deployment/site", "--revision", "3"); a.status != 1 ||
		!strings.Contains(a.stderr, "unable to find specified revision 3 in history") {
		t.Errorf("unknown revision: %d %q", a.status, a.stderr)
	}
	runs := func() string {
		return f.site().GetSpec().GetTemplate().GetSpec().GetContainers()[0].GetCommand()[0]
	}
	if got := s.ok("rollout", "undo", "deployment/site"); got != "deployment/site rolled back\n" || runs() != "four" {
		t.Errorf("undo: %q, runs %s", got, runs())
	}
	if got := s.ok("rollout", "undo", "deployment/site", "--to-revision", "2"); got != "deployment/site rolled back\n" || runs() != "two" {
		t.Errorf("undo to 2: %q, runs %s", got, runs())
	}
	if got := f.site().GetMeta().GetAnnotations()[spec.AnnotationChangeCause]; got != "a\nreason" {
		t.Errorf("the cause after undo to 2 is %q, want that of 2", got)
	}
	if got := s.ok("rollout", "undo", "deployment/site",
		"--to-revision=2"); got != "deployment/site skipped rollback (current template already matches revision 2)\n" {
		t.Errorf("again: %q", got)
	}
	s.ok("rollout", "pause", "deployment/site")
	if a := s.run("rollout", "undo", "deployment/site"); a.status != 1 || !strings.Contains(a.stderr, "cannot rollback paused") {
		t.Errorf("while paused: %d %q", a.status, a.stderr)
	}
}

func TestDrainDryRunFailsIfTheServerIsUnavailable(t *testing.T) {
	f := aCluster(t)
	fail[*musterv1.EvictPodRequest](f, status.Error(codes.Unavailable, "no leader"))
	if got := newShell(t, f).run("drain", "n1", "--dry-run"); got.status == 0 || strings.Contains(got.stdout, "drained") {
		t.Errorf("%+v, want a failure", got)
	}
}

func TestADrainCordonsEvictsAndWaitsUntilThePodsHaveGone(t *testing.T) {
	t.Parallel()
	f := aCluster(t)
	owned := webPod("site-1", "n1", true)
	owned.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site"}
	f.setPod(owned)
	over := webPod("job", "n1", false)
	over.Status.Phase = musterv1.PodPhase_POD_PHASE_SUCCEEDED
	f.setPod(over)
	s := newShell(t, f)
	got := s.ok("drain", "node/n1", "--dry-run")
	for _, want := range []string{
		"node/n1 cordoned (server dry run)", "evicting pod default/site-1 (server dry run)",
		"moving pod data/db (server dry run)", "node/n1 drained (server dry run)",
	} {
		if !strings.Contains(got, want+"\n") {
			t.Errorf("dry run lacks %q:\n%s", want, got)
		}
	}
	if f.node("n1").User.Unschedulable || f.pod("default", "site-1") == nil {
		t.Error("a dry run has changed something")
	}
	got = s.ok("drain", "n1", "--ignore-daemonsets", "--force", "--grace-period", "3", "--timeout", "30s")
	for _, want := range []string{
		"node/n1 cordoned", "evicting pod default/site-1", "pod/site-1 evicted", "moving pod data/db", "pod/db moved",
		"moving pod default/web", "pod/web moved", "node/n1 drained",
	} {
		if strings.Count(got, want+"\n") != 1 {
			t.Errorf("want %q once:\n%s", want, got)
		}
	}
	if !f.node("n1").User.Unschedulable || f.pod("default", "site-1") != nil || f.pod("default", "web").Node() != "n2" ||
		f.pod("default", "job").Node() != "n1" {
		t.Error("not cordoned, or the pods are not where they should be")
	}
	if g := called[*musterv1.EvictPodRequest](f); g[len(g)-1].GetGrace().AsDuration() != 3*time.Second ||
		g[len(g)-1].GetNode() != "n1" || g[len(g)-1].GetUid() == "" {
		t.Errorf("unexpected request %v", g[len(g)-1])
	}
	s.shows("drain n1", `^node/n1 already cordoned\nnode/n1 raises no new alert until .*\nnode/n1 drained\nexit 0`)
}

func TestADrainStoresItsEndAfterTheEvictionsThatArePossible(t *testing.T) {
	t.Parallel()
	f := aCluster(t)
	s := newShell(t, f)
	wantLeft := func(want time.Duration) time.Time {
		t.Helper()
		end := f.node("n1").User.DrainEndTime
		if left := time.Until(end); (left - want).Abs() > time.Minute {
			t.Errorf("the drain ends in %v, want %v", left, want)
		}
		return end.Local()
	}
	s.ok("drain", "n1", "--pod-selector", "app=none")
	wantLeft(30 * time.Minute)

	fail[*musterv1.EvictPodRequest](f, withReason(codes.FailedPrecondition, "it fits on no other node", "NO_OTHER_NODE"))
	s.shows("drain n1 --for 4h", `(?s)raises no new alert until.*cannot be evicted.*exit 1`)
	end := wantLeft(4 * time.Hour)
	s.shows("get nodes", regexp.QuoteMeta(end.Format(time.RFC3339)))
	s.shows("describe node n1", "Drain End: +"+end.Format(time.DateTime))
	s.shows("get node n1 -o json", `"drain_end": "`+end.UTC().Format(time.RFC3339))
	s.shows("drain n1 --for 31d", `(?s)--for 744h0m0s: must be from 1s.*exit 2`)

	s.ok("uncordon", "n1")
	s.shows("get node n1", `<none>\nexit 0`)
}

func TestCordonPrintsTheEndOfADrainOnlyIfItHasBegunOne(t *testing.T) {
	t.Parallel()
	f := aCluster(t)
	empty := readyNode()
	empty.Meta.Name = "n3"
	f.setNode(empty)
	s := newShell(t, f)
	s.shows("cordon n1", `^node/n1 cordoned\nexit 0`)
	got := s.run("cordon", "n3")
	end := f.node("n3").User.DrainEndTime.Local().Format(time.RFC3339)
	if got.stdout != "node/n3 cordoned\n" || got.stderr != "node/n3 raises no new alert until "+end+", the end of its drain\n" {
		t.Errorf("the cordon of an empty node prints %+v", got)
	}
	s.shows("cordon n3", `^node/n3 already cordoned\nexit 0`)
	s.shows("uncordon n3", `^node/n3 uncordoned\nexit 0`)
	s.shows("drain n3 --for 1h", `^node/n3 cordoned\nnode/n3 raises no new alert until [^\n]*\nnode/n3 drained\nexit 0`)
}

func TestDrainRetriesBudgetRefusalsAndReportsRemainingPods(t *testing.T) {
	testenv.Slow(t, "waits for retries and a timeout")
	t.Parallel()
	f := aCluster(t)
	s := newShell(t, f)
	refusals := 2
	refusal := withReason(codes.FailedPrecondition,
		`cannot evict pod default/web: it would violate the disruption budget "b": 1 of 2 expected pods are healthy, 1 must be`,
		"DISRUPTION_BUDGET")
	intercept(f, func(r *musterv1.EvictPodRequest) (proto.Message, error) {
		if r.GetName() == "web" && refusals > 0 {
			refusals--
			return nil, refusal
		}
		return nil, nil
	})
	a := s.run("drain", "n1")
	if a.status != 0 || strings.Count(a.stderr, `the disruption budget "b"`) != 1 ||
		!strings.Contains(a.stdout, "pod/web moved\nnode/n1 raises no new alert") {
		t.Errorf("%d\n%s\n%s", a.status, a.stdout, a.stderr)
	}
	f.setPod(webPod("web", "n1", true))
	set(f, &refusals, 1<<30)
	a = s.run("drain", "n1", "--timeout", "2s")
	if a.status != 1 ||
		!strings.Contains(a.stderr, "node/n1 is cordoned, but not drained: 1 pods are left after --timeout 2s\ncannot evict pod default/web") ||
		!strings.Contains(a.stderr, "1 of 2 expected pods are healthy, 1 must be") {
		t.Errorf("at the timeout: %d\n%s", a.status, a.stderr)
	}
	// Drain does not wait for a pod that fits on no other node.
	fail[*musterv1.EvictPodRequest](f,
		withReason(codes.FailedPrecondition, "pod default/web fits on no other node: 0/2 nodes fit: 2 cordoned", "NO_OTHER_NODE"))
	a = s.run("drain", "n1")
	if a.status != 1 || !strings.Contains(a.stderr, "1 pods are left and cannot be evicted\npod default/web") ||
		strings.Count(a.stderr, "fits on no other node") != 1 {
		t.Errorf("with no other node: %d\n%s", a.status, a.stderr)
	}
}

func TestDrainSkipsPodThatFinishesDuringEviction(t *testing.T) {
	testenv.Slow(t, "waits for a drain")
	t.Parallel()
	f := aCluster(t)
	s := newShell(t, f)
	fail[*musterv1.EvictPodRequest](f, withReason(codes.FailedPrecondition, "it has finished: there is nothing to move", "FINISHED"))
	if a := s.run("drain", "n1"); a.status != 0 || a.stderr != "" || strings.Contains(a.stdout, "pod") {
		t.Errorf("before the eviction: %d\n%s\n%s", a.status, a.stdout, a.stderr)
	}
	// The eviction is accepted, but the pod finishes before it has moved.
	intercept(f, func(r *musterv1.EvictPodRequest) (proto.Message, error) {
		over := webPod(r.GetName(), "n1", false)
		over.Meta.Namespace, over.Status.Phase = r.GetNamespace(), musterv1.PodPhase_POD_PHASE_SUCCEEDED
		f.setPod(over)
		return &musterv1.EvictPodResponse{Eviction: musterv1.Eviction_EVICTION_MOVE}, nil
	})
	if a := s.run("drain", "n1", "--timeout", "20s"); a.status != 0 || a.stderr != "" || strings.Contains(a.stdout, "moved") {
		t.Errorf("after the eviction: %d\n%s\n%s", a.status, a.stdout, a.stderr)
	}
}

func TestDrainNeedsFlagForPodsWithEmptyDir(t *testing.T) {
	testenv.Slow(t, "waits for two drains")
	t.Parallel()
	f := aCluster(t)
	p := webPod("web", "n1", true)
	p.Spec.Volumes = []*musterv1.Volume{{Name: "tmp", EmptyDir: &musterv1.EmptyDir{}}}
	f.setPod(p)
	s := newShell(t, f)
	a := s.run("drain", "n1")
	if a.status != 1 || !strings.Contains(a.stderr, "use --delete-emptydir-data to override): default/web") ||
		len(called[*musterv1.EvictPodRequest](f)) != 0 {
		t.Errorf("%d %q", a.status, a.stderr)
	}
	s.ok("drain", "n1", "--pod-selector", "app=db")
	if f.pod("default", "web").Node() != "n1" || f.pod("data", "db").Node() != "n2" {
		t.Error("--pod-selector: other pods have moved")
	}
	s.ok("drain", "n1", "--delete-emptydir-data")
}

func TestDrainNeedsForceForPodsWithLocalData(t *testing.T) {
	testenv.Slow(t, "waits for a drain")
	t.Parallel()
	f := aCluster(t)
	p := webPod("web", "n1", true)
	p.Meta.Owner = nil
	p.Spec.Volumes = []*musterv1.Volume{{Name: "data", HostPath: "/srv/db"}, {Name: "tmp", EmptyDir: &musterv1.EmptyDir{}}}
	p.Spec.Containers[0].Mounts = []*musterv1.VolumeMount{{Volume: "data", Path: "/data"}}
	f.setPod(p)
	s := newShell(t, f)
	const want = "(use --force to override): default/web (/srv/db, the emptyDir \"tmp\")"
	if a := s.run("drain", "n1"); !strings.Contains(a.stderr, want) || !strings.Contains(a.stderr, "--delete-emptydir-data") {
		t.Errorf("without flags: %q, want both problems", a.stderr)
	}
	a := s.run("drain", "n1", "--delete-emptydir-data")
	if a.status != 1 || !strings.Contains(a.stderr, want) || len(called[*musterv1.EvictPodRequest](f)) != 0 {
		t.Fatalf("without --force: %d %q", a.status, a.stderr)
	}
	s.ok("drain", "n1", "--delete-emptydir-data", "--force")
	if !called[*musterv1.EvictPodRequest](f)[0].GetForce() {
		t.Error("the request does not have the field force")
	}
}

func TestBudgetsAreAppliedShownDescribedAndDeleted(t *testing.T) {
	f := aCluster(t)
	s := newShell(t, f)
	apply := func(text string) string {
		t.Helper()
		file := filepath.Join(t.TempDir(), "b.json")
		text = fmt.Sprintf(`{"apiVersion":"policy/v1","kind":"PodDisruptionBudget","metadata":{"name":"b"},"spec":%s}`, text)
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return s.ok("apply", "-f", file)
	}
	if got := apply(`{"minAvailable":"50%","selector":{"matchLabels":{"app":"web"}}}`); got != "poddisruptionbudget/b created\n" {
		t.Errorf("apply: %q", got)
	}
	f.editSite(func(d *musterv1.Deployment) { d.Spec.Replicas = new(int32(4)) })
	for name, ready := range map[string]bool{"web": true, "web2": false, "web3": true, "web4": true} {
		p := webPod(name, "n1", ready)
		p.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "uid-site"}
		f.setPod(p)
	}
	withoutAge := func(table string) string { return regexp.MustCompile(`\b\d+s\b`).ReplaceAllString(table, "new") }
	sameWords(t, "get", withoutAge(s.ok("get", "pdb")), "NAME MIN AVAILABLE MAX UNAVAILABLE ALLOWED DISRUPTIONS AGE", "b 50% N/A 1 new")
	sameWords(t, "get -o wide", withoutAge(s.ok("get", "poddisruptionbudget", "b", "-o", "wide")),
		"NAME MIN AVAILABLE MAX UNAVAILABLE ALLOWED DISRUPTIONS AGE HEALTHY DESIRED EXPECTED SELECTOR", "b 50% N/A 1 new 3 2 4 app=web")
	if got := s.ok("get", "pdb", "b", "-o",
		"jsonpath={.apiVersion} {.spec.minAvailable} {.spec.selector.matchLabels.app} "+
			"{.status.disruptionsAllowed}"); got != "policy/v1 50% web 1" {
		t.Errorf("JSON: %q", got)
	}
	got := s.ok("describe", "pdb", "b")
	for _, want := range []string{"Min Available:    50%", "Max Unavailable:  N/A", "Allowed disruptions:", "Selector:"} {
		if !strings.Contains(got, want) {
			t.Errorf("describe lacks %q:\n%s", want, got)
		}
	}
	if got := apply(`{"maxUnavailable":0}`); got != "poddisruptionbudget/b configured\n" {
		t.Errorf("apply: %q", got)
	}
	if got := s.ok("delete", "pdb", "b"); got != "poddisruptionbudget/b deleted\n" || s.ok("get", "pdb", "-o", "name") != "" {
		t.Errorf("delete: %q", got)
	}
}

func TestDescribeShowsImagesOfPodTemplate(t *testing.T) {
	s := realShell(t)
	s.runWith(strings.Replace(stored, "command: [x]", "image: nginx", 1), "apply", "-f", "-")
	if out := s.ok("describe", "deployment/site"); !strings.Contains(strings.Join(strings.Fields(out), " "), "Container: c Image: nginx") {
		t.Errorf("the image is missing:\n%s", out)
	}
}
