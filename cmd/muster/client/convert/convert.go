// Package convert translates the configurations of Gatus and blackbox_exporter to manifests of Checks and Secrets.
//
// A table of [fields] describes each mapping of the input. A key that is neither in its table nor [harmless] is reported as a problem,
// so a new setting of these tools can't get lost. This file has the common part first, then Gatus, then blackbox_exporter.
package convert

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/url"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	kyaml "sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
)

// Files translates the one file of the tool "gatus", or the modules and targets of "blackbox". It returns valid manifests in YAML, and
// one line for each part of the input that they lack. readFile must limit the size of a file.
func Files(tool string, files []string, readFile func(string) ([]byte, error), getenv func(string) string) (manifests, problems string) {
	d := draft{readFile: readFile, output: &strings.Builder{}, problems: map[string]bool{}, names: map[string]int{}}
	map[string]func(){"gatus": func() { d.gatus(files[0], getenv) }, "blackbox": func() { d.blackbox(files[0], files[1]) }}[tool]()
	d.reportIf(d.output.Len()+len(d.problems) == 0, files[len(files)-1], "the file has no targets to probe")
	return strings.TrimPrefix(d.output.String(), "---\n"), strings.Join(slices.Sorted(maps.Keys(d.problems)), "")
}

// draft has the settings of a future check. A method with a value receiver translates one part of the input in its own copy. All copies
// share the first four fields.
type draft struct {
	readFile func(string) ([]byte, error)
	output   *strings.Builder
	problems map[string]bool
	names    map[string]int

	spec.CheckProbe
	http    spec.HTTPCheck
	tls     spec.CheckTLS
	headers map[string]string
	refused bool
}

const untranslated = "can't be translated"

// harmless matches "PATH=VALUE" for the settings that change no verdict.
var harmless = regexp.MustCompile(`^(alerting|announcements|concurrency|debug|disable-monitoring-lock|metrics|security|storage|ui|web)=` +
	`|^skip-invalid-config-update=|^endpoints.*\)\.((alerts|extra-labels|ui)=|client\.(network=ip|store-cookies=false)$)` +
	// blackbox_exporter, including the sections of the probers that a module does not use
	`|^modules\.[^=]*\.((http|tcp|dns|icmp|grpc|enable_http2|labels)=|valid_http_versions=(\[\]|.*HTTP/1\.1)|query_class=IN$|ttl=64$` +
	`|(fail_if_ssl|fail_if_not_ssl|enable_http3|dns_over_tls|dont_fragment)=false$|recursion_desired=true$|transport_protocol=udp$)` +
	`|^modules\.[^=]*\.prober=(http|tcp|dns|icmp|grpc)$` +
	// Prometheus and its operator
	`|^(rule_files|remote_read|remote_write|tracing|global\.(evaluation_interval|external_labels|query_log_file))=` +
	`|^scrape_configs.*\)\.(metrics_path|scheme|tls_config|basic_auth|authorization|honor_\w+|metric_relabel_configs|\w+_limit)=` +
	`|^(items\[\d+\]\.)?(apiVersion|kind|metadata\.\w+|spec\(.*\)\.(jobName|prober|tlsConfig|basicAuth|metricRelabelings|\w+Limit))=`)

// reportIf reports a problem at a path of the input if bad is true, and returns bad.
func (d *draft) reportIf(bad bool, at, problem string) bool {
	if bad {
		d.problems[strings.Join(strings.Fields(fmt.Sprintf("%.300s: %.300s", at, problem)), " ")+"\n"] = true
	}
	return bad
}

// refuse is like reportIf, for a problem that makes the check useless.
func (d *draft) refuse(bad bool, at, why string) { d.refused = d.reportIf(bad, at, why) || d.refused }

// load reads each YAML document of a file by a table, after expand has changed the file's text.
func (d *draft) load(name string, expand func(string) string, table fields) {
	text, err := d.readFile(name)
	for in := yaml.NewDecoder(strings.NewReader(expand(string(text)))); err == nil; {
		var doc yaml.Node
		// Decoding the whole document finds duplicate keys and excessive aliases.
		if err = cmp.Or(in.Decode(&doc), doc.Decode(new(map[string]any))); err == nil {
			d.read("", doc, table)
		}
	}
	d.refuse(err != io.EOF, name, err.Error()) //nolint:errorlint // the decoder does not wrap it
}

