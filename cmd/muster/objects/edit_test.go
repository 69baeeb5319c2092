package objects

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const editedPod = `{containers: [{name: c, command: [x]}]}`

// editable has the apiVersion and the other fields of one object for each kind of manifest.
var editable = map[string][2]string{
	"Check":     {"muster.dev/v1", `spec: {targets: ["https://a/"]}`},
	"ConfigMap": {"v1", `data: {a: b}`},
	"CronJob": {
		"batch/v1",
		`spec: {schedule: "0 0 1 1 *", jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, command: [x]}]}}}}}`,
	},
	"DaemonSet":             {"apps/v1", editedWorkload},
	"Deployment":            {"apps/v1", editedWorkload},
	"Endpoints":             {"v1", `subsets: [{addresses: [{ip: 192.0.2.1}], ports: [{port: 80}]}]`},
	"Job":                   {"batch/v1", `spec: {template: {spec: {restartPolicy: Never, containers: [{name: c, command: [x]}]}}}`},
	"Notice":                {"muster.dev/v1", `spec: {selector: {matchLabels: {app: x}}, schedule: "0 2 * * 0", duration: 90m}`},
	"PersistentVolumeClaim": {"v1", `spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}`},
	"Pod":                   {"v1", `spec: ` + editedPod},
	"PodDisruptionBudget":   {"policy/v1", `spec: {minAvailable: 1, selector: {matchLabels: {app: x}}}`},
	"Secret":                {"v1", `stringData: {a: b}`},
	"Service":               {"v1", `spec: {ports: [{port: 80}]}`},
	"ServiceAccount":        {"v1", `automountServiceAccountToken: false`},
	"Silence":               {"muster.dev/v1", `spec: {matchers: [{name: check, value: x}], endTime: ` + tomorrow + `}`},
	"StatefulSet":           {"apps/v1", editedWorkload},
}

var tomorrow = time.Now().Add(24 * time.Hour).Format(time.RFC3339)

const editedWorkload = `spec: {selector: {matchLabels: {app: x}}, template: {metadata: {labels: {app: x}}, spec: ` + editedPod + `}}`

// editShell returns a shell for a real API that has the object "x" of a kind, with the label
// "color: red".
func editShell(t *testing.T, kindName string) *shell {
	s := realShell(t)
	s.env["PATH"] = os.Getenv("PATH")
	text := fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: x, labels: {color: red}}, %s}",
		editable[kindName][0], kindName, editable[kindName][1])
	if a := s.runWith(text, "apply", "-f", "-"); a.status != 0 {
		t.Fatalf("%s: %+v", text, a)
	}
	return s
}

func TestEditChangesEveryKindThatApplyAccepts(t *testing.T) {
	testenv.Slow(t, "starts a cluster and an editor for each kind")
	temp := t.TempDir()
	for _, k := range kind.Listable() {
		if !manifest.IsStoredKind(k.Name) {
			newShell(t, aCluster(t)).shows("edit "+k.Plural()+"/x", `(?s)cannot be edited.*exit 2`)
			continue
		}
		s := editShell(t, k.Name)
		t.Setenv("TMPDIR", temp)
		ref := k.Singular() + "/x"
		want := strings.Replace(s.ok("get", ref, "-o", "jsonpath={.metadata.labels}{.spec}{.data}{.subsets}"), "red", "blue", 1)
		s.env["EDITOR"] = "sed -i 's/color: red/color: blue/'"
		s.shows("edit "+ref, `(?s)^`+ref+` edited\n.*exit 0`)
		s.shows("edit "+ref, `^`+ref+` unchanged\nexit 0`)
		if got := s.ok("get", ref, "-o", "jsonpath={.metadata.labels}{.spec}{.data}{.subsets}"); got != want {
			t.Errorf("%s: got %s, want %s", ref, got, want)
		}
	}
	if left, _ := filepath.Glob(filepath.Join(temp, "muster-edit-*")); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}
}

func TestARefusedEditStoresNothingAndKeepsTheText(t *testing.T) {
	s := editShell(t, "Check")
	t.Setenv("TMPDIR", t.TempDir())
	const paint = `sed -i 's/color: red/color: blue/' "$1"; `
	for _, tc := range []struct{ editor, want string }{
		{`sed -i 's/periodSeconds: 30/periodSeconds: -1/'`, "spec.periodSeconds"},
		{`sed -i 's/^spec:/spec:\n  dependsOn: x/'`, "in a cycle"},
		{`sed -i 's/name: x/name: z/'`, "metadata.name cannot be edited"},
		{`echo '[' >>`, "yaml"},
		{`false`, "exit status 1"},
		{`muster label check/x other=client; true`, "another client has changed it"},
	} {
		s.env["EDITOR"] = paint + tc.editor
		a := s.run("edit", "check", "x")
		file := regexp.MustCompile(`your text is in (\S+)`).FindStringSubmatch(a.stderr)
		if a.status != 1 || file == nil || !strings.Contains(a.stderr, tc.want) {
			t.Fatalf("%s: got %+v, want %q", tc.editor, a, tc.want)
		}
		if text, _ := os.ReadFile(file[1]); !strings.Contains(string(text), "color: blue") {
			t.Errorf("%s: the file has %q", tc.editor, text)
		}
		s.shows("get checks -o jsonpath={.items[*].metadata.labels.color}", `^redexit 0`)
	}
}

func TestComputedEndpointsAreRefusedBeforeTheEditorStarts(t *testing.T) {
	s := realShell(t)
	s.runWith(`{apiVersion: v1, kind: Service, metadata: {name: x}, spec: {selector: {a: b}, ports: [{port: 80}]}}`, "apply", "-f", "-")
	s.env["EDITOR"] = "echo started"
	s.shows("edit endpoints/x", `^name: .*computed from pods or a check: edit or delete the Service instead\nexit 1`)
}
