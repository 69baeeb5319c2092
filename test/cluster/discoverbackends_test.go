package cluster

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"sigs.k8s.io/yaml"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// backends describes the proxy in front of the objects in testdata/discovery.yaml. A request goes
// to the last backend whose pattern matches the start of its host, path and query. target is the
// URL that discovery must choose for the backend.
var backends = []struct{ object, pattern, target string }{
	{"ingress.default.shop-web", `shop.test/`, "https://shop.test/"},
	{"ingress.default.shop-api", `shop.test/api(/|$)`, "https://shop.test/api"},
	{"ingress.default.registry", `registry.test/`, "http://registry.test/"},
	{"ingress.default.registry", `registry.test/api(/|$)`, "http://registry.test/api/"},
	{"ingress.default.registry", `registry.test/v2(/|$)`, "http://registry.test/v2/"},
	{"ingress.default.portal", `tools.test/?(.*)`, "http://tools.test/"},
	{"ingress.default.dashboard", `tools.test/dashboard(/|$)(.*)`, "http://tools.test/dashboard"},
	{"ingress.default.reports", `tools.test/r[0-9]+/.*`, "http://tools.test/r1/health"},
	{"ingress.default.cloud", `cloud.test/`, "http://cloud.test/"},
	{"ingress.default.cloud", `cloud.test/api/`, "http://cloud.test/api/"},
	{"ingress.default.chat", `chat.test/_chat(/|$)`, "http://chat.test/_chat"},
	{"ingress.default.chat", `shop.test/.well-known/chat$`, "https://shop.test/.well-known/chat"},
	{"ingress.default.wiki", `wiki.test/`, "http://wiki.test/"},
	{"httproute.default.blog", `blog.test/`, "https://blog.test/"},
	{"httproute.default.status", `status.test/ui(/|$)`, "http://status.test/ui"},
	{"httproute.default.home", `site.test/`, "https://site.test/"},
	{"httproute.default.login", `site.test/login(/|$)`, "https://site.test/login"},
	{"httproute.default.store", `site.test/store/.*`, "https://site.test/store/"},
	{"httproute.default.store", `site.test/search[?]in=store$`, "https://site.test/search?in=store"},
}

// backendRules returns the configuration of nginx for backends. A backend responds with 503 while
// breakSite has broken "backend-INDEX".
// Healthy APIs respond with 404 or 401.
func backendRules() string {
	rules := "set $page $host$request_uri; set $backend none;\n"
	for i, b := range backends {
		rules += fmt.Sprintf("if ($page ~ \"^%s\") { set $backend backend-%d; }\n", b.pattern, i)
	}
	return rules + `if (-f FILES/$backend.broken) { return 503; }
		location /api { return 404; }
		location /v2/ { return 401; }`
}

const ingressBackend = "backend: {service: {name: app, port: {number: 80}}}"

// createObjects creates the objects of a file in the namespace default.
func (k *kubeAPI) createObjects(file string) {
	text, err := os.ReadFile(file)
	k.noError(err)
	for document := range strings.SplitSeq(strings.ReplaceAll(string(text), "BACKEND}", ingressBackend+"}"), "---\n") {
		var object struct {
			Kind     string
			Metadata struct{ Name string }
		}
		k.noError(yaml.Unmarshal([]byte(document), &object))
		switch object.Kind {
		case "Ingress":
			k.request("POST", ingressesPath, document)
		case "Service":
			const services = "/api/v1/namespaces/default/services"
			k.request("POST", services, document)
			k.request("PUT", services+"/"+object.Metadata.Name+"/status", document)
		default:
			k.request("POST", gatewayPath+strings.ToLower(object.Kind)+"s", "apiVersion: gateway.networking.k8s.io/v1\n"+document)
		}
	}
}

// awaitBackends waits until the targets are those of backends, and exactly the broken ones are
// Down.
func (w *world) awaitBackends(isBroken func(index int) bool) {
	w.t.Helper()
	want := map[string]string{}
	for i, b := range backends {
		want["prod."+b.object+" "+b.target] = "Up 1/1"
		if isBroken(i) {
			want["prod."+b.object+" "+b.target] = "Down Status 0/1"
		}
	}
	w.await(w.patience(), fmt.Sprint("the targets are ", want), func() bool {
		got := map[string]string{}
		for _, target := range w.targets(nil) {
			got[target.GetCheck()+" "+target.GetTarget()] = stateOf(target)
		}
		return maps.Equal(got, want)
	})
}

