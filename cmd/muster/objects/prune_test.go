package objects

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// repository is a directory of manifests, with an empty cluster to apply them to.
type repository struct {
	*shell
	cluster *cluster
	dir     string
}

// newRepository returns a repository with the check "stays" in stays.yaml.
func newRepository(t *testing.T) *repository {
	c := newCluster(t)
	set(c, &c.deleteAfter, -1)
	r := &repository{shell: newShell(t, c), cluster: c, dir: t.TempDir()}
	r.write("stays.yaml", ours("Check", "stays"))
	return r
}

// ours returns a manifest with the label team=a. metadata begins with the name.
func ours(kindName, metadata string) string {
	return oursWith(kindName, metadata, editable[kindName][1])
}

func oursWith(kindName, metadata, body string) string {
	return fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {labels: {team: a}, name: %s}, %s}",
		editable[kindName][0], kindName, metadata, body)
}

func (r *repository) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *repository) write(name string, documents ...string) {
	path := filepath.Join(r.dir, name)
	r.must(os.MkdirAll(filepath.Dir(path), 0o700))
	r.must(os.WriteFile(path, []byte(strings.Join(documents, "\n---\n")), 0o600))
}

// applyElsewhere applies manifests that the directory lacks, as if their file was removed
// afterwards.
func (r *repository) applyElsewhere(documents ...string) {
	r.t.Helper()
	r.want(r.runWith(strings.Join(documents, "\n---\n"), "apply", "-f", "-"), 0)
}

// sync runs apply or diff for the directory, with pruning.
func (r *repository) sync(verb string, flags ...string) result {
	return r.run(append([]string{verb, "-f", r.dir, "--prune", "-l", "team=a"}, flags...)...)
}

// want checks the exit status, and that the output has the texts. A text that begins with "!" must
// be absent.
func (r *repository) want(got result, exit int, texts ...string) {
	r.t.Helper()
	if got.status != exit {
		r.t.Errorf("want exit %d, got %+v", exit, got)
	}
	for _, text := range texts {
		text, absent := strings.CutPrefix(text, "!")
		if strings.Contains(got.stdout+got.stderr, text) == absent {
			r.t.Errorf("%q: want absent=%v, got %+v", text, absent, got)
		}
	}
}

func (r *repository) wantNoDeletion() {
	r.t.Helper()
	for _, call := range called[proto.Message](r.cluster) {
		if name := string(proto.MessageName(call).Name()); strings.HasPrefix(name, "Delete") {
			r.t.Errorf("got %s %v", name, call)
		}
	}
}

// meddle labels a stored object, as another client would. Unlike a command, it works inside of
// intercept.
func (r *repository) meddle(k *kind.Kind, name string) {
	key := store.Key{Family: store.Family(k.Family), Name: name}
	if k.Namespaced {
		key.Namespace = "default"
	}
	stored, _, _ := store.Get[spec.Object](r.cluster.cache.View(), key)
	m := proto.CloneOf(k.ToProto(stored))
	m.GetMeta().Labels["other"] = "writer"
	r.cluster.write(objectWrite(k, m))
}

func TestEveryKindIsPrunedOrOnlyNamed(t *testing.T) {
	testenv.Slow(t, "starts a cluster for each kind")
	for _, k := range kind.All() {
		if k.Form == nil {
			continue
		}
		r := newRepository(t)
		ref := k.Singular() + "/x"
		r.write("x.yaml", ours(k.Name, "x"))
		r.want(r.sync("apply"), 0, ref+" created", "!pruned")
		r.want(r.sync("apply"), 0, ref+" unchanged", "!pruned")
		r.must(os.Remove(filepath.Join(r.dir, "x.yaml")))
		if k == kind.PersistentVolumeClaim || k == kind.StatefulSet || k == kind.Pod {
			r.want(r.sync("diff"), 0, ref+": warning: not pruned")
			r.want(r.sync("apply"), 0, ref+": warning: not pruned", `"muster delete `+ref+` -n default"`)
			r.wantNoDeletion()
			continue
		}
		r.want(r.sync("diff"), 1, "-kind: "+k.Name+"\n")
		r.want(r.sync("apply", "--dry-run=client"), 0, ref+" pruned (dry run)\n")
		r.want(r.sync("apply", "--dry-run=server"), 0, ref+" pruned (server dry run)\n")
		r.want(r.run("apply", "-f", r.dir, "-l", "team=a"), 0, "!pruned")
		r.wantNoDeletion()
		r.want(r.sync("apply"), 0, "check/stays unchanged\n"+ref+" pruned\n")
		if got := r.sync("diff"); got != (result{}) {
			t.Errorf("%s: diff after pruning: %+v", ref, got)
		}
	}
}

