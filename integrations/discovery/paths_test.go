package discovery

import (
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
)

// wantURIs compares the targets of the only check, without the given start. An empty want means no
// check.
func (p preview) wantURIs(t *testing.T, base, want string, logged ...string) {
	t.Helper()
	if want == "" {
		p.want(t, 0, nil, logged...)
	} else {
		p.want(t, 0, []string{base + strings.ReplaceAll(want, " ", " "+base)}, logged...)
	}
}

func TestAnIngressIsProbedAtEachPathOfItsRules(t *testing.T) {
	for path, want := range map[string]string{
		"/api": "/api", "/api/": "/api/", "": "/", "/.well-known/a.json": "/.well-known/a.json",
		"/a b#ü": "/a%20b%23%C3%BC", "/a%2Fb": "/a%2Fb", "/100%": "/100%25",
		"/*": "/", "/api/*": "/api/", "/api*": "/api", "/api(/|$)(.*)": "/api", "/?(.*)": "/", "/()(.*)": "/", "/(.*)": "/",
		"/api/?(.*)": "/api/", "/api/.*": "/api/", "^/api$": "/api", "/api(/.*)": "/api/", ".*": "/",
		"/v[0-9]+": "", "/(api|auth)/.*": "", "/api/.+": "", "/(?!api).*": "", "/{id:[0-9]+}": "", ".evil.test/": "", "@evil.test/*": "",
	} {
		item := kubeItem("a", "", fmt.Sprintf("spec: {rules: [{host: a.test, http: {paths: [{path: %q}]}}]}", path))
		p := dryRunKubernetes(t, map[string]string{"ingresses": item})
		p.wantURIs(t, "http://a.test", want)
		if strings.Contains(p.log, "skipped the path") != (want == "") {
			t.Errorf("%s: %s", path, p.log)
		}
	}
	const paths = `rules: [{host: a.test, http: {paths: [{path: /b}, {path: "/a+", pathType: Exact}, {path: "/v[12]"}, {path: /b}]}}]`
	for fields, want := range map[string]string{paths: "/a+ /b", paths + ", defaultBackend: {}": "/ /a+ /b"} {
		dryRunKubernetes(t, map[string]string{"ingresses": kubeItem("a", "", "spec: {"+fields+"}")}).wantURIs(t, "http://a.test", want, "/v[12]")
	}
}

