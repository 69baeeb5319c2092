package objects

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc/metadata"

	voter "github.com/musterhq/muster/agent/checks"
	"github.com/musterhq/muster/agent/checks/handler"
	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// checkShell returns a shell for a real API with three real outposts, and a web server whose status
// the test sets.
func checkShell(t *testing.T) (s *shell, url string, status *atomic.Int32) {
	s = realShell(t)
	url, status = startOutposts(t, s)
	return s, url, status
}

// startOutposts is like checkShell, for an existing shell.
func startOutposts(t *testing.T, s *shell) (url string, status *atomic.Int32) {
	status = &atomic.Int32{}
	status.Store(http.StatusOK)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }))
	handlers, _ := handler.New(handler.Config{Allow: []string{"127.0.0.1"}})
	conn, err := api.FromConfig(s.env["MUSTER_CONFIG"], "test")
	if err != nil {
		t.Fatal(err)
	}
	var running, accepted sync.WaitGroup
	t.Cleanup(func() {
		running.Wait()
		conn.Close()
		server.Close()
	})
	for _, node := range []string{"n1", "n2", "n3"} {
		v := voter.New(voter.Config{MaxInFlight: 10, Log: slog.New(slog.DiscardHandler),
			Compile: func(name spec.CheckHandler, p *check.Probe, secrets map[string][]byte) voter.AttemptFunc {
				return handlers.Compile(name, p, secrets).Attempt
			}})
		accepted.Add(1)
		running.Go(func() { v.Run(t.Context()) })
		running.Go(func() {
			info := &spec.NodeInfo{CheckHandlers: []spec.CheckHandler{check.HandlerHTTP}, CheckVersion: check.Version}
			v.Vote(metadata.AppendToOutgoingContext(t.Context(), "node", node), conn, info, accepted.Done)
		})
	}
	accepted.Wait()
	return server.URL + "/", status
}

func outpostOf(ctx context.Context) string { return metadata.ValueFromIncomingContext(ctx, "node")[0] }

// shows fails unless a command's output matches the pattern.
func (s *shell) shows(command, pattern string) {
	s.t.Helper()
	if a := s.run(strings.Fields(command)...); !regexp.MustCompile(pattern).MatchString(fmt.Sprint(a.stdout, a.stderr, "exit ", a.status)) {
		s.t.Errorf("muster %s: got %+v, want %s", command, a, pattern)
	}
}