func TestASilenceIsPrunedWhateverNamespacesTheInputHas(t *testing.T) {
	t.Parallel()
	for _, others := range [][]string{nil, {ours("Check", "a, namespace: one"), ours("Check", "a, namespace: two")}} {
		r := newRepository(t)
		r.applyElsewhere(ours("Silence", "gone"), ours("Check", "x"), strings.Replace(ours("Silence", "theirs"), "team: a", "team: b", 1))
		r.write("stays.yaml", append(others, ours("Silence", "stays"))...)
		r.want(r.diffAsViewer(), 1, "live/Silence.gone")
		r.want(r.sync("apply"), 0, "silence/gone pruned\n", "check/x: warning: not pruned")
		r.want(r.run("get", "silences,checks", "-o", "name"), 0, "stays", "theirs", "check/x", "!gone")
	}
}

func TestEachKindInANamespaceThatTheInputLacksIsOnlyNamed(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	documents := []string{strings.Replace(ours("Check", "theirs, namespace: shop"), "team: a", "team: b", 1)}
	texts := []string{"!theirs"}
	for _, k := range kind.All() {
		if k.Form != nil && k.Namespaced {
			documents = append(documents, ours(k.Name, "x, namespace: shop"))
			texts = append(texts, `no object in the namespace shop: to delete it, run "muster delete `+k.Singular()+`/x -n shop"`)
		}
	}
	r.applyElsewhere(documents...)
	r.want(r.sync("apply"), 0, texts...)
	r.want(r.sync("diff"), 0, texts...)
	r.wantNoDeletion()
}

func TestAChainOfUsesStaysWithItsFirstUserAndIsPrunedInOrder(t *testing.T) {
	t.Parallel()
	type link struct{ ref, manifest string }
	pod := func(field string) string {
		return oursWith("Job", "x", "spec: {template: {spec: {"+field+", restartPolicy: Never, containers: [{name: c, command: [x]}]}}}")
	}
	for _, chain := range [][]link{
		{
			{"service/x", ours("Service", "x, annotations: {muster.dev/check: web}")},
			{"check/web", oursWith("Check", "web", `spec: {targets: ["http://192.0.2.1/"], dependsOn: db}`)},
			{"check/db", oursWith("Check", "db", checkWithSecret)},
			{"secret/key", ours("Secret", "key")},
		},
		{{"job/x", pod("subdomain: db")}, {"service/db", ours("Service", "db")}, {"endpoints/db", ours("Endpoints", "db")}},
		{{"job/x", pod("serviceAccountName: robot")}, {"serviceaccount/robot", ours("ServiceAccount", "robot")}},
	} {
		r := newRepository(t)
		r.write("x.yaml", chain[0].manifest)
		var kept []string
		pruned := chain[0].ref + " pruned\n"
		for i, used := range chain[1:] {
			r.applyElsewhere(used.manifest)
			kept = append(kept, used.ref+": warning: not pruned, because "+chain[i].ref+" uses it")
			pruned += used.ref + " pruned\n"
		}
		r.want(r.sync("diff"), 1, kept...)
		r.want(r.sync("apply"), 0, kept...)
		r.wantNoDeletion()
		r.must(os.Remove(filepath.Join(r.dir, "x.yaml")))
		r.want(r.sync("apply"), 0, pruned)
	}
}

func TestPruningNamesAllUsersAndDoesNotAdviseBreakingThem(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "db"))
	r.write("service.yaml", ours("Service", "db, annotations: {muster.dev/check: db}"))
	r.write("web.yaml", oursWith("Check", "web", `spec: {targets: ["http://192.0.2.1/"], dependsOn: db}`))
	r.want(r.sync("apply"), 0, "check/db: warning: not pruned, because check/web, service/db use it\n", "!muster delete")
}

func TestAStatefulSetThatIsOnlyNamedKeepsItsService(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.applyElsewhere(ours("Service", "db"), strings.Replace(ours("StatefulSet", "x"), "spec: {", "spec: {serviceName: db, ", 1))
	r.want(r.sync("apply"), 0, "service/db: warning: not pruned, because statefulset/x uses it")
}

