package convert

import (
	"encoding/json"
	"fmt"
	"path"
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// The rows follow from config/config.go, config/endpoint and client of Gatus 5.36.
func TestOddGatusEndpointsKeepTheirMeaningOrAreNamed(t *testing.T) {
	const web, up = `url: "https://a.test/", conditions: ["[STATUS] == 200"], `, `conditions: ["[CONNECTED] == true"], `
	const certificate = `client: {tls: {certificate-file: conf/tls/cert, private-key-file: conf/tls/key}}`
	with := func(condition string) string { return `url: "https://a.test/", conditions: ["` + condition + `"]` }
	for _, r := range []row{
		{in: web + `enabled: n`, problems: []string{"the file has no targets"}},
		{in: web + `enabled: "false"`, problems: []string{"(e).enabled"}},
		{in: web + `client: {store-cookies: off, insecure: on, timeout: 1us}`, want: `tlsConfig: {insecureSkipVerify: true}, timeoutSeconds: 10`},
		{in: web + `headers: {A: "b$!"}`, problems: []string{"(e).headers: set the environment variable !"}},
		{in: web + `headers: {$NAME: b}`, problems: []string{"variable NAME"}},
		{in: web + `extra-labels: {site: $SITE}`, problems: []string{"variable SITE"}},
		{in: up + `url: "icmp://a.test", client: {network: $FAMILY}`, problems: []string{"variable FAMILY"}},
		{in: web + `body: UNSET_A`, want: `dns: null`},
		{in: web + `headers: {x-a: b, X-A: c}`, problems: []string{"x-a occurs twice"}},
		{in: web + `extra-labels: {_a: b, a: c}`, want: `dns: null`, problems: []string{"the label a"}},
		{in: up + `url: "https://me:pw@a.test", headers: {authorization: own}`, want: `dns: null`,
			secrets: map[string]string{"e-check/authorization": "own"}},
		{in: web + `headers: {X-Token: a}, client: {ignore-redirect: true}`, want: `dns: null`,
			secrets: map[string]string{"e-check/X-Token": "a"}},
		{in: with("[BODY] == a") + `, headers: {Accept-Encoding: gzip}`, problems: []string{"Accept-Encoding"}},
		{in: up + `url: "push://a"`, problems: []string{"(e).url"}},
		{in: up + `url: "tcp://a.test:1/"`, problems: []string{"(e).url"}},
		{in: up + `url: "ws://me:pw@a.test"`, problems: []string{"(e).url"}},
		{in: up + `url: "2001:db8::1", dns: {query-name: a.test, query-type: A}`, problems: []string{"(e).url"}},
		{in: up + `url: "[2001:db8::1]:53", dns: {query-name: a.test, query-type: A}`, want: `targets: ["dns://[2001:db8::1]:53"]`},
		{in: up + `url: "tls://a.test:1", ` + certificate, problems: []string{"(e).client.tls"}},
		{in: web + `client: {tls: {certificate-file: conf/tls/cert}}`, want: `tlsConfig: null`},
		{in: `url: "wss://a.test", conditions: ["[CERTIFICATE_EXPIRATION] > 1h"]`, problems: []string{"[CERTIFICATE_EXPIRATION]"}},
		{in: with("[RESPONSE_TIME] < 0500"), want: `warnAfter: 320ms`},
		{in: with("[BODY].a == [connected]"), problems: []string{"[connected]"}},
		{in: with("[BODY].a == has(b)"), problems: []string{"has(b)"}},
		{in: with("has([BODY].a == true"), problems: []string{"has("}},
		{in: with("[BODY] != pat([a-])"), problems: []string{"pat("}},
	} {
		t.Run(r.in, func(t *testing.T) { r.compare(t, translate(t, "gatus", "endpoints: [{name: e, "+r.in+"}]")) })
	}
}

// Gatus matches with filepath.Match, which is path.Match on Linux.
func TestTranslatedGlobsMatchTheSameTexts(t *testing.T) {
	parts := strings.Fields(`a b é * ? . - ^ [ ] \ [a-c] [^a] [*] [?.] [a\-c] [\]] [[:alpha:]] [\^a] \* \d ( | $`)
	rapid.Check(t, func(t *rapid.T) {
		glob := strings.Join(rapid.SliceOfN(rapid.SampledFrom(parts), 1, 3).Draw(t, "glob"), "")
		c := condition{function: "pat", argument: glob}
		pattern, err := regexp.Compile("(?s)^" + c.pattern() + "$")
		if c.isMalformed() || err != nil {
			return
		}
		for _, text := range rapid.SliceOfN(rapid.StringOfN(rapid.RuneFrom([]rune(`abcd*?.-^[]\:`)), 0, 3, -1), 30, 30).Draw(t, "texts") {
			if want, _ := path.Match(glob, text); pattern.MatchString(text) != want {
				t.Fatalf("%s became %s, and for %q that gives %v", glob, pattern, text, !want)
			}
		}
	})
}

// go.yaml.in/yaml/v3 3.0.5 writes "\ta\nb" as a block that it can't read itself, so CheckYAML must
// ask for quotes.
func TestApplyReadsEachTextAsTheInputHadIt(t *testing.T) {
	plain := strings.Fields(`off On y N true 010 0x10 0o17 0b1 1_000 1.10 1e3 .5 +1 .inf .NaN 1:30 2001-01-01
		2001-1-1T1:1:1Z = 1_ 0_x 09 -0b1`)
	quoted := []string{"null", "~", "<<", "a: b", "#a", "*a", "- a", " a", "a ", "\ta\nb", "\na", " a\nb", "a\n\n", "a\n---\nb", "a\r\nb",
		"a\u0085b", "a\u2028b\n", "\ufeffa", "\n", "a\n\tb", "\n\ta", "'", "\x00"}
	spellings := map[string]string{}
	for _, text := range plain {
		spellings[text] = text
	}
	for _, text := range quoted {
		spellings[text] = fmt.Sprintf("%+q", text)
	}
	for text, spelling := range spellings {
		r := translate(t, "gatus", fmt.Sprintf("endpoints:\n- url: http://a.test\n  conditions: ['[STATUS] == 200']\n  body: %s\n"+
			"  extra-labels:\n    a: %[1]s\n", spelling))
		c := r.checks[0]
		label, isChanged := c.Annotations["a"]
		if !isChanged {
			label = c.Labels["a"]
		}
		if body := c.Spec.Probe.HTTP.Body; body != text || label != text {
			t.Errorf("%q became the body %q and the label %q", text, body, label)
		}
	}
	for _, text := range plain {
		condition, _ := json.Marshal("[BODY].a == any(" + text + ")")
		r := translate(t, "gatus", fmt.Sprintf("endpoints:\n- url: http://a.test\n  group: g\n  name: %s\n  conditions: [%s]", text, condition))
		c := r.checks[0]
		if operand, name := c.Spec.Probe.HTTP.JSON[0].In[0], c.Annotations[spec.AnnotationDisplayName]; operand != text || name != text {
			t.Errorf("%q became the operand %q and the name %q", text, operand, name)
		}
	}
}

func TestDocumentsThatTheToolIgnoresAreNamed(t *testing.T) {
	const endpoints = "endpoints: [{url: 'icmp://a.test', conditions: ['[CONNECTED] == true']}]\n---\n"
	row{want: `dns: null`}.compare(t, translate(t, "gatus", endpoints))
	row{want: `dns: null`, problems: []string{"document in line 2"}}.compare(t, translate(t, "gatus", endpoints+endpoints))
	row{want: `dns: null`, problems: []string{"suites[0]"}}.compare(t, translate(t, "gatus", "suites: &s [{name: a}]\n"+endpoints))
	row{want: `targets: ["icmp://a.test"]`, problems: []string{"document in line 2"}}.compare(t,
		translate(t, "blackbox", "modules: {m: {prober: icmp}}\n---\nmodules: {m: {prober: http}}", probeJob("a.test")))
}

// blackbox_exporter 0.23 puts "http://" before such a target, and then fails.
func TestATargetWhoseSchemeHasCapitalsIsNamed(t *testing.T) {
	row{problems: []string{"lower case"}}.compare(t, translate(t, "blackbox", "modules: {m: {prober: http}}", probeJob(`"HTTP://a.test/"`)))
}

// The comparison with the real exporter has the other probers.
func TestOddWebSocketModulesKeepTheirMeaningOrAreNamed(t *testing.T) {
	convert := func(section, target string) result {
		return translate(t, "blackbox", "modules: {m: {prober: websocket, websocket: {"+section+"}}}", probeJob(`"`+target+`"`))
	}
	row{want: `tlsConfig: {serverName: a.test}`}.compare(t, convert(`headers: {Host: {values: [b.test]}}`, "wss://a.test"))
	row{want: `websocket: {queryResponse: [{expect: ^}]}`}.compare(t, convert(`query_response: [{expect: ""}]`, "ws://a.test"))
	row{problems: []string{"with a user"}}.compare(t, convert("", "ws://me:pw@a.test"))
	row{problems: []string{"both cert and key"}}.compare(t, convert("http_config: {tls_config: {cert: a}}", "wss://a.test"))
	row{problems: []string{"Punycode"}}.compare(t, convert("", "ws://bücher.test"))
	row{problems: []string{"two Authorization"}}.
		compare(t, convert(`headers: {Authorization: {values: [a]}}, http_config: {bearer_token: b}`, "ws://a.test"))
}

// The rows follow from scrape/target.go and config/config.go of Prometheus. "promtool check
// service-discovery" of 2.42.0 shows the two surprises: a null in a rule is the empty text and not
// the default, and a merge with << does not follow the rules of YAML.
func TestJobsProbeWhatPrometheusWouldRequest(t *testing.T) {
	const modules = `modules: {http_2xx: {prober: http}, m: {prober: icmp}}`
	const static, ping, web = `static_configs: [{targets: [a.test]}], `, `targets: ["icmp://a.test"]`, `targets: ["http://a.test"]`
	const toTarget = `{source_labels: [__address__], target_label: __param_target}`
	const toPath = `{target_label: __metrics_path__, replacement: /probe}`
	const probing = `metrics_path: /probe, ` + static
	noTargets := []string{"the file has no targets"}
	labeled := func(labels string) string { return `static_configs: [{targets: [a.test], labels: {` + labels + `}}], ` }
	rules := func(list ...string) string { return `relabel_configs: [` + strings.Join(list, ",") + `]` }
	for _, r := range []row{
		{name: "the path from a rule", in: static + rules(toTarget, toPath), want: web},
		{name: "the path from a label", in: labeled("__metrics_path__: /blackbox/probe"), want: web},
		{name: "a path for some targets", want: web, in: `static_configs: [{targets: [a.test, "node:9100"]}], ` +
			rules(`{source_labels: [__address__], regex: a.*, target_label: __metrics_path__, replacement: /probe}`)},
		{name: "a rule that replaces the path", in: probing + rules(`{target_label: __metrics_path__, replacement: /x}`),
			problems: []string{"the path /x"}},
		{name: "a module at another path", in: static + `metrics_path: /x, params: {module: [m]}`, problems: []string{"the path /x"}},
		{name: "unknown targets with a rule for the path", in: `dns_sd_configs: [{names: [a]}], ` + rules(toPath), problems: []string{"dns_sd"}},
		{name: "unknown targets with unknown labels", in: `http_sd_configs: [{url: a}], ` + rules(toTarget), problems: []string{"http_sd"}},
		{name: "another exporter", in: static + `metrics_path: /snmp, params: {module: [if_mib]}, ` + rules(toTarget), problems: noTargets},
		{name: "another exporter at the default path", in: static + rules(toTarget), problems: noTargets},
		{name: "another job with unknown settings", problems: noTargets, in: `kubernetes_sd_configs: [{role: pod}], tomorrow: 1,
			file_sd_configs: [{files: [gone]}], ` + rules(`{source_labels: [path], target_label: __metrics_path__}`, `{action: hashmod}`)},
		{name: "the path after an unknown rule", in: static + rules(`{action: hashmod}`, toPath), problems: []string{"relabeling"}},
		{name: "no rule sets the target", in: probing + rules(`{source_labels: [__address__], regex: b, target_label: __param_target}`),
			problems: []string{"__param_target"}},
		{name: "a default for the target", want: `targets: ["http://a.test/x"]`, in: probing +
			rules(`{source_labels: [__param_target, __address__], regex: ";(.*)", target_label: __param_target, replacement: $1/x}`)},
		{name: "rules see the scheme", want: `targets: ["https://a.test"]`, in: probing + `scheme: https, ` +
			rules(`{source_labels: [__scheme__, __address__], separator: "://", target_label: __param_target}`)},
		{name: "a label does not replace the address", in: `metrics_path: /probe, ` + labeled("__address__: b") + rules(toTarget), want: web},
		{name: "only the first value of a parameter", in: probing + `params: {module: ["", m]}`, want: web},
		{name: "an empty label", in: `metrics_path: /probe, params: {module: [m]}, ` + labeled(`__param_module: ""`), want: ping},
		{name: "a parameter outlasts its label", want: ping,
			in: probing + `params: {module: [m]}, ` + rules(`{action: labeldrop, regex: __param_module}`)},
		{name: "a null replacement", want: web, in: `metrics_path: /probe, ` + labeled("kind: m") +
			rules(`{source_labels: [kind], target_label: __param_module, replacement: null}`)},
		{name: "a null pattern", in: probing + rules(`{source_labels: [site], regex: null, action: keep}`,
			`{source_labels: [job], regex: null, action: drop}`), want: web},
		{name: "scalars are text", want: `targets: ["http://a.test/off;010;1.10"]`, in: `metrics_path: /probe, ` +
			labeled("a: off, b: 010, c: 1.10") + rules(`{source_labels: [a, b, c], target_label: __param_target, replacement: a.test/$1}`)},
		{name: "days", in: probing + `scrape_interval: 1d`, want: `periodSeconds: 86400`},
		{name: "a merge after a key", in: `params: {module: [m]}, <<: {params: {module: [http_2xx]}}, ` + probing,
			problems: []string{"the key params of a merge"}},
		{name: "a mapping after a merge", in: `<<: {params: {module: [m]}}, params: {hostname: [b]}, ` + probing,
			problems: []string{"the key params of a merge"}},
	} {
		t.Run(r.name, func(t *testing.T) {
			r.compare(t, translate(t, "blackbox", modules, `scrape_configs: [{job_name: j, `+r.in+`}]`))
		})
	}
	row{want: `periodSeconds: 120, timeoutSeconds: 3`}.compare(t,
		translate(t, "blackbox", modules, "global: {scrape_interval: 3s}\nscrape_configs: [{job_name: j, scrape_interval: 2m, "+probing+"}]"))
}

// The operator's own rules come first (pkg/prometheus/promcfg.go).
func TestRulesOfAProbeSeeTheLabelsOfTheOperator(t *testing.T) {
	r := translate(t, "blackbox", "modules: {http_2xx: {prober: http}}", `{metadata: {name: p, namespace: shop}, spec: {
		prober: {url: "exporter:9115"}, targets: {staticConfig: {static: [a.test], relabelingConfigs: [
		{sourceLabels: [instance, namespace, job, __address__], separator: /, regex: "", replacement: null, targetLabel: __param_target}]}}}}`)
	row{want: `targets: ["http://a.test/shop/probe/shop/p/exporter:9115"]`}.compare(t, r)
	if labels := r.checks[0].Labels; len(labels) > 0 {
		t.Errorf("got the labels %v", labels)
	}
}
