package discovery

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/pflag"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/validation"
)

// preview is the result of a dry run.
type preview struct {
	// status is 0 for success, 1 for a failure, or badSetting.
	status int
	log    string
	checks map[string]*check.Check
}

const badSetting = 2

func testConfig(log io.Writer) Config {
	return Config{
		Name: "s", Interval: 30 * time.Second, PruneAfter: 5 * time.Minute, MaxChecks: 5000, Log: slog.New(slog.NewTextHandler(log, nil)),
	}
}

// configure changes cfg. The tests write their settings like the arguments of "muster discover",
// because the messages name them so.
func configure(t *testing.T, cfg *Config, args []string) {
	t.Helper()
	var k Kubernetes
	var lists ListOptions
	f := pflag.NewFlagSet("", pflag.ContinueOnError)
	f.StringVar(&cfg.Name, "name", cfg.Name, "")
	f.StringVarP(&cfg.Namespace, "namespace", "n", "", "")
	f.StringVar(&cfg.TemplateFile, "template", "", "")
	f.StringSliceVar(&cfg.HostSuffixes, "host-suffix", nil, "")
	f.DurationVar(&cfg.Interval, "interval", cfg.Interval, "")
	f.DurationVar(&cfg.PruneAfter, "prune-after", cfg.PruneAfter, "")
	f.IntVar(&cfg.MaxChecks, "max-checks", cfg.MaxChecks, "")
	f.StringVar(&cfg.Heartbeat, "heartbeat", "", "")
	f.StringVar(&k.Kubeconfig, "kubeconfig", "", "")
	f.StringVar(&k.Namespace, "kube-namespace", "", "")
	f.StringVarP(&k.Selector, "selector", "l", "", "")
	f.StringSliceVar(&k.Kinds, "kinds", nil, "")
	f.StringSliceVar(&k.ListenerPorts, "listener-port", nil, "")
	f.StringVar(&lists.Scheme, "scheme", "tcp", "")
	f.StringVar(&lists.Module, "module", "", "")
	authorizationFile := f.String("authorization-file", "", "")
	if err := f.Parse(args[1:]); err != nil {
		t.Fatal(err)
	}
	cfg.Source = map[string]Source{"kubernetes": k, "file": Files{lists, f.Args()}, "http": HTTP{lists, f.Arg(0), *authorizationFile}}[args[0]]
}

// dryRun makes a dry run without a cluster. The name of the source is "s". The log ends with the
// error of Run.
func dryRun(t *testing.T, args ...string) preview {
	t.Helper()
	var stdout, log bytes.Buffer
	cfg := testConfig(&log)
	cfg.DryRun = &stdout
	configure(t, &cfg, args)
	err := Run(t.Context(), cfg)
	p := preview{log: log.String(), checks: map[string]*check.Check{}}
	if err != nil {
		p.status = 1
		p.log += err.Error()
	}
	if _, ok := errors.AsType[validation.SettingError](err); ok {
		p.status = badSetting
	}
	objects, _ := manifest.Decode(stdout.Bytes(), "stdout", manifest.Options{})
	for _, o := range objects {
		if len(o.Errors) > 0 {
			t.Fatalf("apply reports %v for:\n%s", o.Errors, &stdout)
		}
		p.checks[o.Name] = o.Value.(*check.Check)
	}
	return p
}

// want compares the exit status and the sorted lists of targets, and looks for texts in the log.
func (p preview) want(t *testing.T, status int, targets []string, logged ...string) {
	t.Helper()
	var got []string
	for _, check := range p.checks {
		got = append(got, strings.Join(check.Spec.Targets, " "))
	}
	slices.Sort(got)
	if diff := cmp.Diff(targets, got); diff != "" || p.status != status {
		t.Errorf("exit status %d, want %d; targets (-want +got):\n%s\n%s", p.status, status, diff, p.log)
	}
	for _, text := range logged {
		if !strings.Contains(p.log, text) {
			t.Errorf("the log lacks %q:\n%s", text, p.log)
		}
	}
}

func (p preview) only(t *testing.T) *check.Check {
	t.Helper()
	if len(p.checks) != 1 {
		t.Fatalf("got the checks %v:\n%s", p.checks, p.log)
	}
	return slices.Collect(maps.Values(p.checks))[0]
}

