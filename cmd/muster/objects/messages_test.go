package objects

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/tools/testenv"
)

var update = flag.Bool("update", false, "update the golden files in testdata")

// wrong lists typical user mistakes. The first line of an entry has the arguments, and the rest is
// stdin.
var wrong = []string{
	// Mistakes on the command line.
	"",
	"gett pods",
	"get",
	"get frobs",
	"get pods --nope",
	"get pods -o xml",
	"get pods -o go-template={{.",
	"get pods -o jsonpath={.items[}",
	"get replicasets.apps",
	"get pods --field-selector spec.hostNetwork=true",
	"get pods --sort-by {",
	"get pods -l a=(",
	"get pod web -l app=web",
	"get pod/web node",
	"get members -w",
	"get pod nope",
	"describe pod nope",
	"describe events",
	"delete pod",
	"delete pod nope",
	"delete pod web --grace-period=-1",
	"delete node nope",
	"label pod web",
	"label pod web -team=blue",
	"label pod web team=bl/ue",
	"label pod web app=other",
	"label pod nope a=b",
	"annotate event/x a=b",
	"wait pod/web",
	"wait --for=ready pod/web",
	"wait --for=condition=Ready pod/nope",
	"wait --for=condition=Ready pod/web --timeout=50ms",
	"wait --for=condition=Ready pods -l app=nope",
	"scale deployment/site",
	"scale deployment/site --replicas=-1",
	"scale deployment/site --replicas=20000",
	"scale deployment/nope --replicas=1",
	"logs nope",
	"logs web",
	"exec web ls",
	"exec web -- ls",
	"port-forward web",
	"port-forward web 80:http:8080",
	"port-forward web 8080:80",
	"move web",
	"cordon nope",
	"resume",
	"resume pod/web",
	"resume deployment/nope",
	"probe history nope",
	"why",
	"why nope",
	"why node/nope",
	"why service/web",
	"why web -o wide",
	"why web -c nope",
	"token create --role king",
	"token create --uses 0",
	"token revoke nope",
	"status --timeout=-1s",
	"status --context elsewhere",
	"status --config nowhere.yaml",
	"status --config gone.yaml",
	// Mistakes in manifests.
	"apply",
	"apply -f missing.yaml",
	"apply -f empty",
	"apply -f - --dry-run=maybe",
	"apply -f -\n",
	"apply -f -\nthis: is: not: yaml\n",
	"apply -f -\n- a list\n",
	"apply -f -\napiVersion: v1\nmetadata: {name: a}\n",
	"apply -f -\napiVersion: v1\nkind: Frob\nmetadata: {name: a}\n",
	"apply -f -\napiVersion: apps/v1\nkind: ReplicaSet\nmetadata: {name: a}\n",
	"apply -f -\napiVersion: extensions/v1beta1\nkind: Deployment\nmetadata: {name: a}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: My_Pod}\nspec: {containers: [{name: c, command: [x]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {container: [{name: c, command: [x]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{name: c}, {name: c, command: [x]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\n" +
		"spec: {containers: [{name: c, command: [x], ports: [{containerPort: 70000}]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec: {containers: [{name: c, command: [x], env: [{name: A, value: 1}]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\n" +
		"spec: {containers: [{name: c, command: [x], resources: {limits: {cpu: lots}}}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\n" +
		"spec: {containers: [{name: c, command: [x], livenessProbe: {httpGet: {port: 80}, periodSeconds: -1}}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\n" +
		"spec: {containers: [{name: c, command: [x], securityContext: {privileged: true}}]}\n",
	"apply -f - -n other\napiVersion: v1\nkind: Pod\nmetadata: {name: a, namespace: default}\nspec: {containers: [{name: c, command: [x]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: main, command: [other]}]}\n",
	"apply -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {nodeName: n9, containers: [{name: main, command: [serve]}]}\n",
	"apply -f - --dry-run=server\napiVersion: v1\nkind: Pod\nmetadata: {name: a}\n" +
		"spec: {nodeSelector: {nowhere: x}, containers: [{name: c, command: [x]}]}\n",
	"apply -f -\napiVersion: apps/v1\nkind: Deployment\nmetadata: {name: site}\n" +
		"spec: {selector: {matchLabels: {app: other}}, template: {metadata: {labels: {app: other}}, spec: {containers: " +
		"[{name: c, command: [x]}]}}}\n",
	"apply -f -\napiVersion: apps/v1\nkind: Deployment\nmetadata: {name: d}\n" +
		"spec: {selector: {matchLabels: {app: a}}, template: {metadata: {labels: {app: b}}, spec: {containers: [{name: c, command: [x]}]}}}\n",
	"diff -f missing.yaml",
	"diff -f -\napiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: main, command: [other]}]}\n",
}

// stored is a manifest with a Pod and a Deployment. Tests apply it as their initial state.
const stored = `
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec: {containers: [{name: main, command: [serve]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec: {selector: {matchLabels: {app: site}}, template: {metadata: {labels: {app: site}}, spec: {containers: [{name: c, command: [x]}]}}}
`