// fields maps the keys of a YAML mapping to their destinations. The keys are read in alphabetical order. A destination is:
//   - a pointer that receives the value
//   - the fields of a nested mapping
//   - a function that receives the path and the node of a mapping, or of each item of a list
type fields map[string]any

// read stores the node at a path in a destination, as described at [fields].
func (d *draft) read(at string, n yaml.Node, to any) {
	var value any
	_ = n.Decode(&value) // load has decoded the whole document
	switch to := to.(type) {
	case nil: // a top-level key with an anchor is a template, and its content is read where it is used
		d.reportIf((n.Anchor == "" || strings.Contains(at, ".")) && !harmless.MatchString(at+"="+fmt.Sprint(value)), at, untranslated)
	case fields:
		var values map[string]yaml.Node
		d.read(at, n, &values)
		for _, key := range slices.Sorted(maps.Keys(values)) {
			d.read(strings.TrimPrefix(at+"."+key, "."), values[key], to[key])
		}
	case func(string, yaml.Node):
		var items []yaml.Node
		if n.Decode(&items) != nil {
			to(at, n)
		}
		for i, item := range items {
			to(fmt.Sprintf("%s[%d]", at, i), item)
		}
	default: // the decoder's error may quote a password
		d.refuse(value != nil && n.Decode(to) != nil, at, fmt.Sprintf("the value in line %d has the wrong type or format", n.Line))
	}
}

// credential matches the names of the headers and parameters that usually have a credential.
const credential = `(?i:auth|cookie|token|key|secret|pass|password|session|signature|jwt|credential)`

// emit appends a check of the targets to the output, after its Secret. A target with a password must be the only one.
func (d draft) emit(at, title string, targets ...string) {
	name := cmp.Or(strings.Trim(fmt.Sprintf("%.50s", replace(`[^a-z0-9]+`, strings.ToLower(title), "-")), "-"), "check")
	for base := name; d.names[name] > 0; name = fmt.Sprint(base, "-", d.names[base]) {
		d.names[base]++
	}
	// The suffix keeps "muster apply" from replacing the Secret of an application.
	secret, headers := spec.Secret{Meta: spec.Meta{Name: name + "-check"}, Data: map[string][]byte{}}, map[string]string{}
	if u, err := url.Parse(targets[0]); err == nil && u.User != nil && matches("^http", u.Scheme) {
		password, _ := u.User.Password()
		headers["Authorization"], targets = basicAuth(u.User.Username(), password), []string{replace(`://[^/?#]*@`, targets[0], "://")}
	}
	maps.Copy(headers, d.headers)
	for _, key := range slices.Sorted(maps.Keys(headers)) {
		h := spec.CheckHeader{Name: key, Value: headers[key]}
		if matches(credential, key) {
			secret.Data[key], h.Value, h.Secret = []byte(h.Value), "", &spec.SecretKeyRef{Name: secret.Name, Key: key}
		}
		d.http.Headers = append(d.http.Headers, h)
	}
	d.reportIf(matches(credential+`(=|"\s*:)`, fmt.Sprint(targets, d.http.Body)), at, "a credential in a URL or body can't become a Secret")
	d.HTTP, d.TLS = used(d.http, matches("^http", targets[0])), used(d.tls, !matches("^dns|^icmp", targets[0]))
	// A timeout is rounded up to whole seconds, and the exact one becomes a warning. A longer period makes room for the timeout,
	// because a shorter timeout would change verdicts.
	d.reportIf(d.Timeout > time.Minute, at, "the timeout is shortened to 60s")
	slow, timeout := min(cmp.Or(d.WarnAfter, d.Timeout), d.Timeout), min(d.Timeout+time.Second-1, time.Minute).Truncate(time.Second)
	if d.Period, d.Timeout, d.WarnAfter = min(max(d.Period.Round(time.Second), timeout), 24*time.Hour), timeout, 0; slow < timeout {
		d.WarnAfter = slow
	}
	check, text := spec.Check{Meta: spec.Meta{Name: name}, Spec: spec.CheckSpec{Targets: targets, Probe: d.CheckProbe}}, ""
	if len(secret.Data) > 0 {
		text = d.encode(at, manifest.SecretForm, &secret, new(secret))
	}
	text += d.encode(at, manifest.CheckForm, &check, new(check))
	if d.refuse(d.output.Len()+len(text) > manifest.MaxFile, at, "left out: the output is too large"); !d.refused {
		d.output.WriteString(text)
		d.names[name]++
	}
}

