package discovery

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path"
	"strconv"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

const gatewayAPI = "/apis/gateway.networking.k8s.io/v1"

// apiServer serves lists in YAML, by path or by the path's last element. A number is a status
// instead. It returns a kubeconfig.
func apiServer(t *testing.T, lists map[string]string) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		list, isKnown := lists[r.URL.Path]
		if !isKnown {
			list, isKnown = lists[path.Base(r.URL.Path)]
		}
		if path.Base(r.URL.Path) == "services" { // every cluster has this API
			isKnown = true
		}
		if code, _ := strconv.Atoi(list); code != 0 || !isKnown {
			w.WriteHeader(map[bool]int{true: code, false: http.StatusNotFound}[isKnown])
			return
		}
		text, err := yaml.YAMLToJSON([]byte("{kind: List, items: [" + list + "]}"))
		if err != nil {
			t.Error(err)
		}
		w.Write(text)
	}))
	t.Cleanup(server.Close)
	return kubeconfig(t, server.URL)
}

func kubeconfig(t *testing.T, url string) string {
	return file(t, "kubeconfig", fmt.Sprintf(`{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c}}],
		clusters: [{name: c, cluster: {server: %q}}]}`, url))
}

func dryRunKubernetes(t *testing.T, lists map[string]string, args ...string) preview {
	t.Helper()
	return dryRun(t, append([]string{"kubernetes", "--kubeconfig", apiServer(t, lists)}, args...)...)
}

func kubeItem(name, annotations, fields string) string {
	return fmt.Sprintf("{metadata: {namespace: shop, name: %s, annotations: {%s}}, %s},", name, annotations, fields)
}

func TestIngressHostsUseHTTPSIfTLSCoversThem(t *testing.T) {
	p := dryRunKubernetes(t, map[string]string{"ingresses": kubeItem("a.b", "", `spec: {tls: [{hosts: [a.test, "*.b.test"]}], rules: [
		{host: a.test}, {host: a.test}, {host: x.b.test}, {host: x.x.b.test}, {host: b.test}, {host: "*.b.test"}, {}]}`) +
		kubeItem("default-backend", "", "spec: {}")})
	p.want(t, 0, []string{"http://b.test/ http://x.x.b.test/ https://a.test/ https://x.b.test/"}, "*.b.test", "shop/default-backend")
	if name := p.only(t).Name; name != "s.ingress.shop.a.b" {
		t.Error(name)
	}
}

const gateways = `{metadata: {namespace: shop, name: own}, spec: {listeners: [{name: a, protocol: HTTP, port: 80}]}},
	{metadata: {namespace: infra, name: main}, spec: {listeners: [{name: plain, protocol: HTTP, port: 8080},
	{name: db, protocol: TCP, port: 5432}, {name: wild, protocol: HTTPS, port: 443, hostname: "*.a.test"},
	{name: b, protocol: HTTPS, port: 8443, hostname: b.test}]}}`

func TestRoutesGetSchemeAndPortFromTheirListeners(t *testing.T) {
	const main = "{namespace: infra, name: main"
	for fields, want := range map[string]string{
		`hostnames: [x.x.a.test, a.test, b.test], parentRefs: [` + main + `}]`: "http://a.test:8080/ https://b.test:8443/ " +
			"https://x.x.a.test/",
		`hostnames: [b.test], parentRefs: [` + main + `, sectionName: plain}]`:     "http://b.test:8080/",
		`hostnames: [b.test], parentRefs: [` + main + `, port: 8080}]`:             "http://b.test:8080/",
		`hostnames: [b.test], parentRefs: [{name: own}, ` + main + `}]`:            "https://b.test:8443/",
		`hostnames: [b.test], parentRefs: [{name: missing}, {name: own}]`:          "http://b.test/",
		`hostnames: [c.test], parentRefs: [` + main + `, sectionName: wild}]`:      "https://c.test/",
		`hostnames: ["*.test"], parentRefs: [` + main + `}]`:                       "https://b.test:8443/",
		`parentRefs: [` + main + `}]`:                                              "https://b.test:8443/",
		`parentRefs: [{name: own}]`:                                                "",
		`hostnames: [b.test], parentRefs: [{name: main}]`:                          "",
		`hostnames: [b.test], parentRefs: [` + main + `, sectionName: db}]`:        "",
		`hostnames: [b.test], parentRefs: [{group: "", kind: Service, name: own}]`: "",
	} {
		t.Run(fields, func(t *testing.T) {
			route := kubeItem("r", "", "spec: {"+fields+"}")
			p := dryRunKubernetes(t, map[string]string{"gateways": gateways, "httproutes": route}, "--kinds=httproute")
			if want == "" {
				p.want(t, 0, nil, "httproute shop/r")
			} else {
				p.want(t, 0, []string{want})
			}
		})
	}
}

func TestOneNamespaceNeedsOnlyTheGatewaysOfItsParents(t *testing.T) {
	dryRunKubernetes(t, map[string]string{
		gatewayAPI + "/namespaces/infra/gateways":              gateways,
		gatewayAPI + "/namespaces/shop/httproutes":             kubeItem("r", "", `spec: {parentRefs: [{namespace: infra, name: main}]}`),
		"/apis/networking.k8s.io/v1/namespaces/shop/ingresses": "",
	}, "--kube-namespace=shop").want(t, 0, []string{"https://b.test:8443/"})
}

