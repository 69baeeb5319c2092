package discovery

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/discovery/targetlist"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// The tests in this file cover each part of a key or a condition. They start with one input, and
// change one part of it at a time.

// changed returns text with one replacement. It fails if that would not change exactly one place.
// If from is "", it changes nothing.
func changed(t *testing.T, text, from, to string) string {
	t.Helper()
	if from != "" && strings.Count(text, from) != 1 {
		t.Fatalf("want %q once in %s", from, text)
	}
	return strings.Replace(text, from, to, 1)
}

// state describes what a round does with a stored check: it returns the wanted targets, "kept",
// "rejected" or "absent".
func (r *round) state(name string) string {
	switch c, isListed := r.wanted[name]; {
	case c != nil:
		return strings.Join(c.Spec.Targets, " ")
	case isListed && r.rejected:
		return "rejected"
	case isListed:
		return "kept"
	}
	return "absent"
}

// stateIn reads the lists with a copy of k, and returns the state of the named check, or "failed".
func stateIn(t *testing.T, k kubernetes, lists map[string]string, name string) string {
	t.Helper()
	var err error
	if k.client, err = kubeclient.New(apiServer(t, lists)); err != nil {
		t.Fatal(err)
	}
	r := newStory(t).newRound()
	if k.read(t.Context(), r) != nil {
		return "failed"
	}
	return r.state(name)
}

func TestEachPartOfAnObjectsIdentityGivesItsOwnCheck(t *testing.T) {
	const object = `{metadata: {namespace: shop, name: a}, spec: {rules: [{host: a.test}], hostnames: [a.test], parentRefs: [{name: own}],
		type: LoadBalancer, externalIPs: [192.0.2.1], ports: [{port: 80}]}},`
	p := dryRunKubernetes(t, map[string]string{
		"ingresses":  object + changed(t, object, "shop", "blog") + changed(t, object, "name: a}", "name: b}"),
		"httproutes": object, "services": object, "gateways": gateways,
	}, "--kinds=ingress,httproute,service", "--name=prod")
	want := []string{"prod.httproute.shop.a", "prod.ingress.blog.a", "prod.ingress.shop.a", "prod.ingress.shop.b", "prod.service.shop.a"}
	if got := slices.Sorted(maps.Keys(p.checks)); !slices.Equal(got, want) || p.status != 0 {
		t.Errorf("got %v, want %v\n%s", got, want, p.log)
	}
}

func TestOnlyANameAboveTheLimitIsShortened(t *testing.T) {
	d := &discovery{Config: Config{Name: "s"}}
	longest := strings.Repeat("a", maxName-len("s."))
	if got := d.checkName(longest); got != "s."+longest {
		t.Errorf("the longest name became %s", got)
	}
	if got := d.checkName(longest + "a"); len(got) != maxName || got == "s."+longest {
		t.Errorf("a longer name became %s", got)
	}
}

func TestKindsSelectsTheListsToRead(t *testing.T) {
	lists := map[string]string{
		"ingresses": kubeItem("a", "", "spec: {rules: [{host: ingress.test}]}"), "gateways": gateways,
		"httproutes": kubeItem("a", "", "spec: {hostnames: [route.test], parentRefs: [{name: own}]}"),
		"services":   kubeItem("a", "", "spec: {type: LoadBalancer, externalIPs: [192.0.2.1], ports: [{port: 80}]}"),
	}
	dryRunKubernetes(t, lists).want(t, 0, []string{"http://ingress.test/", "http://route.test/"})
	dryRunKubernetes(t, lists, "--kinds=ingress").want(t, 0, []string{"http://ingress.test/"})
	dryRunKubernetes(t, lists, "--kinds=httproute").want(t, 0, []string{"http://route.test/"})
	dryRunKubernetes(t, lists, "--kinds=service").want(t, 0, []string{"tcp://192.0.2.1:80"})
	dryRunKubernetes(t, lists, "--kinds=gateway").want(t, badSetting, nil, "--kinds")
	dryRunKubernetes(t, lists, "--kube-namespace=a.b").want(t, badSetting, nil, "--kube-namespace")
}