func TestNeitherANoticeNorAUserInAnotherNamespaceKeepsACheck(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "x"))
	r.write("x.yaml", oursWith("Notice", "x", "spec: {type: Incident, checks: [x]}"),
		ours("Service", "x, namespace: other, annotations: {muster.dev/check: x}"))
	r.want(r.sync("apply"), 0, "check/x in namespace default pruned")
}

func TestPruningSaysWhichHistoryIsLost(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "x"), ours("Deployment", "x"), ours("CronJob", "x"))
	lost := []string{
		"check/x: warning: pruning deletes the history (uptime, outages and latency) of https://a/\n",
		"deployment/x: warning: pruning deletes its rollout history", "cronjob/x: warning: pruning deletes the history of its runs",
	}
	r.want(r.sync("diff"), 1, lost...)
	r.want(r.sync("apply"), 0, lost...)
}

func TestPruningTakesOnlyMarkedObjects(t *testing.T) {
	r := newRepository(t)
	r.write("more.yaml", oursWith("Service", "web", "spec: {selector: {app: x}, ports: [{port: 80}]}"))
	r.want(r.sync("apply"), 0, "!pruned")
	// The Service's Endpoints and this check have copies of a mark.
	mark := map[string]string{spec.AnnotationApplied: `{"object":"Check/gone","labels":{"team":"a"}}`}
	for name, annotations := range map[string]map[string]string{"created": nil, "copied": mark, "damaged": {spec.AnnotationApplied: "{"}} {
		meta := &musterv1.ObjectMeta{Namespace: "default", Name: name, Labels: map[string]string{"team": "a"}, Annotations: annotations}
		r.cluster.write(objectWrite(kind.Check, &musterv1.Check{Meta: meta, Spec: &musterv1.CheckSpec{Targets: []string{"https://a/"}}}))
	}
	r.want(r.sync("apply"), 0, "!pruned")
	r.want(r.run("apply", "-f", r.dir, "--prune", "-l", "team!=b"), 0, "!pruned")
	r.wantNoDeletion()
}

func TestPruningOnlyNamesObjectsThatHaveAnOwner(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Job", "x"))
	job, _, _ := store.Get[spec.Object](r.cluster.cache.View(), store.Key{Family: store.Jobs, Namespace: "default", Name: "x"})
	owned := kind.Job.ToProto(job)
	owned.GetMeta().Owner = &musterv1.OwnerReference{Kind: "CronJob", Name: "c", Uid: "u"}
	r.cluster.write(objectWrite(kind.Job, owned))
	r.want(r.sync("apply"), 0, "job/x: warning: not pruned, because it belongs to cronjob/c")
	r.wantNoDeletion()
}

func TestPruningMatchesTheAppliedLabels(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "ours"), strings.Replace(ours("Check", "theirs"), "team: a", "team: b", 1))
	r.ok("label", "check/ours", "team=b", "--overwrite")
	r.ok("label", "check/theirs", "team=a", "--overwrite")
	r.want(r.sync("apply"), 0, "check/ours pruned", "!theirs")
}

func TestPruningStaysInTheNamespacesOfTheInput(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "x, namespace: one"), ours("Check", "x, namespace: two"), ours("Check", "x"))
	r.write("stays.yaml", ours("Check", "stays, namespace: one"))
	r.want(r.sync("apply"), 0, "check/x pruned")
	r.want(r.run("get", "check/x", "-n", "one"), 1)
	r.write("more.yaml", ours("Check", "x, namespace: one"), ours("Check", "stays, namespace: two"))
	r.want(r.sync("apply"), 0, "check/x in namespace two pruned")
	r.ok("get", "check/x")
}

func TestAnObjectOfTheInputThatDoesNotMatchIsNeitherWrittenNorPruned(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Check", "x"))
	r.write("x.yaml", strings.Replace(ours("Check", "x"), "team: a", "team: b", 1))
	r.want(r.sync("apply"), 0, "skipped check/x: the labels do not match -l team=a", "!pruned", "!configured")
	r.write("stays.yaml", strings.Replace(ours("Check", "other"), "team: a", "team: b", 1))
	r.want(r.sync("apply"), 1, "no valid object of the manifests has labels that match")
	r.wantNoDeletion()
}