func TestCommandsFollowACheckThroughAnOutage(t *testing.T) {
	t.Parallel()
	s, url, status := checkShell(t)
	s.shows("create check shop "+url+" --period 1s", `^check/shop created: Up from 3 of 3 nodes in [\d.]+m?s\nexit 0`)
	s.shows("create check shop "+url, `(?s)already exists.*exit 1`)
	s.shows("get checks", `NAME +STATUS +TARGETS +VOTES +SINCE +TIME +UPTIME +REASON\nshop +Up +1/1 +3/3 +\d+s +[\d.]+m?s +100% of \d+s`)
	s.shows("get checks -o json", `"measuredSeconds": [\d.e-]+,(?s:.*)"uptimeStart": "20`)
	s.shows("describe check shop", `(?s)Uptime: +100% of \d+s\n.*Uptime Since: +20`)
	s.shows("why check/shop", `The uptime is 100% of \d+s measured since \d`)
	s.shows("get nodes", `n1 +\w+,Outpost`)
	s.shows("delete node n1", "has a connected agent")
	targets, _, stopWatch := s.background("get", "targets", "-w")
	attempts, _, stopTail := s.background("probe", "tail", "check/shop")
	defer stopWatch()
	defer stopTail()
	eventually(t, targets, `shop +Up +http`)
	eventually(t, attempts, `n\d +success .* status 200`)

	status.Store(http.StatusServiceUnavailable)
	s.ok("wait", "--for=jsonpath={.status.verdict}=Down", "check/shop")
	eventually(t, targets, `shop +Down +http\S+ +0/3 .* Status: got 503, want 2xx`)
	s.shows("why check/shop", `is Down: 3 of 3 nodes fail: got 503, want 2xx \(since [\d: -]+, \d+s ago\)\n\n`+
		`[\d: -]+ +n1 +fails: Status: got 503, want 2xx at 127.0.0.1 \(`)
	s.shows("get outages", `^CHECK +START +END +DURATION +TARGET +REASON\nshop +[\d: -]+ongoing +\d+s +http\S+ +Status: got 503, want 2xx\n`)
	s.shows("why check/shop -o json", `"statusCode": 503`)
	s.shows("probe history check/shop", `(?s)success.*failure`)
	s.shows("probe history check/shop --limit 1 -o json", `^\{.*"node":"n\d".*\}\nexit 0`)
	s.shows("why shop", `(?s)for the check of that name, write check/shop\n.*exit 1`)
	s.shows("pause check/shop --for soon", `(?s)"--for".*exit 2`)
	s.shows("pause check/shop --for 1d", `^check/shop paused until 2.*\nwarning: check/shop is Down.*"muster ack check/shop"`)
	s.shows("pause check/shop --for 2h", `^check/shop paused until 2`)
	s.shows("get checks", `Down .* Paused for 1\d\dm\. Status: got 503`)
	manifest := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: shop}, spec: {periodSeconds: 1, targets: ["` + url + `"]}}`
	if a := s.runWith(manifest, "apply", "-f", "-"); a.stdout != "check/shop unchanged\n" {
		t.Errorf("apply has ended the pause: %+v", a)
	}
	s.shows("why check shop", `\)\nThe target is paused, so it sends no alerts.\nThe uptime .*\nexit 0`)
	s.shows("status", `targets: +1 Down`)
	s.shows("resume check/shop", `^check/shop resumed`)
	s.shows("resume check shop", `^check/shop is not paused`)

	status.Store(http.StatusOK)
	s.ok("wait", "--for=jsonpath={.status.verdict}=Up", "check/shop")
	s.shows("why check/shop", `(?s)is Up: .*The last outage began at`)
	s.shows("probe history check/shop --changes", `(?s)Up .*Down .*Down,Paused .*Down .*Up `)
	s.shows("get outages shop --since 7d -o json", `(?s)"items": \[\s+\{[^{]*"duration": "[\d.]+s",\s+"endTime"[^{]*\]`)
	s.shows("get checks --since 7d", `TIME +UPTIME +REASON\nshop .* \d\d?(\.\d+)?% of \d+s \(down for \d+s\)`)
	s.shows("get check shop --since 1h -o json", `"downtimeSeconds": \d`)
	s.shows("probe history check/shop --since 1h --step 1d",
		`^TIME +TARGET +ATTEMPTS +FAILED +MEAN +MAX\n[\d: -]+http\S+ +\d+ +[\d.]+% `)
	for command, message := range map[string]string{
		"get pods --since 1h": "is for lists of checks", "get checks -w --since 1h": "is for lists of checks",
		"get checks --since 91d": "kept for 90 days", "get outages --since yesterday": "want a positive duration",
		"probe history check/shop --step 1h": "needs --since", "probe history shop --since 1h": "write check/shop",
	} {
		s.shows(command, `(?s)`+message+`.*exit 2`)
	}
	s.shows("probe history check/shop --since 1h", `\nthe highest mean was \S+ at [\d: -]+\nexit 0`)
	s.shows("describe check shop", `(?s)URLs: +http://.*Settings:.*failureThreshold: +3`)
	s.ok("delete", "check", "shop")
	for _, command := range []string{
		"why", "probe history", "probe tail", "resume", "pause --for 1h", "probe history --since 1h", "get --since 1h",
	} {
		s.shows(command+" check/shop", `(?s)"?shop"? not found.*exit 1`)
	}
	s.shows("get outages shop", `(?s)shop.*not found.*exit 1`)
}

func TestAnEditSaysWhenItDeletesHistory(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	apply := func(paths ...string) result {
		targets := `["` + url + strings.Join(paths, `", "`+url) + `"]`
		return s.runWith(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: shop}, spec: {targets: `+targets+`}}`, "apply", "-f", "-")
	}
	for _, paths := range [][]string{{"a"}, {"a", "b", "c"}, {"a", "d", "c"}} {
		if a := apply(paths...); a.status != 0 || a.stderr != "" {
			t.Errorf("%v: %+v", paths, a)
		}
	}
	s.shows("probe history check/shop --changes", `Unknown,URLChanged +\S+/d +.*the URL was changed from \S+/b\n`)
	if a := apply("e", "f", "c"); a.status != 0 || !strings.Contains(a.stderr, "deletes the history of "+url+"a and 1 more;") {
		t.Errorf("two replaced URLs: %+v", a)
	}
}

func TestWaitSeesEachVerdictOfAFlappingTarget(t *testing.T) {
	testenv.Slow(t, "waits for real probes")
	t.Parallel()
	s, url, status := checkShell(t)
	s.runWith(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: shop}, spec: {periodSeconds: 1, failureThreshold: 1, targets: ["`+
		url+`"]}}`, "apply", "-f", "-")
	for range 4 { // from the seventh transition on, the store is a minute behind
		status.Store(http.StatusOK)
		s.ok("wait", "--for=jsonpath={.status.verdict}=Up", "check/shop", "--timeout=30s")
		status.Store(http.StatusNotFound)
		s.ok("wait", "--for=jsonpath={.status.verdict}=Down", "check/shop", "--timeout=30s")
	}
}

func TestTryStoresNothingAndFailsIfANodeFailsOrNonePasses(t *testing.T) {
	t.Parallel()
	s, url, status := checkShell(t)
	s.shows("create check shop --try "+url, `(?s)n1 +success.*n2 +success.*n3 +success.*exit 0`)
	status.Store(http.StatusNotFound)
	s.shows("create check shop --try "+url, `(?s)failure .*got 404.*exit 1`)
	s.shows("create check shop --try http://127.0.0.2/", `(?s)errored .*--check-allow 127.0.0.2.*exit 1`)
	s.shows("create check shop --try icmp://127.0.0.1", `(?s): no node has the handler icmp, which needs .*ping_group.*exit 1`)
	s.shows("create check shop example.test", `(?s)spec.targets\[0\].*must be a valid URL.*exit 1`)
	s.shows("create check shop --period 1500ms "+url, `(?s)^--period: .*whole number.*exit 1`)
	s.shows("create check shop --period 0 "+url, `(?s)--period.*exit 2`)
	s.shows("get checks -o name", `^(No .*\n)?exit 0`)
	s.shows("create check ping icmp://127.0.0.1", `(?s)created: Unknown \(NoNodes: .*ping_group_range.*exit 0`)
	s.shows("create -f web.yaml", `(?s)muster apply -f.*exit 2`)
}

func TestProbeRunTriesTheAssertionsOfACheck(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	for flags, want := range map[string]string{
		"--status 200,204":       `(?s)n3 +success.*exit 0$`,
		"--status 204":           `(?s)failure .*got 200, want 204.*exit 1$`,
		"--keyword (.*)":         `(?s)failure .*body.*exit 1$`,
		"--insecure-skip-verify": `(?s)n3 +success.*exit 0$`,
	} {
		file := filepath.Join(t.TempDir(), "shop.yaml")
		offline := &shell{t, map[string]string{"HOME": "/nowhere"}}
		manifest := offline.ok(strings.Fields("create check shop --dry-run -o yaml " + url + " " + flags)...)
		if err := os.WriteFile(file, []byte(manifest), 0o600); err != nil {
			t.Fatal(err)
		}
		s.shows("probe run -f "+file, want)
	}
	s.shows("create check shop --dry-run --status 301 -o yaml "+url, `followRedirects: false`)
	s.shows("create check db --dry-run --insecure-skip-verify -o yaml mysql://u@db", `(?s)tls: true.*insecureSkipVerify: true`)
	s.shows("create check shop --dry-run --timeout 0 "+url, `(?s)--timeout must not be 0.*exit 2`)
	s.shows("create check shop --dry-run --label a/b/c=d "+url, `(?s)^--label: .*exit 1`)
	s.shows("create check shop --dry-run --status 200 tcp://db:5432", `(?s)^--status or --keyword: .*exit 1`)
	s.shows("create check shop --dry-run --display-name Shop! -o yaml "+url, `muster.dev/display-name: Shop!`)
	s.shows("create check shop --dry-run --display-name "+strings.Repeat("a", 201)+" "+url, `(?s)^--display-name: .*200 bytes.*exit 1`)
	s.shows("get checks -o name", `^(No .*\n)?exit 0`)
}

func TestPauseAndResumeSelectChecksByNameOrLabel(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	for name, group := range map[string]string{"a": "apps", "b": "apps", "c": "network"} {
		s.ok("create", "check", name, url, "--label", "group="+group, "-o", "json")
	}
	manifest := s.ok("get", "check", "a", "-o", "yaml")
	s.shows("pause -l group=apps --for 10m --reason deploy", `^check/a paused until \S+\ncheck/b paused until \S+\nexit 0`)
	if a := s.runWith(manifest, "apply", "-f", "-"); a.stdout != "check/a unchanged\n" {
		t.Errorf("apply has changed the pause: %+v", a)
	}
	s.shows("get checks", `a .*Paused for \S+ \(deploy\).*\nb .*Paused for \S+ \(deploy\).*\nc [^P]*\n`)
	s.shows("pause check/missing check/b --for 1h", `(?s)^check/b paused until .*"missing" not found.*exit 1`)
	s.shows("get check b", `Paused for \S+\.`)
	s.shows("pause -l group=typo --for 1h", `(?s)^no checks match "group=typo".*exit 1`)
	s.shows("pause --for 1h", `(?s)want a name, -l SELECTOR or --all.*exit 2`)
	s.shows("resume --all", `^check/a resumed\ncheck/b resumed\ncheck/c is not paused\nexit 0`)
	if text := s.ok("get", "checks", "-o", "yaml"); strings.Contains(text, "muster.dev/pause") {
		t.Errorf("after resume:\n%s", text)
	}
	for _, command := range []string{"resume -A", "resume -n other", "resume --selector="} { // they must not resume failover
		s.shows(command, `(?s)want a name, -l SELECTOR or --all.*exit 2`)
	}
}

func TestApplyChecksTheObjectsThatACheckNames(t *testing.T) {
	s := realShell(t)
	check := func(name, more string) result {
		return s.runWith(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: `+name+`}, spec: {targets: ["https://a/"], `+more+`}}`,
			"apply", "-f", "-")
	}
	service := `{apiVersion: v1, kind: Service, metadata: {name: db, annotations: {muster.dev/check: a}}, spec: {clusterIP: None}}`
	for _, tc := range []struct {
		got    result
		status int
		want   string
	}{
		{s.runWith(service, "apply", "-f", "-"), 0, "the check a does not exist"},
		{check("a", "dependsOn: a"), 1, "cycle"},
		{check("a", "dependsOn: b"), 0, "the check b does not exist"},
		{check("b", "dependsOn: c, tlsConfig: {secretName: s}"), 0, "the Secret s does not exist"},
		{check("c", "dependsOn: a"), 1, "spec.dependsOn: Invalid value: \"a\": checks must not depend on each other in a cycle"},
		{s.runWith(service, "apply", "-f", "-"), 0, "only targets with an ordinary IPv4 address"},
		{s.runWith(strings.Replace(service, "None", "None, selector: {a: b}", 1), "apply", "-f", "-"), 1, "neither a selector"},
	} {
		if tc.got.status != tc.status || !strings.Contains(tc.got.stderr, tc.want) {
			t.Errorf("got %+v, want %d and %q", tc.got, tc.status, tc.want)
		}
	}
}

func TestTargetsOfAllChecksArePagedInOrder(t *testing.T) {
	testenv.Slow(t, "lists 1,600 targets")
	s := realShell(t)
	var want []string
	for _, name := range []string{"a", "a-b", "a.b", "b"} {
		args := []string{"create", "check", name}
		for i := range 400 {
			args, want = append(args, fmt.Sprintf("tcp://%03d.test:1", i)), append(want, fmt.Sprintf("%s/tcp://%03d.test:1", name, i))
		}
		s.ok(args...)
	}
	if got := s.ok("get", "targets", "-o", `jsonpath={range .items[*]}{.check}/{.target} {end}`); got != strings.Join(want, " ")+" " {
		t.Errorf("got %d targets: %.200s", len(strings.Fields(got)), got)
	}
	all, _, stop := s.background("get", "targets", "b", "-w")
	defer stop()
	eventually(t, all, `(?s)000\.test.*399\.test`)
	s.shows("why check/b", `lists the other 390 targets`)
}

func TestReferencesWithinTheAppliedFilesGiveNoWarning(t *testing.T) {
	document := func(version, kind, meta, rest string) string {
		return "---\n{apiVersion: " + version + ", kind: " + kind + ", metadata: {" + meta + "}, " + rest + "}\n"
	}
	check := document("muster.dev/v1", "Check", "name: a",
		"spec: {targets: ['https://192.0.2.1/'], alert: false, dependsOn: b, tlsConfig: {secretName: b}}")
	dependency := document("muster.dev/v1", "Check", "name: b", "spec: {targets: ['icmp://x'], alert: false}")
	secret := document("v1", "Secret", "name: b", "stringData: {ca.crt: x}")
	foreignSecret := document("v1", "Secret", "name: b, namespace: other", "stringData: {ca.crt: x}")
	service := document("v1", "Service", "name: s, annotations: {muster.dev/check: a}", "spec: {ports: [{port: 80}]}")
	s := shellWithAlerter(t, fixedAlerter{})
	for _, c := range []struct{ command, file, want string }{
		{"apply --dry-run=server", secret + dependency + check + service, ""},
		{"apply --dry-run=server", check + dependency + secret, ""},
		{"apply --dry-run=server", check + secret, "the check b does not exist"},
		{"apply --dry-run=server", check + dependency + foreignSecret, "the Secret b does not exist"},
		{"diff", check + dependency + secret, ""},
		{"apply", check + secret + dependency, ""},
	} {
		got := s.runWith(c.file, strings.Fields(c.command+" -f -")...).stderr
		if !strings.Contains(got, c.want) || strings.Count(got, "\n") != min(1, len(c.want)) {
			t.Errorf("%s: got %q, want %q for:\n%s", c.command, got, c.want, c.file)
		}
	}
}

func TestCreateCheckNamesTheWrongFlag(t *testing.T) {
	s := realShell(t)
	for _, flag := range []string{
		"--status 999", "--keyword " + strings.Repeat("x", 5000), "--timeout 50s", "--alert-after 99h", "--nodes 11", "--receiver a/b",
		"--nameserver x", "--label a/b/c=d",
	} {
		for _, mode := range []string{"", "--dry-run", "--try"} {
			s.shows("create check shop http://a/ "+flag+" "+mode, `^`+strings.Fields(flag)[0]+`(\[0\])?: .*\nexit 1$`)
		}
	}
}

func TestCreateCheckGivesAJobNoWaitAndCanLimitItsMethods(t *testing.T) {
	s := realShell(t)
	s.shows("create check backup push://backup --ping-method POST -o yaml", `(?s)alertAfterSeconds: 0\n.*methods:\s+- POST\n.*exit 0`)
	s.shows("create check patient push://patient --alert-after 1m -o yaml", `(?s)alertAfterSeconds: 60\n.*exit 0`)
	s.shows("create check wrong push://wrong --ping-method post", `^--ping-method\[0\]: .*\nexit 1$`)
	s.shows("create check shop http://a/ --ping-method POST", `--ping-method: .*\nexit 1$`)
}

func TestDiffOfAFreshExportIsSilent(t *testing.T) {
	s := shellWithAlerter(t, fixedAlerter{}) // there is no receiver
	s.ok("create", "check", "a", "https://a/", "-o", "json")
	if a := s.runWith(s.ok("get", "checks", "-A", "-o", "yaml"), "diff", "-f", "-"); a != (result{}) {
		t.Errorf("got %+v", a)
	}
}

func TestPauseOfAllNamespacesNamesThem(t *testing.T) {
	s := realShell(t)
	for _, namespace := range []string{"one", "two"} {
		s.ok("create", "check", "a", "https://a/", "-n", namespace, "-o", "json")
	}
	s.shows("pause -A --all --for 1h", `^check/a in namespace one paused until \S+\ncheck/a in namespace two paused until`)
}

func TestProbeRunUsesTheSecretsOfTheGivenNamespace(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	s.runWith(`{apiVersion: v1, kind: Secret, metadata: {name: login}, stringData: {token: x}}`, "apply", "-n", "shop", "-f", "-")
	check := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, spec: {targets: ["` + url + `"],
  from: {secretsOnOutposts: true}, http: {httpHeaders: [{name: X-Token, valueFrom: {secretKeyRef: {name: login, key: token}}}]}}}`
	for namespace, want := range map[string]int{"shop": 0, "other": 1} {
		if a := s.runWith(check, "probe", "run", "-n", namespace, "-f", "-"); a.status != want {
			t.Errorf("-n %s: got %+v, want status %d", namespace, a, want)
		}
	}
	a := s.runWith(strings.Replace(check, "name: a", "name: a, namespace: shop", 1), "probe", "run", "-n", "other", "-f", "-")
	if a.status != 1 || !strings.Contains(a.stderr, "does not match -n") {
		t.Errorf("two namespaces: got %+v", a)
	}
}