func TestOnHostsEachDiscoveredCheckReachesItsOwnBackend(t *testing.T) {
	if !soak(t) {
		t.Skip(`takes three minutes, for "make soak"`)
	}
	Binary(t)
	needProgram(t, "kube-apiserver")
	needProgram(t, "curl")
	w := startWorld(t, worldConfig{nodes: 1, locations: backendRules(), names: "192.0.2.1 shop.test registry.test tools.test cloud.test " +
		"chat.test wiki.test blog.test status.test site.test deleted.test terminating.test returning.test orphan.test"})
	for _, host := range []string{"shop.test", "blog.test", "site.test"} {
		w.certify(host, 90*day)
	}
	k := startKubeAPI(t, w)
	k.allow("ingresses, httproutes, gateways, services")
	k.addGatewayAPI()
	k.createObjects("testdata/discovery.yaml")

	// Earlier builds have probed only the root of each host, at the listener's port.
	for name, targets := range map[string]string{
		"ingress.default.chat": "http://chat.test/, https://shop.test/", "httproute.default.blog": "https://blog.test:8443/",
	} {
		w.Apply(fmt.Sprintf(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: prod.%s, labels: {muster.dev/source: prod}},
			spec: {%s targets: [%s]}}`, name, quickly, targets))
	}
	w.awaitState("Up", "prod.ingress.default.chat")
	w.awaitState("Down", "prod.httproute.default.blog")

	template := w.write("template.yaml", "{apiVersion: muster.dev/v1, kind: Check, spec: {"+quickly+"warnFailurePercent: 0}}")
	log := startDiscovery(w.Cluster, editorConfig(w.Cluster, "editor"), append(k.source(), "--template", template, "--prune-after=20s")...)
	w.awaitBackends(func(int) bool { return false })
	for _, target := range w.targets(nil) {
		isOld := strings.HasSuffix(target.GetCheck(), ".chat") || strings.HasSuffix(target.GetCheck(), ".blog")
		if slices.ContainsFunc(w.history(target).GetTransitions(), (*musterv1.CheckTransition).GetUrlChanged) != isOld {
			t.Errorf("%s has the history %v", target.GetTarget(), w.history(target))
		}
	}
	for _, text := range []string{"/v[0-9]+/.*", "ingress default/hostless", "its rule needs a header"} {
		if !strings.Contains(log(), text) {
			t.Errorf("the log lacks %q:\n%s", text, log())
		}
	}

	// These objects live for a minute, like the preview of a pull request.
	addPreview := func(name, metadata string) {
		k.request("POST", ingressesPath, fmt.Sprintf(`{metadata: {name: %s, %s}, spec: {rules: [
			{host: %[1]s.test, http: {paths: [{path: /, pathType: Prefix, %[3]s}]}}]}}`, name, metadata, ingressBackend))
	}
	const deleted, terminating = "prod.ingress.default.deleted", "prod.ingress.default.terminating"
	const returning, orphan = "prod.ingress.default.returning", "prod.ingress.default.orphan"
	addPreview("deleted", "")
	addPreview("terminating", "finalizers: [example.com/load-balancer]")
	addPreview("returning", "")
	w.awaitState("Up", deleted, terminating, returning)
	w.staysQuietAbout(time.Minute, deleted, terminating, returning)
	for _, name := range []string{"deleted", "terminating", "returning"} {
		k.request("DELETE", ingressesPath+"/"+name, "")
		w.breakSite(name + ".test")
	}
	w.awaitState("Down", deleted, terminating, returning)
	w.mustPrint("get check "+deleted, "(absent from its source)")
	w.mustPrint("resume check/"+deleted, "still has paused targets")
	w.staysQuietAbout(4*time.Second, deleted, terminating, returning)
	addPreview("returning", "")
	w.mustBeNotified("webhook", returning, "firing CheckDown http://returning.test/")
	k.request("DELETE", ingressesPath+"/returning", "")
	w.awaitBackends(func(int) bool { return false })
	w.staysQuietAbout(time.Second, deleted, terminating)

	// Each backend is broken in another combination of these rounds. So a target that reaches the
	// wrong backend differs in one of them.
	for bit := 1; bit <= len(backends); bit *= 2 {
		isBroken := func(index int) bool { return (index+1)&bit != 0 }
		var repairs []func()
		for i := range backends {
			if isBroken(i) {
				repairs = append(repairs, w.breakSite(fmt.Sprint("backend-", i)))
			}
		}
		w.awaitBackends(isBroken)
		for _, repair := range repairs {
			repair()
		}
	}

	// Discovery dies during the grace time, so nothing deletes this check.
	addPreview("orphan", "")
	w.awaitState("Up", orphan)
	k.request("DELETE", ingressesPath+"/orphan", "")
	w.await(w.patience(), "the check is paused", func() bool { return w.target(orphan).GetPaused() })
	w.noError(w.Process("discover").Signal(syscall.SIGKILL))
	w.breakSite("orphan.test")
	w.staysQuietAbout(20*time.Second, orphan)
	w.mustBeNotified("webhook", orphan, "firing CheckDown http://orphan.test/")
}

// staysQuietAbout fails the test if the webhook has an alert about one of the checks, or gets one
// within the duration.
func (w *world) staysQuietAbout(d time.Duration, checks ...string) {
	w.t.Helper()
	w.Throughout(d, fmt.Sprint("no alert names ", checks), func() bool {
		return !slices.ContainsFunc(checks, func(check string) bool { return len(w.inbox.alerts("webhook", check)) > 0 })
	})
}