func TestGeneratedObjectsStayAsLongAsTheirManifest(t *testing.T) {
	r := newRepository(t)
	job := strings.Replace(ours("Job", "run-"), "name: run-", "generateName: run-", 1)
	r.write("job.yaml", job, job)
	r.want(r.sync("apply"), 0, "!pruned")
	r.must(os.Remove(filepath.Join(r.dir, "job.yaml")))
	if got := r.sync("apply"); strings.Count(got.stdout, " pruned\n") != 2 {
		t.Errorf("got %+v, want two pruned Jobs", got)
	}
}

const (
	checkWithSecret = `spec: {targets: ["https://a/"], tlsConfig: {secretName: key}}`
	podWithSecret   = `{restartPolicy: Never, containers: [{name: c, command: [x], envFrom: [{secretRef: {name: key}}]}]}`
)

func TestASecretInUseIsOnlyNamed(t *testing.T) {
	for kindName, body := range map[string]string{
		"Check": checkWithSecret, "Pod": "spec: " + podWithSecret, "Job": "spec: {template: {spec: " + podWithSecret + "}}",
		"ServiceAccount": "imagePullSecrets: [{name: key}]",
	} {
		r := newRepository(t)
		r.applyElsewhere(ours("Secret", "key"), strings.Replace(oursWith(kindName, "user", body), "team: a", "team: b", 1))
		r.want(r.sync("apply"), 0, "secret/key: warning: not pruned, because "+strings.ToLower(kindName)+"/user uses it")
		r.wantNoDeletion()
	}
}

func TestEachUseInEachTemplateKeepsAConfigMapOrSecret(t *testing.T) {
	const container = `{name: c, command: [x],
		envFrom: [{configMapRef: {name: all}}, {secretRef: {name: all}}],
		env: [{name: A, valueFrom: {configMapKeyRef: {name: env, key: k}}}, {name: B, valueFrom: {secretKeyRef: {name: env, key: k}}}]}`
	const uses = `containers: [` + container + `],
		initContainers: [{name: i, command: [x], envFrom: [{configMapRef: {name: init}}, {secretRef: {name: init}}]}],
		volumes: [{name: a, configMap: {name: volume}}, {name: b, secret: {secretName: volume}},
			{name: c, projected: {sources: [{configMap: {name: projected}}, {secret: {name: projected}}]}}]`
	const service = "selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {" + uses + "}}"
	const job = "template: {spec: {restartPolicy: Never, " + uses + "}}"
	for kindName, body := range map[string]string{
		"Deployment": "replicas: 0, " + service, "StatefulSet": service, "DaemonSet": service, "Pod": uses,
		"Job": job, "CronJob": "schedule: '@daily', jobTemplate: {spec: {" + job + "}}",
	} {
		r := newRepository(t)
		r.write("user.yaml", oursWith(kindName, "user", "spec: {"+body+"}"))
		var kept []string
		for _, name := range []string{"all", "env", "init", "volume", "projected"} {
			r.applyElsewhere(ours("ConfigMap", name), ours("Secret", name))
			why := name + ": warning: not pruned, because " + strings.ToLower(kindName) + "/user uses it"
			kept = append(kept, "configmap/"+why, "secret/"+why)
		}
		r.want(r.sync("diff"), 1, kept...)
		r.want(r.sync("apply", "--dry-run=server"), 0, kept...)
		r.want(r.sync("apply"), 0, kept...)
		r.wantNoDeletion()
	}
}

func TestAServiceAccountAndItsPullSecretStayUntilTheirLastUserGoes(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Secret", "key"), ours("ConfigMap", "key"), oursWith("ServiceAccount", "default", "imagePullSecrets: [{name: key}]"))
	r.write("x.yaml", ours("Deployment", "x"))
	r.want(r.sync("apply"), 0, "serviceaccount/default: warning: not pruned, because deployment/x uses it",
		"secret/key: warning: not pruned", "configmap/key pruned")
	r.must(os.Remove(filepath.Join(r.dir, "x.yaml")))
	r.want(r.sync("apply"), 0, "deployment/x pruned\nserviceaccount/default pruned\nsecret/key pruned\n")
}