func TestEachPartOfAParentReferenceMustMatch(t *testing.T) {
	const (
		route = `spec: {hostnames: [a.test], parentRefs: [
			{group: gateway.networking.k8s.io, kind: Gateway, namespace: infra, name: main, sectionName: web, port: 81}]}`
		gateway = `{metadata: {namespace: infra, name: main}, spec: {listeners: [{name: web, protocol: HTTP, port: 81}]}}`
		found   = "http://a.test:81/"
	)
	state := func(route, gateway string) string {
		lists := map[string]string{"httproutes": kubeItem("r", "", route), "gateways": gateway}
		return stateIn(t, kubernetes{kinds: []string{"httproute"}}, lists, "s.httproute.shop.r")
	}
	for _, tc := range []struct{ from, to, want string }{
		{"", "", found},
		{"group: gateway.networking.k8s.io, ", "", found},
		{"kind: Gateway, ", "", found},
		{"sectionName: web, ", "", found},
		{", port: 81", "", found},
		{"gateway.networking.k8s.io", "example.com", "absent"},
		{"kind: Gateway", "kind: Service", "absent"},
		{"namespace: infra, ", "", "kept"},
		{"infra", "other", "kept"},
		{"main", "other", "kept"},
		{"web", "other", "kept"},
		{"81", "82", "kept"},
	} {
		if got := state(changed(t, route, tc.from, tc.to), gateway); got != tc.want {
			t.Errorf("a route with %q for %q: got %s, want %s", tc.to, tc.from, got, tc.want)
		}
	}
	for _, tc := range []struct{ from, to, want string }{
		{"HTTP", "HTTPS", "https://a.test:81/"},
		{"HTTP", "TLS", "kept"},
		{"listeners:", "rules: 1, listeners:", "kept"},
	} {
		if got := state(route, changed(t, gateway, tc.from, tc.to)); got != tc.want {
			t.Errorf("a Gateway with %q for %q: got %s, want %s", tc.to, tc.from, got, tc.want)
		}
	}
}

func TestAURLOmitsOnlyTheDefaultPortOfItsProtocol(t *testing.T) {
	root := []page{{uri: "/"}}
	for l, want := range map[listener]string{
		{Protocol: "HTTP", Port: 80}: "http://a.test/", {Protocol: "HTTP", Port: 443}: "http://a.test:443/",
		{Protocol: "HTTPS", Port: 443}: "https://a.test/", {Protocol: "HTTPS", Port: 80}: "https://a.test:80/",
	} {
		r := newStory(t).newRound()
		l.Hostname = "a.test"
		r.addSites(origin{name: "s.a"}, kubeObject{}, []site{{l, root}, {listener{Hostname: "*.a.test"}, root}, {listener{}, root}})
		if got := r.state("s.a"); got != want {
			t.Errorf("%v: got %s, want %s", l, got, want)
		}
	}
}

func TestAHostnameCoversItselfOrItsSubdomains(t *testing.T) {
	for pair, want := range map[[2]string]bool{
		{"a.test", "a.test"}: true, {"a.test", "b.test"}: false, {"a.test", "x.a.test"}: false,
		{"*.a.test", "x.a.test"}: true, {"*.a.test", "x.x.a.test"}: true, {"*.a.test", "*.a.test"}: true,
		{"*.a.test", "a.test"}: false, {"*.a.test", "xa.test"}: false, {"*.a.test", "x.b.test"}: false,
	} {
		if got := covers(pair[0], pair[1]); got != want {
			t.Errorf("covers(%q, %q) = %v", pair[0], pair[1], got)
		}
	}
}