func TestThePageOfAnyPathStaysOnItsHostAndMatchesItsPattern(t *testing.T) {
	parts := rapid.SampledFrom([]string{"/", "a", ".", "*", "?", "+", "(", ")", "|", "$", "^", "@", "#", " ", "%", "é", "(.*)", "[ab]", `\`})
	rapid.Check(t, func(t *rapid.T) {
		path := strings.Join(rapid.SliceOfN(parts, 1, 6).Draw(t, "parts"), "")
		for i, p := range []page{literalPage(path), patternPage(path)} {
			if p.problem != "" {
				continue
			}
			target, err := check.ParseTarget("http://a.test" + p.uri)
			if err != nil || target.Host != "a.test" || target.URL.RequestURI() != p.uri {
				t.Fatalf("got %q: %v", p.uri, err)
			}
			sent, _ := url.PathUnescape(p.uri)
			if i == 1 && !strings.Contains(path, "%") && !regexp.MustCompile("^(?:"+path+")$").MatchString(sent) {
				t.Fatalf("the pattern does not match %q", sent)
			}
		}
	})
}

func TestARouteIsProbedWhereAPlainRequestReachesItsBackends(t *testing.T) {
	served := func(matches string) string { return "{backendRefs: [{name: a}], matches: [" + matches + "]}," }
	const redirect = "{matches: [{path: {value: /old}}], filters: [{type: RequestRedirect}]},"
	for _, tc := range []struct{ rules, want, logged string }{
		{served(""), "/", ""},
		{served("{path: {value: /a}}, {path: {type: Exact, value: /b+}}") + served("{path: {value: /c}, method: GET}"), "/a /b+ /c", ""},
		{served(`{path: {type: RegularExpression, value: "/a/.*"}}`), "/a/", ""},
		{served(`{path: {type: RegularExpression, value: "/a/[0-9]+"}}`), "", "muster.dev/path"},
		{served(`{queryParams: [{name: v, value: "a b"}, {name: v, value: c}]}`), "/?v=a+b", ""},
		{served(`{queryParams: [{type: RegularExpression, name: v, value: a}]}`), "", "query"},
		{served("{headers: [{name: env, value: canary}]}") + served("{path: {value: /a}}"), "/a", "header"},
		{served("{method: POST}"), "", "POST"},
		{served("{path: {value: /new}}") + redirect, "/new", ""},
		{redirect, "/old", ""},
	} {
		route := kubeItem("r", "", "spec: {hostnames: [a.test], parentRefs: [{name: own}], rules: ["+tc.rules+"]}")
		dryRunKubernetes(t, map[string]string{"gateways": gateways, "httproutes": route}, "--kinds=httproute").
			wantURIs(t, "http://a.test", tc.want, tc.logged)
	}
}

func TestARefusedLoginDoesNotPassAtAPathFromARule(t *testing.T) {
	for _, settings := range []check.HTTP{{}, {BasicAuth: &check.BasicAuth{}}, {OAuth2: &check.OAuth2{}}} {
		probe := check.Probe{HTTP: &settings}
		passBelow500(&probe)
		codes := probe.HTTP.ValidStatusCodes
		logsIn := settings.BasicAuth != nil || settings.OAuth2 != nil
		if slices.Contains(codes, 401) == logsIn || !slices.Contains(codes, 404) {
			t.Errorf("%+v: got the codes %v", settings, codes)
		}
	}
}

func TestAnyStatusBelow500PassesOnlyAtAPathFromARule(t *testing.T) {
	const api = "http: {paths: [{path: /api}]}"
	for _, tc := range []struct{ rule, annotations, template, want string }{
		{api, "", "", "/api 300 codes: 200 to 499"},
		{"http: {paths: [{path: /}]}", "", "http: {method: HEAD}", "/ 300 codes: 200 to 499"},
		{api, "", "http: {validStatusCodes: [204]}", "/api 1 codes: 204 to 204"},
		{api, `muster.dev/valid-status-codes: "401"`, "", "/api 1 codes: 401 to 401"},
		{api, "muster.dev/path: /healthz", "", "/healthz"},
		{api, "", "tlsConfig: {certificateOnly: true}", "/"},
		{"", "", "", "/"},
	} {
		const tls = "tls: [{hosts: [a.test, b.test]}]"
		p := dryRunKubernetes(t, map[string]string{"ingresses": kubeItem("a", tc.annotations, "spec: {"+tls+", rules: [{host: a.test, "+
			tc.rule+"}]}") + kubeItem("b", "", "spec: {"+tls+", rules: [{host: b.test}]}")}, template(t, "spec: {"+tc.template+"}"))
		if len(p.checks) != 2 {
			t.Fatalf("%+v: %s", tc, p.log)
		}
		a, b := p.checks["s.ingress.shop.a"].Spec, p.checks["s.ingress.shop.b"].Spec
		got := strings.TrimPrefix(a.Targets[0], "https://a.test")
		settings := a.Probe.HTTP.WithDefaults()
		if codes := settings.ValidStatusCodes; len(codes) > 0 {
			got += fmt.Sprintf(" %d codes: %d to %d", len(codes), codes[0], codes[len(codes)-1])
		}
		if got != tc.want || settings.NoRedirects || len(b.Probe.HTTP.WithDefaults().ValidStatusCodes) > 1 {
			t.Errorf("%+v: got %s, and the other check has %+v", tc, got, b.Probe.HTTP)
		}
	}
}

func TestObjectsWithTheSameURLAreNamed(t *testing.T) {
	const rules = "spec: {rules: [{host: a.test}]}"
	dryRunKubernetes(t, map[string]string{"ingresses": kubeItem("main", "", rules) + kubeItem("canary", "", rules)}).
		want(t, 0, []string{"http://a.test/", "http://a.test/"}, "shop.canary also has the URL http://a.test/")
}

func TestARouteGetsThePortThatTheServiceOfItsGatewayOffers(t *testing.T) {
	const service = `{metadata: {namespace: proxy, name: a}, spec: {type: LoadBalancer, ports: [{port: 80, targetPort: web},
		{port: 443, targetPort: websecure}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}},`
	const gateway = `{metadata: {namespace: shop, name: a}, status: {addresses: [{value: 192.0.2.1}]},
		spec: {listeners: [{name: web, protocol: HTTP, port: 8000}, {name: websecure, protocol: HTTPS, port: 8443}]}}`
	pending := changed(t, changed(t, service, "proxy", "shop"), "{ip: 192.0.2.1}", "")
	run := func(services string, args ...string) preview {
		route := kubeItem("r", "", "spec: {hostnames: [a.test], parentRefs: [{name: a}]}")
		return dryRunKubernetes(t, map[string]string{"ingresses": "", "gateways": gateway, "httproutes": route, "services": services}, args...)
	}
	for services, port := range map[string]string{
		service: "", pending: "", "": ":8443",
		changed(t, service, "websecure", "8443"):                                "",
		changed(t, service, "port: 443", "port: 9443"):                          ":9443",
		changed(t, service, "port: 80, targetPort: web", "port: 8443"):          ":8443",
		changed(t, service, "80, targetPort: web", "81, targetPort: 8443"):      "",
		changed(t, service, "port: 443", "protocol: UDP, port: 443"):            ":8443",
		changed(t, service, "192.0.2.1", "192.0.2.2"):                           ":8443",
		changed(t, pending, "type: LoadBalancer", "type: ClusterIP"):            ":8443",
		pending + changed(t, service, "targetPort: websecure", "targetPort: 1"): ":8443",
	} {
		run(services).want(t, 0, []string{"https://a.test" + port + "/"})
	}
	run("403").want(t, 0, []string{"https://a.test:8443/"}, "gateway shop/a", "--listener-port")
	run("500").want(t, 1, nil, "services: 500")
	run("500", "--listener-port=8000=80,8443=443").want(t, 0, []string{"https://a.test/"})
	for _, pair := range []string{"8443", "0=1", "1=0", "1=65536", "a=1"} {
		run("", "--listener-port="+pair).want(t, badSetting, nil, "--listener-port")
	}
}