func TestATerminatingPodStillUsesItsSecret(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Secret", "key"))
	pod := webPod("old", "", false)
	pod.Meta.DeleteTime = timestamppb.Now()
	pod.Spec.ImagePullSecrets = []string{"key"}
	r.cluster.setPod(pod)
	r.want(r.sync("apply"), 0, "secret/key: warning: not pruned, because pod/old uses it")
}

func TestAWorkloadWithoutAReadyPodKeepsWhatItsRevisionsUse(t *testing.T) {
	const kept, pruned = "because deployment/site has no ready pod, and its revision 1 uses it", "secret/key pruned"
	for _, c := range []struct {
		replicas      int32
		paused, ready bool
		want          string
	}{
		{replicas: 1, want: kept},
		{replicas: 1, ready: true, want: pruned},
		{replicas: 0, want: pruned},
		{replicas: 0, paused: true, want: kept},
	} {
		r := newRepository(t)
		r.applyElsewhere(ours("Secret", "key"))
		site := siteDeployment()
		site.Spec.Replicas = &c.replicas
		site.Spec.Paused = c.paused
		site.Spec.Template.Spec.ImagePullSecrets = []string{"key"}
		r.cluster.setDeployment(site)
		r.cluster.addRevision(1, "one", "")
		r.cluster.editSite(func(d *musterv1.Deployment) { d.Spec.Template.Spec.ImagePullSecrets = nil })
		r.cluster.addRevision(2, "two", "")
		pod := webPod("new", "n1", c.ready)
		pod.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "uid-site"}
		r.cluster.setNode(readyNode())
		r.cluster.setPod(pod)
		r.want(r.sync("apply"), 0, c.want)
	}
}

func TestDiffJudgesTheUseOfASecretByTheManifests(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Secret", "key"))
	r.write("stays.yaml", oursWith("Check", "stays", checkWithSecret))
	r.want(r.sync("diff"), 1, "check/stays uses it", "!-kind: Secret")
	r.want(r.sync("apply"), 0)
	r.write("stays.yaml", ours("Check", "stays"))
	r.want(r.sync("diff"), 1, "-kind: Secret")
}

func TestASecretIsPrunedAfterItsUsers(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(ours("Secret", "key"), oursWith("ServiceAccount", "x", "imagePullSecrets: [{name: key}]"),
		oursWith("Job", "x", "spec: {template: {spec: "+podWithSecret+"}}"))
	pod := webPod("of-job", "", false)
	uid := strings.TrimSpace(r.ok("get", "job/x", "-o", "jsonpath={.metadata.uid}"))
	pod.Meta.Owner = &musterv1.OwnerReference{Kind: "Job", Name: "x", Uid: uid}
	pod.Spec.ImagePullSecrets = []string{"key"}
	r.cluster.setPod(pod)
	failing := true
	intercept(r.cluster, func(*musterv1.DeleteServiceAccountRequest) (proto.Message, error) {
		if failing {
			return nil, status.Error(codes.Internal, "broken")
		}
		return nil, nil
	})
	r.want(r.sync("apply", "--dry-run=server"), 0, "secret/key pruned")
	r.want(r.sync("apply"), 1, "job/x pruned", "serviceaccount/x: not pruned: ", "!secret/key pruned")
	set(r.cluster, &failing, false)
	r.want(r.sync("apply"), 0, "serviceaccount/x pruned\nsecret/key pruned\n")
}

func TestPruningDeletesNothingAfterAProblem(t *testing.T) {
	file := func(name string, documents ...string) func(*repository) {
		return func(r *repository) { r.write(name, documents...) }
	}
	broken := status.Error(codes.Internal, "broken")
	for name, cause := range map[string]func(*repository){
		"invalid YAML":        file("x.yaml", "{"),
		"invalid object":      file("x.yaml", oursWith("Check", "z", "spec: {nope: 1}")),
		"unsupported kind":    file("x.yaml", "{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: x}}"),
		"empty file":          file("x.yaml"),
		"only comments":       file("x.yaml", "# nothing", ""),
		"empty list":          file("x.yaml", "{apiVersion: v1, kind: List, items: []}"),
		"given twice":         file("x.yaml", ours("Check", "z"), ours("Check", "z")),
		"subdirectory":        file("sub/deeper/x.yaml", ours("Check", "x")),
		"hidden subdirectory": file(".old/x.yaml", ours("Check", "x")),
		"broken link":         func(r *repository) { r.must(os.Symlink("../missing", filepath.Join(r.dir, "shared"))) },
		"failed write":        func(r *repository) { fail[*musterv1.UpdateCheckRequest](r.cluster, broken) },
		"failed list":         func(r *repository) { fail[*musterv1.ListServicesRequest](r.cluster, broken) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRepository(t)
			r.applyElsewhere(ours("Check", "x"), ours("Check", "stays"))
			cause(r)
			r.want(r.sync("diff"), 2, "--prune deletes nothing, because ", "!-kind: Check")
			r.want(r.sync("apply"), 1, "--prune deletes nothing, because ")
			r.wantNoDeletion()
		})
	}
}