func TestTheListOfGatewaysDependsOnBothNamespaces(t *testing.T) {
	const gateway = `{metadata: {namespace: infra, name: main}, spec: {listeners: [{protocol: HTTP, port: 80}]}}`
	const all, own, infra = gatewayAPI + "/gateways", gatewayAPI + "/namespaces/shop/gateways", gatewayAPI + "/namespaces/infra/gateways"
	for _, tc := range []struct{ namespace, parent, path, response, want string }{
		{"shop", "infra", infra, gateway, "http://a.test/"},
		{"", "infra", all, gateway, "http://a.test/"},
		{"shop", "Not/valid", all, gateway, "kept"},
		{"shop", "infra", infra, "403", "rejected"},
		{"shop", "infra", infra, "500", "failed"},
		{"shop", "shop", own, "403", "failed"},
		{"", "infra", all, "403", "failed"},
	} {
		// The first parent makes the round list the route's own namespace. That list must not be
		// used for another namespace.
		route := kubeItem("r", "", "spec: {hostnames: [a.test], parentRefs: [{name: x}, {name: main, namespace: "+tc.parent+"}]}")
		lists := map[string]string{"httproutes": route, own: ""}
		lists[tc.path] = tc.response
		if got := stateIn(t, kubernetes{kinds: []string{"httproute"}, namespace: tc.namespace}, lists, "s.httproute.shop.r"); got != tc.want {
			t.Errorf("%+v: got %s", tc, got)
		}
	}
}