func file(t *testing.T, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func template(t *testing.T, fields string) string {
	return "--template=" + file(t, "template.yaml", "{apiVersion: muster.dev/v1, kind: Check, "+fields+"}")
}

const withSecret = `spec: {http: {httpHeaders: [{name: Authorization, valueFrom: {secretKeyRef: {name: a, key: b}}}]}}`

func TestBadSettingsAreUsageErrorsThatNameTheSetting(t *testing.T) {
	list := file(t, "a.yml", "- targets: [a.test:1]\n")
	for flag, want := range map[string]string{
		"--name=": "--name", "--name=a.b": "--name", "--name=A": "--name", "--name=" + strings.Repeat("a", 64): "--name",
		"--interval=0": "--interval", "--max-checks=0": "--max-checks", "--prune-after=-1s": "--prune-after",
		"--scheme=ftp": "--scheme", "--scheme=https://": "--scheme",
		"--host-suffix=.": "--host-suffix", "--host-suffix=a.test:1": "--host-suffix",
		"--heartbeat=me:hunter2@a.test": "--heartbeat", "--template=missing": "missing",
		template(t, `spec: {targets: ["tcp://a:1"]}`):                 "spec.targets",
		template(t, `spec: {periodSecond: 1}`):                        "periodSecond",
		template(t, `spec: {periodSeconds: -1}`):                      "spec.periodSeconds",
		template(t, `spec: {http: {failIfBodyMatchesRegexp: ["("]}}`): "spec.http.failIfBodyMatchesRegexp",
		template(t, `metadata: {labels: {"a b": c}}`):                 "metadata.labels",
		template(t, `metadata: {namespace: other}`):                   "metadata.namespace",

		template(t, `spec: {env: [{name: A, valueFrom: {secretKeyRef: {name: a, key: b}}}]}`): "--host-suffix",
		template(t, `spec: {env: [{name: PASSWORD, value: hunter2}]}`):                        "--host-suffix",
		template(t, `spec: {http: {basicAuth: {username: a, password: hunter2}}}`):            "--host-suffix",
		template(t, `spec: {env: [{name: A}, {name: A}]}`):                                    "spec.env[1].name",

		template(t, withSecret):                                             "--host-suffix",
		template(t, `spec: {tlsConfig: {secretName: a}}`):                   "--host-suffix",
		"--template=" + file(t, "t.yaml", "{apiVersion: v1, kind: Secret}"): "one Check",
		"--template=" + file(t, "t.yaml", "# nothing"):                      "--template",
	} {
		p := dryRun(t, "file", list, "-n", "shop", flag)
		p.want(t, badSetting, nil, want)
		if strings.Contains(p.log, "hunter2") {
			t.Error(p.log)
		}
	}
}

func TestChecksGetTheTemplateAndTheValidLabelsOfTheirOrigin(t *testing.T) {
	list := file(t, "a.yml", `- {targets: [a.test], labels: {team: a, public: "true", a.b/c: d, __meta_x: y, bad: "? ?", muster.dev/x: y}}`)
	p := dryRun(t, "file", list, "--scheme=https", template(t, `spec: {periodSeconds: 7, http: {method: HEAD}},
		metadata: {namespace: shop, labels: {public: "false", muster.dev/source: other}, annotations: {note: x}}`))
	p.want(t, 0, []string{"https://a.test"}, "skipped the label", "bad")
	check := p.only(t)
	got := fmt.Sprint(check.Namespace, check.Labels, check.Annotations, check.Spec.Probe.Period, check.Spec.Probe.HTTP.Method)
	want := "shopmap[a.b/c:d muster.dev/source:s public:false team:a] map[muster.dev/display-name:a, d, false, s note:x] 7sHEAD"
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestHostSuffixMatchesWholeLabels(t *testing.T) {
	list := file(t, "a.yml", `- targets: [example.com, A.Example.com., badexample.com, example.com.evil.test, "evil.test/.example.com",
    "evil.test#.example.com", "evil.test?.example.com", 192.0.2.1]`)
	for _, suffix := range []string{"example.com", ".EXAMPLE.com.", "*.example.com"} {
		dryRun(t, "file", list, "--scheme=https", template(t, withSecret), "--host-suffix", suffix).
			want(t, 0, []string{"https://A.Example.com. https://example.com"}, "badexample.com")
	}
}

func TestTooManyChecksFailTheRound(t *testing.T) {
	list := file(t, "a.yml", `[{targets: ["a:1"]}, {targets: ["b:1"], labels: {a: b}}]`)
	dryRun(t, "file", list, "--max-checks=2").want(t, 0, []string{"tcp://a:1", "tcp://b:1"})
	dryRun(t, "file", list, "--max-checks=1").want(t, 1, nil, "--max-checks")
}

func TestNamesAreValidAndDistinct(t *testing.T) {
	d := &discovery{Config: Config{Name: "s"}}
	rapid.Check(t, func(t *rapid.T) {
		start := strings.Repeat("a.", rapid.IntRange(100, 122).Draw(t, "labels"))
		end := rapid.StringMatching(`[ab]([.-]?[ab]){0,4}`)
		namespace, a, b := rapid.StringMatching(`n{1,4}`).Draw(t, "namespace"), end.Draw(t, "a"), end.Draw(t, "b")
		first, second := d.checkName("ingress", namespace, start+a), d.checkName("ingress", namespace, start+b)
		if why := validation.CheckNodeName(first); why != "" || (first == second) != (a == b) {
			t.Errorf("got %s and %s: %s", first, second, why)
		}
	})
}

func TestOneTemplateServesAllHandlers(t *testing.T) {
	list := file(t, "a.yml", `- targets: ["a:1", "https://b", "icmp://c", "ws://d", "grpc://e:1", "dns://f"]`)
	dryRun(t, "file", list, template(t, `spec: {http: {method: HEAD}, icmp: {count: 2}, tlsConfig: {insecureSkipVerify: true},
		tcp: {}, websocket: {}, grpc: {}, dns: {queryName: a.test}, exec: {command: [check_ping]}}`)).
		want(t, 0, []string{"dns://f", "grpc://e:1", "https://b", "icmp://c", "tcp://a:1", "ws://d"})
}

func TestOnlyTheTemplateAllowsPluginsAndPushChecks(t *testing.T) {
	list := file(t, "a.yml", `- targets: ["a:1", "exec://check_disk", "push://b"]`)
	dryRun(t, "file", list).want(t, 1, []string{"tcp://a:1"}, "spec.exec", "spec.push")
}
