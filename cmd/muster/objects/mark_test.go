package objects

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestApplyRemovesOnlyItsOwnKeys(t *testing.T) {
	testenv.Slow(t, "starts a cluster for each kind")
	for _, k := range kind.All() {
		if k.Form == nil {
			continue
		}
		r := newRepository(t)
		r.write("x.yaml", strings.Replace(ours(k.Name, "x, annotations: {mine: text}"), "team: a", "team: a, leaves: soon", 1))
		r.want(r.sync("apply"), 0)
		r.meddle(k, "x")
		if k != kind.Endpoints {
			r.ok("annotate", k.Singular()+"/x", "theirs=text")
		}
		r.want(r.sync("diff"), 0)
		r.write("x.yaml", ours(k.Name, "x"))
		r.want(r.sync("diff"), 1, "-    leaves: soon\n", "-    mine: text\n", "!"+spec.AnnotationApplied)
		r.want(r.sync("apply"), 0, k.Singular()+"/x configured")
		got := r.run("get", k.Singular()+"/x", "-o", "yaml")
		r.want(got, 0, "other: writer", "!leaves", "!mine")
		if k != kind.Endpoints {
			r.want(got, 0, "theirs: text")
		}
	}
}

func TestTheMarkHasNoValuesOfAnnotationsOrSecrets(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(oursWith("Secret", "x, annotations: {large: "+strings.Repeat("x", 256<<10-len("large"))+"}", "stringData: {a: hidden}"))
	got := called[*musterv1.UpdateSecretRequest](r.cluster)[0].GetSecret().GetMeta().GetAnnotations()[spec.AnnotationApplied]
	if want := `{"object":"Secret/x","labels":{"team":"a"},"annotations":["large"]}`; got != want {
		t.Errorf("got %.200s, want %s", got, want)
	}
}

func TestApplyMarksAnExistingObjectWithoutChangingIt(t *testing.T) {
	r := newRepository(t)
	r.ok("create", "notice", "x", "-l", "app=x", "--for", "1h")
	r.ok("label", "notice/x", "team=a")
	r.write("x.yaml", r.ok("get", "notice/x", "-o", "yaml"))
	r.want(r.run("diff", "-f", r.dir+"/x.yaml"), 0)
	r.want(r.sync("apply"), 0, "notice/x unchanged")
	r.write("x.yaml", ours("Secret", "x"))
	r.want(r.sync("apply"), 0, "notice/x pruned")
}

func TestApplyKeepsAPauseUnlessItHasLeftTheManifest(t *testing.T) {
	r := newRepository(t)
	r.write("x.yaml", ours("Check", `x, annotations: {muster.dev/pause-until: "2999-01-01T00:00:00Z"}`))
	r.want(r.sync("apply"), 0)
	r.ok("pause", "check/stays", "--for", "1h")
	r.write("x.yaml", ours("Check", "x"))
	r.want(r.sync("apply"), 0, "check/stays unchanged")
	r.want(r.run("get", "check/stays", "-o", "yaml"), 0, "pause-until")
	r.want(r.run("get", "check/x", "-o", "yaml"), 0, "!pause-until")
}

func TestApplyKeepsALabelThatIsSetDuringTheWrite(t *testing.T) {
	for _, exists := range []bool{true, false} {
		r := newRepository(t)
		r.applyElsewhere(ours("Check", "stays"), ours("ConfigMap", "x"))
		r.meddle(kind.ConfigMap, "x")
		stale := proto.CloneOf(called[*musterv1.UpdateConfigMapRequest](r.cluster)[0].GetConfigMap())
		reads := 0
		intercept(r.cluster, func(*musterv1.GetConfigMapRequest) (proto.Message, error) {
			reads++
			switch {
			case reads > 1:
				return nil, nil
			case exists:
				return &musterv1.GetConfigMapResponse{ConfigMap: stale}, nil
			}
			return nil, notFound("configmap")
		})
		r.applyElsewhere(oursWith("ConfigMap", "x", "data: {a: new}"))
		r.want(r.run("get", "configmap/x", "-o", "yaml"), 0, "other: writer", "a: new")
	}
}

func TestReplaceKeepsTheLabelsOfOthers(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(oursWith("Secret", "x", "type: Opaque"))
	r.meddle(kind.Secret, "x")
	r.write("x.yaml", oursWith("Secret", "x", "type: example.com/other"))
	r.want(r.sync("apply", "--replace"), 0, "secret/x replaced")
	r.want(r.run("get", "secret/x", "-o", "yaml"), 0, "other: writer")
}

func TestEndpointsGetNoMetadataFromTheirService(t *testing.T) {
	r := newRepository(t)
	r.applyElsewhere(oursWith("Service", "x, annotations: {note: x}", "spec: {selector: {app: x}, ports: [{port: 80}]}"))
	r.applyElsewhere(ours("Endpoints", "x"))
	r.applyElsewhere(ours("Endpoints", "x"))
	r.ok("delete", "service/x")
	r.want(r.run("get", "endpoints/x", "-o", "yaml"), 0, "!note")
}