// To update the golden file, run: go test -run WrongInput -update.
func TestMessagesForWrongInput(t *testing.T) {
	golden, err := filepath.Abs(filepath.Join("testdata", "wrong.golden"))
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir())
	target := clusterWithAlerter(t, fixedAlerter{}).target
	s := &shell{t, map[string]string{"HOME": "/nowhere", "MUSTER_CONFIG": "client.yaml"}}
	conf := clientconfig.Config{Contexts: []clientconfig.Context{target}}
	if err := conf.Save("client.yaml"); err != nil {
		t.Fatal(err)
	}
	target.Server = "127.0.0.1:1" // a closed port
	if err := (&clientconfig.Config{Contexts: []clientconfig.Context{target}}).Save("gone.yaml"); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir("empty", 0o700); err != nil {
		t.Fatal(err)
	}
	if a := s.runWith(stored, "apply", "-f", "-"); a.status != 0 {
		t.Fatal(a.stderr)
	}
	address := regexp.MustCompile(`127\.0\.0\.1:\d{2,}`)
	var got strings.Builder
	for _, in := range wrong {
		line, stdin, _ := strings.Cut(in, "\n")
		a := s.runWith(stdin, strings.Fields(line)...)
		if a.status == 0 || a.stderr == "" || !strings.HasSuffix(a.stderr, "\n") || strings.Contains(a.stderr, "goroutine") {
			t.Errorf("muster %s: exit %d, %q", line, a.status, a.stderr)
		}
		if len(strings.Split(a.stderr, "\n")) < 20 && !hasNextStep(a.stderr) {
			t.Errorf("muster %s: no next step in %q", line, a.stderr)
		}
		fmt.Fprintf(&got, "$ muster %s\n", line)
		for l := range strings.Lines(stdin) {
			fmt.Fprintf(&got, "< %s", l)
		}
		if line == "" {
			a.stderr = a.stderr[strings.LastIndex(strings.TrimSpace(a.stderr), "\n")+1:] // drop the help text
		}
		fmt.Fprintf(&got, "%s%sexit %d\n\n", a.stdout, address.ReplaceAllString(a.stderr, "ADDRESS"), a.status)
	}
	if *update {
		if err := os.WriteFile(golden, []byte(got.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	is, should := strings.Split(got.String(), "\n\n"), strings.Split(string(want), "\n\n")
	for i := range max(len(is), len(should)) {
		if i >= len(is) || i >= len(should) || is[i] != should[i] {
			t.Fatalf("got\n%s\nwant\n%s\n(run with -update to accept the change)",
				strings.Join(is[i:min(i+1, len(is))], ""), strings.Join(should[i:min(i+1, len(should))], ""))
		}
	}
}

// nextStep matches messages that suggest an action, list valid values or name a field.
var nextStep = regexp.MustCompile(`see "|"muster |: want |did you mean|pass |leave |must |[Uu]nsupported value|supported values|` +
	`[Nn]ot built yet|a manifest is|Required value|unknown field|Duplicate value|there is |directory has no|want one of |` +
	`delete it first|create it|certificates|match|at most|part |found|comes after|not selected|MUSTER_|has no |immutable|yaml`)

func hasNextStep(text string) bool {
	for line := range strings.Lines(text) {
		if !nextStep.MatchString(line) {
			return false
		}
	}
	return true
}

// everyKind is a manifest with one object of each kind that can be applied.
const everyKind = stored + `---
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {clusterIP: None, selector: {app: site}, ports: [{port: 80}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: conf}
data: {a: one}
---
apiVersion: v1
kind: Secret
metadata: {name: key}
stringData: {a: hidden, b: same}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: most}
spec: {minAvailable: 1, selector: {matchLabels: {app: site}}}
---
apiVersion: muster.dev/v1
kind: Check
metadata: {name: shop}
spec: {targets: ["https://shop.example.test/"], alert: false, http: {followRedirects: false, json: [{path: .a, equals: 1}]}}
`

func TestEveryKindSupportsLabelDiffAndReapply(t *testing.T) {
	testenv.Slow(t, "runs the same commands for every kind")
	s := realShell(t)
	if a := s.runWith(everyKind, "apply", "-f", "-"); a.status != 0 || strings.Count(a.stdout, "created") != 7 {
		t.Fatalf("%+v", a)
	}
	objects := []string{"pod/web", "deployment/site", "service/site", "configmap/conf", "secret/key", "poddisruptionbudget/most", "check/shop"}
	if testing.Short() {
		objects = objects[:2]
	}
	for _, object := range objects {
		if out := s.ok("label", object, "team=blue"); out != object+" labeled\n" {
			t.Errorf("label: %q", out)
		}
		if out := s.ok("annotate", object, "note=x"); out != object+" annotated\n" {
			t.Errorf("annotate: %q", out)
		}
		if out := s.ok("label", object, "--list"); !strings.Contains(out, "team=blue\n") {
			t.Errorf("label --list %s: %q", object, out)
		}
		text := s.ok("get", object, "-o", "yaml")
		if a := s.runWith(text, "apply", "-f", "-"); a.stdout != object+" unchanged\n" || a.stderr != "" {
			t.Errorf("apply of the output of get: %+v", a)
		}
		if a := s.runWith(text, "diff", "-f", "-"); a != (result{}) {
			t.Errorf("diff of the output of get: %+v", a)
		}
		if a := s.runWith(text, "apply", "-f", "-", "--dry-run=client"); a.stdout != object+" unchanged (dry run)\n" {
			t.Errorf("client dry run of the output of get: %+v", a)
		}
		if a := s.runWith(strings.ReplaceAll(text, "blue", "red"), "diff", "-f", "-"); a.status != 1 ||
			!strings.Contains(a.stdout, "-    team: blue\n+    team: red\n") {
			t.Errorf("diff of another label: %+v", a)
		}
		s.ok("wait", "--for=create", object)
	}
	a := s.runWith(strings.Replace(everyKind, "hidden", "changed", 1), "diff", "-f", "-")
	if a.status != 1 || !strings.Contains(a.stdout, "-  a: '*** (before)'\n+  a: '*** (after)'\n   b: '***'\n") {
		t.Errorf("diff of a Secret: %+v", a)
	}
}