// encode returns the YAML document of an object, without defaults. It validates the clone, because validation adds the defaults.
func (d *draft) encode(at string, form *manifest.Form, object, clone spec.Object) string {
	for _, problem := range form.Check(clone, manifest.AnyHost) {
		d.refuse(!problem.Warning, at, "left out: "+problem.String())
	}
	doc, err := kyaml.Marshal(form.Encode(object))
	d.refuse(err != nil, at, fmt.Sprint("left out: ", err))
	text := replace(`(?m)^(type: ""|  periodSeconds: 30|  timeoutSeconds: 5|  certificateWarningDays: 14)\n`, string(doc), "")
	// Up to 400 status codes get one line.
	return "---\n" + replace(`(?m)^(    validStatusCodes:), (.*)`, replace(`(?m)\n    - (\d{3})$`, text, ", $1"), "$1 [$2]")
}

// used returns nil if the settings are empty or do not apply.
func used[T any](settings T, apply bool) *T {
	return map[bool]*T{true: &settings}[apply && !reflect.ValueOf(settings).IsZero()]
}

func basicAuth(user, password string) string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password))
}

// matches reports whether a regular expression is valid and matches the text.
func matches(pattern, text string) bool { ok, _ := regexp.MatchString(pattern, text); return ok }

// replace replaces all matches of the regular expression re in s.
func replace(re, s, by string) string { return regexp.MustCompile(re).ReplaceAllString(s, by) }

// target returns the URL for an address, which may be an IPv6 address without brackets.
func target(scheme, a string) string { return scheme + "://" + replace(`^(\w*:){2,}\w*$`, a, "[$0]") }

// gatus translates a file of Gatus 5, which expands environment variables in the text before it parses it.
func (d *draft) gatus(file string, getenv func(string) string) {
	variable := func(name string) string {
		return cmp.Or(map[string]string{"$": "$"}[name], getenv(name), "UNSET_"+name)
	}
	d.load(file, func(text string) string { return os.Expand(text, variable) }, fields{"endpoints": d.endpoint})
}

func (d draft) endpoint(at string, n yaml.Node) {
	var e struct{ Name, Group, URL, Enabled string }
	if _ = n.Decode(&e); matches("^(?i)(false|no|off)$", e.Enabled) { // read reports invalid values
		return
	}
	title, conditions, graphQL, query, h := strings.TrimPrefix(e.Group+"/"+e.Name, "/"), []string{}, false, spec.DNSCheck{}, &d.http
	at += "(" + title + ")"
	d.read(at, n, fields{
		"name": &e.Name, "group": &e.Group, "url": &e.URL, "enabled": new(bool), "interval": &d.Period, "conditions": &conditions,
		"method": &h.Method, "headers": &d.headers, "body": &h.Body, "graphql": &graphQL,
		"dns":    fields{"query-name": &query.QueryName, "query-type": &query.QueryType},
		"client": fields{"timeout": &d.Timeout, "insecure": &d.tls.InsecureSkipVerify, "ignore-redirect": &h.NoRedirects},
	})
	unset := regexp.MustCompile(`UNSET_\w+`).FindString(fmt.Sprint(e, d.headers, h.Body, query, conditions))
	d.refuse(unset != "", at, "left out: set the environment variable "+strings.TrimPrefix(unset, "UNSET_"))
	d.Period, d.Timeout = cmp.Or(d.Period, time.Minute), cmp.Or(d.Timeout, 10*time.Second)
	scheme, address, _ := strings.Cut(e.URL, "://")
	d.reportIf(h.Body != "" && !matches("^http", scheme) || matches(`\[(ENDPOINT|RANDOM_STRING)_\w+\]`, h.Body), at+".body", untranslated)
	// Unless a condition says otherwise, every status passes, and so does a certificate that expires soon.
	switch {
	case query.QueryName != "": // Gatus ignores client.timeout here
		scheme, address, d.DNS, d.Timeout, query.ValidRcodes = "dns", e.URL, &query, 2*time.Second, spec.DNSRcodes
	case scheme == "starttls":
		scheme, d.CertificateWarningDays, d.TCP = "tcp", new(int32), &spec.TCPCheck{QueryResponse: []spec.QueryResponse{
			{Expect: "^220 ", Send: "EHLO localhost\r"}, {Expect: "^250 ", Send: "STARTTLS\r"}, {Expect: "^220", StartTLS: true}}}
	case matches("^(https?|tls|grpcs)$", scheme):
		d.CertificateWarningDays = new(int32)
		for code := range int32(400) {
			h.ValidStatusCodes = append(h.ValidStatusCodes, 200+code)
		}
	}
	if body, _ := json.Marshal(map[string]string{"query": h.Body}); graphQL {
		if h.Body = string(body); !matches(`(?i)content-type:`, fmt.Sprint(d.headers)) {
			h.Headers = []spec.CheckHeader{{Name: "Content-Type", Value: "application/json"}}
		}
	}
	d.reportIf(matches("^grpc", scheme) && !matches("== SERVING", fmt.Sprint(conditions)), at, "the check also needs the status SERVING")
	lost := func(c string) bool {
		return d.reportIf(!d.condition(scheme, c), at, "the condition "+c+" "+untranslated)
	}
	if !d.reportIf(len(conditions) == 0, at, "left out: it has no conditions") && len(slices.DeleteFunc(conditions, lost)) > 0 {
		d.emit(at, title, target(scheme, address))
	}
}