func TestLoadBalancersGiveTheirAddressesAndTCPPorts(t *testing.T) {
	const ports = `ports: [{port: 80, protocol: TCP}, {port: 53, protocol: UDP}]`
	lists := map[string]string{"ingresses": "", "services": kubeItem("a", "", `spec: {type: LoadBalancer, externalIPs: [192.0.2.1], `+ports+`},
		status: {loadBalancer: {ingress: [{ip: "2001:db8::1"}, {hostname: lb.test}]}}`) +
		kubeItem("pending", "", `spec: {type: LoadBalancer, `+ports+`}`) + kubeItem("inner", "", `spec: {externalIPs: [192.0.2.2], `+ports+`}`)}
	dryRunKubernetes(t, lists).want(t, 0, nil)
	dryRunKubernetes(t, lists, "--kinds=ingress,service", template(t, `spec: {http: {method: HEAD}}`)).
		want(t, 0, []string{"tcp://192.0.2.1:80 tcp://[2001:db8::1]:80 tcp://lb.test:80"}, "service shop/pending")
}

func TestAnnotationsChangeOnlyTheirOwnCheck(t *testing.T) {
	const rules = "spec: {rules: [{host: a.test}]}"
	p := dryRunKubernetes(t, map[string]string{"ingresses": kubeItem("a", `muster.dev/path: "//evil.test/?a=b",
		muster.dev/valid-status-codes: "200, 302"`, rules) + kubeItem("b", "", rules) + kubeItem("c", `muster.dev/probe: "false"`, rules)},
		template(t, `spec: {http: {validStatusCodes: [204]}}`))
	p.want(t, 0, []string{"http://a.test/", "http://a.test//evil.test/?a=b"})
	a, b := p.checks["s.ingress.shop.a"].Spec.Probe.HTTP, p.checks["s.ingress.shop.b"].Spec.Probe.HTTP
	if got := fmt.Sprint(a.ValidStatusCodes, a.NoRedirects, b.ValidStatusCodes, b.NoRedirects); got != "[200 302] true [204] false" {
		t.Error(got)
	}
}

func TestABadObjectIsNamedAndTheOthersGoOn(t *testing.T) {
	const rules = "spec: {rules: [{host: a.test}]}"
	for item, want := range map[string]string{
		kubeItem("bad", `muster.dev/path: ".evil.test/"`, rules):                         "muster.dev/path",
		kubeItem("bad", `muster.dev/path: "@evil.test/"`, rules):                         "muster.dev/path",
		kubeItem("bad", `muster.dev/path: "/a b"`, rules):                                "spaces",
		kubeItem("bad", `muster.dev/probe: "no"`, rules):                                 "muster.dev/probe",
		kubeItem("bad", `muster.dev/valid-status-codes: "2xx"`, rules):                   "muster.dev/valid-status-codes",
		kubeItem("bad", `muster.dev/valid-status-codes: "4294967496"`, rules):            "muster.dev/valid-status-codes",
		kubeItem("bad", "", "spec: {rules: 1}"):                                          "cannot unmarshal",
		kubeItem("bad", "", "spec: {rules: [{host: "+strings.Repeat("a", 64)+".test}]}"): "host",
	} {
		dryRunKubernetes(t, map[string]string{"ingresses": item + kubeItem("good", "", rules)}).
			want(t, 1, []string{"http://a.test/"}, "ingress shop/bad", want)
	}
}

func TestOnlyAGatewayAPIThatWasNeverUsedMayBeMissing(t *testing.T) {
	ingress := kubeItem("a", "", "spec: {rules: [{host: a.test}]}")
	route := kubeItem("r", "", "spec: {parentRefs: [{name: own}]}")
	found := []string{"http://a.test/"}
	dryRunKubernetes(t, map[string]string{"ingresses": ingress}).want(t, 0, found)
	dryRunKubernetes(t, map[string]string{"ingresses": ingress, "httproutes": "403"}).want(t, 0, found)
	dryRunKubernetes(t, map[string]string{"ingresses": ingress, "httproutes": "403", gatewayAPI: ""}).want(t, 1, nil, "403")
	dryRunKubernetes(t, map[string]string{"ingresses": ingress, "httproutes": "503"}).want(t, 1, nil, "503")
	dryRunKubernetes(t, map[string]string{"ingresses": ingress, "httproutes": route}).want(t, 1, nil, "gateways: 404")
	dryRunKubernetes(t, map[string]string{"ingresses": ingress}, "--kinds=ingress,httproute").want(t, 1, nil, "httproutes: 404")
	dryRunKubernetes(t, map[string]string{"httproutes": ""}).want(t, 1, nil, "ingresses: 404")
}

// The owner of a route chooses the namespace of its parent.
func TestARouteWithAForbiddenParentDoesNotStopTheOthers(t *testing.T) {
	lists := map[string]string{
		gatewayAPI + "/namespaces/shop/gateways": gateways, "gateways": "403", "ingresses": "",
		"httproutes": kubeItem("bad", "", `spec: {hostnames: [a.test], parentRefs: [{name: own}, {namespace: secret, name: x}]}`) +
			kubeItem("good", "", `spec: {hostnames: [b.test], parentRefs: [{name: own}]}`) +
			kubeItem("worse", "", `spec: {hostnames: [c.test], parentRefs: [{name: own}, {namespace: secret, name: x}]}`),
	}
	dryRunKubernetes(t, lists, "--kube-namespace=shop").want(t, 1, []string{"http://b.test/"}, "shop/bad", "shop/worse", "403")
	lists[gatewayAPI+"/namespaces/shop/gateways"] = "403"
	dryRunKubernetes(t, lists, "--kube-namespace=shop").want(t, 1, nil, "403")
}