func TestPruningDeletesNothingWithoutInput(t *testing.T) {
	r := newRepository(t)
	r.want(r.sync("apply"), 0)
	r.want(r.run("apply", "-f", "-", "--prune", "-l", "team=a"), 1, "stdin: no objects found")
	r.applyElsewhere(ours("Check", "x"))
	r.want(r.sync("apply", "-R", "-f", t.TempDir()), 1, "the directory has no", "muster delete")
	r.wantNoDeletion()
}

func TestPruningLeavesAnObjectThatChangesAfterTheList(t *testing.T) {
	testenv.Slow(t, "starts a cluster for each kind")
	for _, k := range kind.All() {
		if k.Form == nil || k == kind.PersistentVolumeClaim || k == kind.StatefulSet || k == kind.Pod {
			continue
		}
		r := newRepository(t)
		r.applyElsewhere(ours(k.Name, "x"))
		intercept(r.cluster, func(m proto.Message) (proto.Message, error) {
			if strings.HasPrefix(string(proto.MessageName(m).Name()), "Delete") {
				r.meddle(k, "x")
			}
			return nil, nil
		})
		r.want(r.sync("apply"), 1, k.Singular()+"/x: not pruned: ", "modified concurrently")
	}
}

// The same two checks are created and pruned once for each pair of faults.
func TestPruningKeepsTheSecretAfterAnyFailedDeletionAndTheNextRunFinishes(t *testing.T) {
	testenv.Slow(t, "runs 60 commands")
	type fault struct {
		// isGone is true if the check is deleted despite the error. Without an error, another
		// client was faster.
		isGone bool
		err    error
	}
	broken := status.Error(codes.Internal, "broken")
	faults := []fault{{}, {err: broken}, {isGone: true, err: broken}, {isGone: true}}
	r := newRepository(t)
	var current map[string]fault
	intercept(r.cluster, func(req *musterv1.DeleteCheckRequest) (proto.Message, error) {
		if current[req.GetName()].isGone {
			r.cluster.write(store.Write{Key: store.Key{Family: store.Checks, Namespace: "default", Name: req.GetName()}})
		}
		return nil, current[req.GetName()].err
	})
	for _, first := range faults {
		for _, second := range faults {
			t.Logf("the faults are %v and %v", first, second)
			r.applyElsewhere(ours("Secret", "key"), oursWith("Check", "first", checkWithSecret), oursWith("Check", "second", checkWithSecret))
			set(r.cluster, &current, map[string]fault{"first": first, "second": second})
			if first.err != nil || second.err != nil {
				r.want(r.sync("apply"), 1, "--prune has stopped", "!secret/key")
				set(r.cluster, &current, nil)
			}
			r.want(r.sync("apply"), 0, "secret/key pruned")
			r.want(r.run("get", "checks"), 0, "stays", "!first", "!second")
		}
	}
}

func TestATerminatingWorkloadIsNotPrunedAgainAndKeepsNoSecret(t *testing.T) {
	r := newRepository(t)
	const job = "spec: {template: {spec: " + podWithSecret + "}}"
	r.applyElsewhere(ours("Secret", "key"), oursWith("Job", "early", job), oursWith("Job", "late", job))
	early, _, _ := store.Get[spec.Object](r.cluster.cache.View(), store.Key{Family: store.Jobs, Namespace: "default", Name: "early"})
	terminating := kind.Job.ToProto(early)
	terminating.GetMeta().DeleteTime = timestamppb.Now()
	r.cluster.write(objectWrite(kind.Job, terminating))
	r.want(r.sync("apply"), 0, "job/late pruned", "secret/key pruned", "!job/early")
	r.want(r.sync("diff"), 0, "!Job")
}