// condition adds a condition of Gatus to the draft, and reports whether that was possible.
func (d *draft) condition(scheme, text string) bool {
	parts := append(regexp.MustCompile(` +`).Split(strings.TrimSpace(text), 3), "", "")
	left, op, right, constant := parts[0], parts[1], parts[2], !matches(`\[[A-Z_]+\]| [=!]= `, parts[2])
	is := func(form string) bool {
		return constant && matches(`(?s)^(?:`+form+`)$`, scheme+" "+left+" "+op+" "+right)
	}
	const path = `\[BODY\](\.\w[\w-]*|\[\d+\])+`
	switch limit, _ := time.ParseDuration(replace(`^\d+$`, right, "${0}ms")); {
	case is(`\w+ \[CONNECTED\] (== true|!= false)|grpcs? \[BODY\]\.status == SERVING`): // every check requires this
	case is(`\w+ \[RESPONSE_TIME\] <=? .+`) && limit > 0:
		d.WarnAfter = min(cmp.Or(d.WarnAfter, limit), limit)
	case is(`\w+ \[CERTIFICATE_EXPIRATION\] >=? .+`) && limit > 0 && d.CertificateWarningDays != nil:
		*d.CertificateWarningDays = max(*d.CertificateWarningDays, int32((limit-1)/(24*time.Hour))+1)
	case is(`https? \[STATUS\] ([=!]= .+|[<>]=? \d+)`):
		return filter(&d.http.ValidStatusCodes, op, right)
	case is(`https? \[BODY\] [=!]= .+`): // Gatus trims the body
		list := map[string]*[]string{"==": &d.http.FailIfBodyNotMatchesRegexp, "!=": &d.http.FailIfBodyMatchesRegexp}[op]
		*list = append(*list, "(?s)"+strings.TrimSuffix(strings.TrimPrefix(`^\s*`+pattern(right)+`\s*$`, `^\s*.*`), `.*\s*$`))
	case is(`https? has\(` + path + `\) (== true|!= false)`):
		d.http.JSON = append(d.http.JSON, spec.JSONAssertion{Path: left[len("has([BODY]") : len(left)-1]})
	case is(`https? `+path+` == .+`) && !matches(`^(pat|any)\(.*\)$`, right):
		d.http.JSON = append(d.http.JSON, spec.JSONAssertion{Path: left[len("[BODY]"):], Equals: &right})
	case is(`dns \[DNS_RCODE\] [=!]= .+`) && d.DNS != nil:
		return filter(&d.DNS.ValidRcodes, op, right)
	case is(`dns \[BODY\] == .+`) && d.DNS != nil && matches(`^(A|AAAA|CNAME|MX|NS|PTR)$`, d.DNS.QueryType): // a record's last field
		d.DNS.FailIfNoneMatchesRegexp = append(d.DNS.FailIfNoneMatchesRegexp, `\t`+d.DNS.QueryType+`\t(\d+ )?`+pattern(right)+"$")
	default:
		return false
	}
	return true
}