func TestEachRoundListsGatewaysOnceAndWithoutTheSelector(t *testing.T) {
	requests := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- path.Base(r.URL.Path) + "?" + r.FormValue("labelSelector")
		fmt.Fprint(w, `{"kind": "List", "items": [{"spec": {"parentRefs": [{"name": "a"}, {"name": "b"}]}}]}`)
	}))
	defer server.Close()
	client, err := kubeclient.New(kubeconfig(t, server.URL))
	if err != nil {
		t.Fatal(err)
	}
	s := newStory(t)
	s.source = (&kubernetes{client: client, kinds: []string{"httproute"}, selector: "a=b"}).read
	s.round()
	s.round()
	var got []string
	for len(requests) > 0 {
		got = append(got, <-requests)
	}
	if want := []string{"httproutes?a=b", "gateways?", "httproutes?a=b", "gateways?"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestOnlyAStoredCheckOfARouteMakesTheGatewayAPIRequired(t *testing.T) {
	for name, want := range map[string]bool{"s.httproute.shop.a": false, "s.ingress.shop.a": true, "s.ingress.httproute.a": true} {
		r := newStory(t).newRound()
		r.stored[name] = &musterv1.Check{}
		if got := new(kubernetes).mayLackRoutes(t.Context(), r, &kubeclient.StatusError{Code: http.StatusNotFound}); got != want {
			t.Errorf("with the check %s: got %v", name, got)
		}
	}
}

func TestEachFieldOfAServiceCounts(t *testing.T) {
	const service = `{metadata: {namespace: shop, name: a, annotations: {muster.dev/probe: "true"}},
		spec: {type: LoadBalancer, ports: [{port: 80, protocol: TCP}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1, hostname: lb.test}]}}}`
	for _, tc := range []struct{ from, to, want string }{
		{"", "", "tcp://192.0.2.1:80"},
		{", protocol: TCP", "", "tcp://192.0.2.1:80"},
		{"ip: 192.0.2.1, ", "", "tcp://lb.test:80"},
		{"TCP", "UDP", "absent"},
		{"type: LoadBalancer", "type: NodePort", "absent"},
		{"{ip: 192.0.2.1, hostname: lb.test}", "", "kept"},
		{`"true"`, `"false"`, "absent"},
		{`"true"`, `"True"`, "rejected"},
		{"port: 80", "port: x", "rejected"},
	} {
		lists := map[string]string{"services": changed(t, service, tc.from, tc.to)}
		if got := stateIn(t, kubernetes{kinds: []string{"service"}}, lists, "s.service.shop.a"); got != tc.want {
			t.Errorf("%q for %q: got %s, want %s", tc.to, tc.from, got, tc.want)
		}
	}
}

func TestOnlyStatusCodesInRangeAreValidAndOnly3xxStopsRedirects(t *testing.T) {
	for list, want := range map[string]string{
		"99": "invalid", "100": "false", "599": "false", "600": "invalid", "200,600": "invalid",
		"299": "false", "300": "true", "399": "true", "400": "false", "302,200": "true",
	} {
		var probe check.Probe
		got := "invalid"
		if setStatusCodes(&probe, list) == nil {
			got = fmt.Sprint(probe.HTTP.NoRedirects)
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", list, got, want)
		}
	}
	probe := check.Probe{HTTP: &check.HTTP{NoRedirects: true}}
	if err := setStatusCodes(&probe, "200"); err != nil || !probe.HTTP.NoRedirects {
		t.Errorf("the template's setting is lost: %+v, %v", probe.HTTP, err)
	}
}

func TestEachNodeWithAnAddressGetsACheckUnlessItIsAnOutpost(t *testing.T) {
	node := func(name, address string, outpost bool) *musterv1.Node {
		meta := &musterv1.ObjectMeta{Name: name, Labels: map[string]string{"zone": "a"}}
		return &musterv1.Node{Meta: meta, Info: &musterv1.NodeInfo{Address: address, Outpost: outpost}}
	}
	r := newStory(t).newRound()
	r.addNodes([]*musterv1.Node{node("a", "192.0.2.1", false), node("b", "192.0.2.1", true), node("c", "", false), node("d", "", true)})
	for name, want := range map[string]string{"s.a": "icmp://192.0.2.1", "s.b": "absent", "s.c": "kept", "s.d": "absent"} {
		if got := r.state(name); got != want {
			t.Fatalf("%s: got %s, want %s", name, got, want)
		}
	}
	settings := func() string {
		c := r.wanted["s.a"]
		return fmt.Sprint(c.Spec.From.Nodes, c.Spec.Probe.ICMP.Count, c.Labels["zone"], r.incomplete != note{})
	}
	if got := settings(); got != "5 5afalse" {
		t.Errorf("by default: %s", got)
	}
	r = newStory(t).newRound()
	r.template.Spec.From.Nodes, r.template.Spec.Probe.ICMP = 2, &check.ICMP{Count: 3}
	r.addNodes([]*musterv1.Node{node("a", "192.0.2.1", false)})
	if got := settings(); got != "2 3afalse" {
		t.Errorf("with a template: %s", got)
	}
	r.addNodes(nil)
	if r.incomplete == (note{}) {
		t.Error("an empty list of nodes counts as complete")
	}
}

func TestTheSetOfATargetDependsOnItsLabelsAndHandler(t *testing.T) {
	const group = `{targets: ["http://a"], labels: {k: v}}`
	for _, tc := range []struct {
		from, to string
		checks   int
	}{
		{"//a", "//b", 1}, {"http:", "https:", 1}, {"http:", "icmp:", 2},
		{"k: v", "l: v", 2}, {"k: v", "k: w", 2},
		{"k: v", "k: v, l: w", 2}, {"k: v", `k: v, l: ""`, 1}, {"k: v", "k: v, __l: w", 1}, {"k: v", "k: v, _l: w", 2},
	} {
		p := dryRun(t, "file", file(t, "a.yml", "["+group+", "+changed(t, group, tc.from, tc.to)+"]"))
		if len(p.checks) != tc.checks {
			t.Errorf("%q for %q: got %d checks, want %d\n%s", tc.to, tc.from, len(p.checks), tc.checks, p.log)
		}
	}
}

func TestADisplayNameFromTheTemplateStays(t *testing.T) {
	list := file(t, "a.yml", listB)
	for annotation, want := range map[string]string{spec.AnnotationDisplayName: "Mine", "other": "b, s"} {
		p := dryRun(t, "file", list, template(t, "metadata: {annotations: {"+annotation+": Mine}}"))
		if got := p.only(t).Annotations[spec.AnnotationDisplayName]; got != want {
			t.Errorf("with the annotation %s: got %q, want %q", annotation, got, want)
		}
	}
}

func TestTheAbsenceOfATargetIsTimedForEachCheckAndTarget(t *testing.T) {
	const other = "- {targets: [a:1, c:1], labels: {a: b}}\n"
	tell(t, func(s *story) {
		s.read(0, "Create Create", "- targets: [a:1, c:1]\n"+other)
		s.read(0, "Update", listA+other)
		// The same target now leaves another check. Only the first check has missed it for two
		// rounds.
		s.read(0, "Update Update", listA+changed(t, other, ", c:1", ""))
		s.wantTargets("tcp://a:1 tcp://a:1 tcp://c:1")
		s.read(0, "Update", listA+changed(t, other, ", c:1", ""))
	})
	tell(t, func(s *story) {
		s.read(0, "Create", "- targets: [a:1, b:1, c:1]")
		s.read(0, "Update", "- targets: [a:1, b:1]")
		// Another target now leaves the same check.
		s.read(0, "Update", listA)
		s.read(0, "Update", listA)
	})
	tell(t, func(s *story) {
		s.PruneAfter = 0
		s.read(0, "Create", "- targets: [a:1, c:1]")
		s.read(0, "Update", listA)
	})
}

func TestTheAbsenceOfEachCheckIsTimedOnItsOwn(t *testing.T) {
	tell(t, func(s *story) {
		s.read(0, "Create Create Create", listA+listB+changed(t, listB, "a: b", "a: c"))
		s.read(0, "Update", listA+listB)
		s.read(0, "", listA+listB)
		s.read(0, "Update", listA)
		s.read(210*time.Second, "", listA)
		s.read(0, "Delete", listA)
		s.read(0, "", listA)
		s.read(0, "Delete", listA)
	})
}

func TestACheckTakesAtMostMaxTargets(t *testing.T) {
	for count, want := range map[int][]string{check.MaxTargets: {""}, check.MaxTargets + 1: {"", "-2"}} {
		group := &targetlist.Group{}
		for i := range count {
			group.Targets = append(group.Targets, fmt.Sprint("h", i, ":1"))
		}
		r := newStory(t).newRound()
		r.addSets(r.groupTargets([]targetlist.List{{Groups: []*targetlist.Group{group}}}, "tcp", ""))
		var got []string
		for _, name := range slices.Sorted(maps.Keys(r.wanted)) {
			got = append(got, name[len("s.")+hashDigits:])
		}
		if !slices.Equal(got, want) || r.rejected {
			t.Errorf("%d targets: got the suffixes %q, want %q", count, got, want)
		}
	}
}

func TestEachDifferenceFromTheStoredCheckCausesAnUpdate(t *testing.T) {
	annotate := func(key, value string) func(*musterv1.Check) {
		return func(c *musterv1.Check) { c.Meta.Annotations = map[string]string{key: value} }
	}
	for name, tc := range map[string]struct {
		change  func(*musterv1.Check)
		updates bool
	}{
		"nothing":             {func(*musterv1.Check) {}, false},
		"spec":                {func(c *musterv1.Check) { c.Spec.Targets = []string{"tcp://b:1"} }, true},
		"labels":              {func(c *musterv1.Check) { c.Meta.Labels["a"] = "b" }, true},
		"annotations":         {annotate("note", "x"), true},
		"the end of a pause":  {annotate(spec.AnnotationPauseUntil, "2100-01-01T00:00:00Z"), false},
		"the reason to pause": {annotate(spec.AnnotationPauseReason, "x"), false},
	} {
		s := newStory(t)
		s.source = func(_ context.Context, r *round) error {
			r.add(origin{name: "s.a", targets: []string{"tcp://a:1"}})
			return nil
		}
		s.round()
		stored := s.stored["s.a"]
		stored.Meta.Uid, stored.Meta.Revision = "uid", 7
		tc.change(stored)
		if got := s.round(); got != map[bool]string{true: "Update"}[tc.updates] {
			t.Errorf("%s: got the writes %q", name, got)
		}
		if m := s.stored["s.a"].Meta; m.Uid != "uid" || m.Revision != 7 {
			t.Errorf("%s: the update has the conditions %v", name, m)
		}
	}
}

func TestADeletionNamesTheVersionThatWasRead(t *testing.T) {
	r := newStory(t).newRound()
	r.Namespace, r.PruneAfter = "shop", 0
	r.stored["s.a"] = &musterv1.Check{Meta: &musterv1.ObjectMeta{Name: "s.a", Uid: "uid", Revision: 7}}
	want := write{kind.Delete, kind.Request{Namespace: "shop", Name: "s.a", UID: "uid", Revision: 7}}
	if got := r.plan(); len(got) != 1 || got[0] != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestTheFirstOfTwoObjectsKeepsASharedName(t *testing.T) {
	for second, rejected := range map[string]bool{"s.a": true, "s.b": false} {
		r := newStory(t).newRound()
		r.add(origin{name: "s.a", targets: []string{"tcp://a:1"}})
		r.add(origin{name: second, targets: []string{"tcp://b:1"}})
		if got := r.state("s.a"); got != "tcp://a:1" || r.rejected != rejected {
			t.Errorf("with %s: got %s, rejected: %v", second, got, r.rejected)
		}
	}
}

func TestALabelGetsAValidSpellingOutsideOfMustersPrefix(t *testing.T) {
	for labels, want := range map[string]string{
		`a.dev/k: v`: "map[a.dev/k:v] map[]", `muster.dev/k: v`: "map[] map[]", `a.muster.dev/k: v`: "map[a.muster.dev/k:v] map[]",
		`groups: BU-1 Web Sites`: "map[groups:BU-1-Web-Sites] map[groups:BU-1 Web Sites]",
		`group: Почта`:           "map[group:" + display.LabelText("Почта") + "] map[group:Почта]",
		`_site name: a`:          "map[site-name:a] map[]",
		`a b: "1", a-b: "2"`:     "map[a-b:2] map[]",
		`a b: "1", a+b: "2"`:     "map[a-b:1] map[]",
		`a: "!", "!": a`:         "map[] map[]",
	} {
		c := dryRun(t, "file", file(t, "a.yml", "- {targets: [a:1], labels: {"+labels+"}}\n")).only(t)
		delete(c.Labels, LabelSource)
		delete(c.Annotations, spec.AnnotationDisplayName)
		if got := fmt.Sprint(c.Labels, c.Annotations); got != want {
			t.Errorf("%s: got %s, want %s", labels, got, want)
		}
	}
}

func TestAProblemIsLoggedOnceForEachObjectAndText(t *testing.T) {
	for second, lines := range map[note]int{{"a", "x"}: 1, {"b", "x"}: 2, {"a", "y"}: 2} {
		s := newStory(t)
		s.newRound().warn("a", "x")
		s.newRound().warn(second.title, second.problem)
		if got := strings.Count(s.output.String(), "\n"); got != lines {
			t.Errorf("%v: got %d lines, want %d", second, got, lines)
		}
	}
}

func TestEachSettingIsValidUpToItsLimit(t *testing.T) {
	list := file(t, "a.yml", "- targets: [a.test:1]\n")
	const one = "{apiVersion: muster.dev/v1, kind: Check}\n"
	for _, tc := range []struct{ valid, invalid string }{
		{"--name=" + strings.Repeat("a", 63), "--name=" + strings.Repeat("a", 64)},
		{"--interval=1ns", "--interval=0"},
		{"--max-checks=1", "--max-checks=0"},
		{"--prune-after=0", "--prune-after=-1ns"},
		{"--heartbeat=http://a.test", "--heartbeat=tcp://a.test"},
		{"--heartbeat=http://a.test/", "--heartbeat=http:///"},
		{"--heartbeat=http://a.test/a", "--heartbeat=http://a.test/%"},
		{"--scheme=tls", "--scheme=tls:"},
		{template(t, "metadata: {namespace: shop}"), template(t, "metadata: {namespace: blog}")},
		{"--template=" + file(t, "t.yaml", one), "--template=" + file(t, "t.yaml", one+"---\n"+one)},
	} {
		for flag, want := range map[string]int{tc.valid: 0, tc.invalid: badSetting} {
			if p := dryRun(t, "file", list, "-n", "shop", flag); p.status != want {
				t.Errorf("%s: exit status %d, want %d\n%s", flag, p.status, want, p.log)
			}
		}
	}
	dryRun(t, "http", "tcp://a.test").want(t, badSetting, nil, "one URL")
}

func TestAHostMayMatchAnyOfTheSuffixes(t *testing.T) {
	list := file(t, "a.yml", "- targets: [a.test:1, b.test:1, c.test:1]\n")
	dryRun(t, "file", list, "--host-suffix=a.test,b.test").want(t, 0, []string{"tcp://a.test:1 tcp://b.test:1"})
	dryRun(t, "file", list, "--host-suffix=d.test").want(t, 0, nil, "no URL to probe")
}