func TestEndpointsThatTheirServiceOverridesArePruned(t *testing.T) {
	for _, service := range []string{
		oursWith("Service", "x", "spec: {selector: {app: x}, ports: [{port: 80}]}"),
		ours("Service", "x, annotations: {muster.dev/check: stays}"),
	} {
		r := newRepository(t)
		r.applyElsewhere(service, ours("Endpoints", "x"))
		r.write("x.yaml", service)
		r.want(r.sync("apply"), 0, "endpoints/x pruned")
	}
}

func TestDiffShowsNoValueOfASecret(t *testing.T) {
	r := newRepository(t)
	secret := func(name, value string) string {
		return oursWith("Secret", fmt.Sprintf("%s, annotations: {%s: %s}", name, kubectlRecord, value), "data: {a: "+value+"}")
	}
	r.applyElsewhere(secret("pruned", "HIDEaaaa"), secret("changed", "HIDEbbbb"))
	r.write("x.yaml", secret("changed", "HIDEcccc"), secret("new", "HIDEdddd"))
	r.want(r.sync("diff"), 1, "-  name: pruned\n", "+  a: '*** (after)'\n", "+  name: new\n", "!HIDE")
}

// diffAsViewer runs diff with a viewer's certificate, and checks that it makes only the calls that
// a viewer may make.
func (r *repository) diffAsViewer(flags ...string) result {
	r.t.Helper()
	path := r.t.TempDir() + "/viewer.yaml"
	conf := clientconfig.Config{Contexts: []clientconfig.Context{r.cluster.viewer}}
	r.must(conf.Save(path))
	set(r.cluster, &r.cluster.calls, nil)
	got := r.sync("diff", append(flags, "--config", path)...)
	for _, call := range called[proto.Message](r.cluster) {
		name := string(proto.MessageName(call).Name())
		reads := strings.HasPrefix(name, "Get") || strings.HasPrefix(name, "List")
		if !reads || strings.Contains(name, "Secret") {
			r.t.Errorf("a viewer has sent a %s", name)
		}
	}
	return got
}

func TestAViewerGetsTheSameDiffAsAnEditor(t *testing.T) {
	testenv.Slow(t, "runs many commands")
	r := newRepository(t)
	compare := func(exit int, flags ...string) {
		t.Helper()
		editor := r.sync("diff", flags...)
		viewer := r.diffAsViewer(flags...)
		if editor.status != exit || viewer.status != exit || viewer.stdout != editor.stdout {
			t.Errorf("want exit %d twice\neditor: %+v\nviewer: %+v", exit, editor, viewer)
		}
	}
	var documents []string
	for name := range editable {
		if name != "Secret" {
			documents = append(documents, ours(name, "x, annotations: {note: old}"))
		}
	}
	all := strings.Join(documents, "\n---\n")
	// Only the coordinator knows the address of a new Service.
	r.applyElsewhere(ours("Service", "x"))
	r.write("x.yaml", all)
	compare(1)
	r.want(r.sync("apply"), 0)
	r.ok("scale", "deployment/x", "--replicas", "3")
	r.ok("rollout", "restart", "deployment/x")
	r.ok("pause", "check/x", "--for", "1h")
	r.ok("label", "service/x", "other=writer")
	compare(0)
	r.write("x.yaml", strings.NewReplacer("note: old", "other: new", "https://a/", "https://b/").Replace(all))
	compare(1)
	r.write("x.yaml", strings.ReplaceAll(all, "command: [x]", "command: [other]"))
	compare(2)
	compare(1, "--replace")
	r.write("x.yaml", ours("Check", "x"))
	compare(1)
}

func TestTheAuthorOfASilenceIsNoDifferenceForAViewer(t *testing.T) {
	t.Parallel()
	r := newRepository(t)
	r.write("x.yaml", ours("Silence", "x"))
	r.want(r.sync("apply"), 0)
	stored := proto.CloneOf(called[*musterv1.UpdateSilenceRequest](r.cluster)[0].GetSilence())
	stored.Spec.CreatedBy = "ada"
	stored.Spec.Matchers[0].MatchType = musterv1.MatchType_MATCH_TYPE_EQUAL
	respond[*musterv1.GetSilenceRequest](r.cluster, &musterv1.GetSilenceResponse{Silence: stored})
	r.want(r.diffAsViewer(), 0)
}

func TestAViewersDiffNamesTheSecretsThatItSkips(t *testing.T) {
	r := newRepository(t)
	r.want(r.sync("apply"), 0)
	r.write("x.yaml", ours("Secret", "x"))
	r.want(r.diffAsViewer(), 0, "secret/x: warning: skipped", "listing Secrets needs the role editor")
}