// filter keeps the values that satisfy a comparison, and reports whether any are left.
func filter[T any](values *[]T, op, right string) bool {
	equal, err := regexp.Compile("^" + pattern(right) + "$")
	*values = slices.DeleteFunc(slices.Clone(*values), func(v T) bool {
		text := fmt.Sprint(v)
		eq, order := err == nil && equal.MatchString(text), cmp.Or(len(text)-len(right), strings.Compare(text, right)) // as numbers
		return !map[string]bool{"==": eq, "!=": !eq, "<": order < 0, "<=": order <= 0, ">": order > 0, ">=": order >= 0}[op]
	})
	return len(*values) > 0
}

// pattern returns the regular expression for the right side of "==", which is any(LIST), pat(GLOB) or a text.
func pattern(right string) string {
	if matches(`^any\(.*\)$`, right) {
		return "(" + replace(`\s*,\s*`, regexp.QuoteMeta(strings.TrimSpace(right[4:len(right)-1])), "|") + ")"
	} else if !matches(`(?s)^pat\(.*\)$`, right) {
		return regexp.QuoteMeta(right)
	}
	// Quote everything, and then restore the meaning of escapes, wildcards and classes.
	return strings.NewReplacer(`\\\`, `\`, `\\`, "", `\*`, ".*", `\?`, ".", `\[\^`, "[^", `\[`, "[", `\]`, "]").
		Replace(regexp.QuoteMeta(right[4 : len(right)-1]))
}

// blackbox translates the modules that the jobs of a Prometheus configuration use, or the Probe objects of its operator.
func (d *draft) blackbox(modulesFile, targetsFile string) {
	modules, name := map[string]yaml.Node{}, ""
	d.load(modulesFile, strings.Clone, fields{"modules": &modules})
	job := func(at string, n yaml.Node) { d.job(at, name, n, modules) }
	table := fields{"global": fields{"scrape_interval": &d.Period, "scrape_timeout": &d.Timeout}, "scrape_configs": job,
		"metadata": fields{"name": &name}, "spec": job}
	table["items"] = func(at string, n yaml.Node) { d.read(at, n, table) }
	d.load(targetsFile, strings.Clone, table)
}

// job translates a scrape configuration, or the spec of a Probe. Each static configuration becomes a check.
func (d draft) job(at, name string, n yaml.Node, modules map[string]yaml.Node) {
	var keys map[string]any
	if _ = n.Decode(&keys); keys["job_name"] != nil && !matches("/probe$", fmt.Sprint(keys["metrics_path"])) {
		return // it scrapes something else
	}
	module, label, params, rules := "http_2xx", "__param_module", []string{""}, []map[string]any{}
	group := func(at string, n yaml.Node) { // it runs after the job's other keys have been read
		d, targets, labels := d, []string{}, map[string]string{}
		d.read(at, n, fields{"targets": &targets, "static": &targets, "labels": &labels, "relabelingConfigs": &rules})
		for _, r := range rules { // only two rules may set a parameter of the exporter: they copy the address and the module
			from, to := fmt.Sprint(cmp.Or(r["source_labels"], r["sourceLabels"])), fmt.Sprint(cmp.Or(r["target_label"], r["targetLabel"]))
			if copies := r["regex"] == nil && r["replacement"] == nil; copies && to == "__param_module" {
				label = strings.Trim(from, "[]")
			} else if !copies || from+to != "[__address__]__param_target" {
				d.reportIf(matches(`(?i)action:(keep|drop)|label:__param_`, fmt.Sprint(r)), at, "a relabeling rule "+untranslated)
			}
		}
		d.reportIf(matches(`__param_[^m]|__scrape_`, fmt.Sprint(labels)), at+".labels", untranslated)
		module := cmp.Or(labels[label], append(params, "")[0], module)
		if n, ok := modules[module]; !d.reportIf(!ok, at, "left out: there is no module "+module) {
			d.module("modules."+module, n, at, name, targets)
		}
	}
	d.read(fmt.Sprint(at, "(", cmp.Or[any](keys["job_name"], name), ")"), n, fields{"job_name": &name, "params": fields{"module": &params},
		"scrape_interval": &d.Period, "scrape_timeout": &d.Timeout, "relabel_configs": &rules, "static_configs": group,
		// the keys of a Probe
		"interval": &d.Period, "scrapeTimeout": &d.Timeout, "module": &module, "targets": fields{"staticConfig": group}})
}

// module translates the module at a path, and emits the checks of the targets at another path.
func (d draft) module(at string, n yaml.Node, targetsAt, name string, targets []string) {
	var m struct{ Prober, family, user, password, kind, token string }
	_ = n.Decode(&m)
	timeout, fallback, follow, useTLS, h, headers := time.Duration(0), true, true, false, &d.http, map[string]string{}
	tcp, dns, grpc := spec.TCPCheck{}, spec.DNSCheck{QueryType: "ANY"}, spec.GRPCCheck{}
	step := func(at string, n yaml.Node) {
		var s spec.QueryResponse
		d.read(at, n, fields{"expect": &s.Expect, "send": &s.Send, "starttls": &s.StartTLS})
		// U+FFFD matches each byte that is not UTF-8.
		d.refuse(s.Expect != "" && matches(`\$[\w{$]`, s.Send) || matches("\uFFFD", s.Send), at, "left out: it sends a match or binary data")
		tcp.QueryResponse = append(tcp.QueryResponse, s)
	}
	d.read(at, n, fields{"timeout": &timeout, m.Prober: fields{
		"preferred_ip_protocol": &m.family, "ip_protocol_fallback": &fallback, "tls": &useTLS, "query_response": step, "service": &grpc.Service,
		"tls_config": fields{"insecure_skip_verify": &d.tls.InsecureSkipVerify, "server_name": &d.tls.ServerName},
		"method":     &h.Method, "headers": &headers, "body": &h.Body, "follow_redirects": &follow, "no_follow_redirects": &h.NoRedirects,
		"fail_if_body_matches_regexp": &h.FailIfBodyMatchesRegexp, "fail_if_body_not_matches_regexp": &h.FailIfBodyNotMatchesRegexp,
		"valid_status_codes": &h.ValidStatusCodes, "basic_auth": fields{"username": &m.user, "password": &m.password},
		"bearer_token": &m.token, "authorization": fields{"type": &m.kind, "credentials": &m.token},
		"query_name": &dns.QueryName, "query_type": &dns.QueryType, "valid_rcodes": &dns.ValidRcodes,
		"validate_answer_rrs": fields{"fail_if_none_matches_regexp": &dns.FailIfNoneMatchesRegexp},
	}})
	d.Period, d.Timeout = cmp.Or(d.Period, time.Minute), min(cmp.Or(d.Timeout, 10*time.Second), cmp.Or(d.Period, time.Minute))
	d.Timeout, h.NoRedirects = min(cmp.Or(timeout, d.Timeout), d.Timeout), h.NoRedirects || !follow
	d.TCP, d.DNS, d.GRPC, d.headers = used(tcp, true), used(dns, m.Prober == "dns"), used(grpc, true), headers
	if len(dns.FailIfNoneMatchesRegexp) > 1 && d.DNS != nil { // blackbox_exporter needs a match for one of them, and muster for each
		d.DNS.FailIfNoneMatchesRegexp = []string{"(" + strings.Join(dns.FailIfNoneMatchesRegexp, ")|(") + ")"}
	}
	// With the fallback, a check tries both families.
	d.IPFamily = map[string]spec.IPFamily{"false ip4": spec.IPv4, "false ip6": spec.IPv6}[fmt.Sprint(fallback, " ", cmp.Or(m.family, "ip6"))]
	if m.token != "" {
		headers["Authorization"] = cmp.Or(m.kind, "Bearer") + " " + m.token
	} else if m.user+m.password != "" {
		headers["Authorization"] = basicAuth(m.user, m.password)
	}
	scheme, shared := cmp.Or(map[bool]map[string]string{true: {"tcp": "tls", "grpc": "grpcs"}}[useTLS][m.Prober], m.Prober), []string{}
	for i, t := range targets {
		t = replace(`^http://((?i)https?://)`, target(scheme, t), "$1") // an HTTP target may have its own scheme
		if _, err := spec.ParseTarget(t); err != nil {                  // it has a password, or emit reports it
			d.emit(fmt.Sprintf("%s.targets[%d]", targetsAt, i), name, t)
		} else if !slices.Contains(shared, t) {
			shared = append(shared, t)
		}
	}
	for chunk := range slices.Chunk(shared, spec.MaxCheckTargets) {
		d.emit(targetsAt, name, chunk...)
	}
}
