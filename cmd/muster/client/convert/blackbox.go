package convert

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/musterhq/muster/internal/spec"
)

// The targets: jobs of Prometheus, and Probes of its operator

// job is a scrape configuration, or the spec of a Probe.
type job struct {
	draft
	modules map[string]yaml.Node
	// dir is the directory of the modules file. moduleLabel is the label that names a target's module.
	name, dir, moduleLabel string
}

// blackbox translates the modules that the jobs of a Prometheus configuration use, or the Probe objects of its operator.
func (d *draft) blackbox(modulesFile, targetsFile string) {
	j := job{draft: *d, dir: filepath.Dir(modulesFile), moduleLabel: "__param_module"}
	j.load(modulesFile, strings.Clone, fields{"modules": &j.modules})
	readJob := func(n node) { j.translate(n) } // it copies j after "global" and "metadata" have been read
	times := fields{"scrape_interval": &j.Period, "scrape_timeout": &j.Timeout}.ignoring("evaluation_interval external_labels query_log_file")
	table := fields{"global": times, "scrape_configs": readJob, "spec": readJob, "metadata": func(n node) { j.name = n.scalars()["name"] }}
	table["items"] = func(n node) { j.read(n, table) } // a List of Probes
	j.load(targetsFile, strings.Clone, table.ignoring("alerting remote_read remote_write rule_files storage tracing apiVersion kind"))
}

// translate reads a job into a copy of the global settings.
func (j job) translate(n node) {
	head := n.scalars()
	if head["job_name"] != "" && !strings.HasSuffix(head["metrics_path"], "/probe") {
		return // it scrapes something else
	}
	j.name = cmp.Or(head["job_name"], j.name)
	var params []string
	// The keys of the targets sort after the others, so the other settings have been read by then.
	readTargets := func(n node) { j.staticConfig(n, cmp.Or(cmp.Or(params...), head["module"])) }
	j.read(node{n.Node, n.path + "(" + j.name + ")"}, fields{
		"scrape_interval": &j.Period, "scrape_timeout": &j.Timeout, "params": fields{"module": &params},
		"relabel_configs": j.relabelRule, "static_configs": readTargets,
		// the keys of a Probe
		"interval": &j.Period, "scrapeTimeout": &j.Timeout, "targets": fields{"staticConfig": readTargets},
	}.ignoring(`job_name metrics_path scheme tls_config basic_auth authorization honor_labels honor_timestamps metric_relabel_configs
		body_size_limit sample_limit target_limit label_limit label_name_length_limit label_value_length_limit jobName prober tlsConfig
		basicAuth metricRelabelings sampleLimit targetLimit labelLimit labelNameLengthLimit labelValueLengthLimit module`))
}

// relabelRule finds the label that names the module. It reports a rule that drops targets or changes the exporter's parameters.
func (j *job) relabelRule(n node) {
	var from []string
	var to, action, regex, replacement string
	j.read(n, fields{"source_labels": &from, "sourceLabels": &from, "target_label": &to, "targetLabel": &to,
		"action": &action, "regex": &regex, "replacement": &replacement}.ignoring("separator modulus"))
	copies := len(from) == 1 && regex == "" && replacement == ""
	if copies && to == "__param_module" {
		j.moduleLabel = from[0]
	} else if passesTarget := copies && from[0] == "__address__" && to == "__param_target"; !passesTarget {
		drops := slices.Contains([]string{"keep", "keepequal", "drop", "dropequal"}, strings.ToLower(action))
		j.reportIf(drops || strings.HasPrefix(to, "__param_"), n.path, "the relabeling rule "+untranslated)
	}
}

// staticConfig translates a list of targets with common labels, in a copy of the job. A label can replace the job's module.
func (j job) staticConfig(n node, moduleName string) {
	addresses := []string{}
	labels := map[string]string{}
	j.read(n, fields{"targets": &addresses, "static": &addresses, "labels": &labels, "relabelingConfigs": j.relabelRule})
	for label := range labels {
		changesProbe := strings.HasPrefix(label, "__scrape_") || strings.HasPrefix(label, "__param_") && label != "__param_module"
		j.reportIf(changesProbe, n.path+".labels", untranslated)
	}
	moduleName = cmp.Or(labels[j.moduleLabel], moduleName, "http_2xx")
	settings, found := j.modules[moduleName]
	j.reportIf(!found, n.path, "left out: there is no module "+moduleName)
	if found {
		m := module{job: j, path: "modules." + moduleName, familyFallback: true, follow: true, dns: spec.DNSCheck{QueryType: "ANY"}}
		m.translate(node{settings, m.path})
		m.emitChecks(n.path, addresses)
	}
}

// The modules

const probers = "http tcp dns icmp grpc websocket"

// tlsSchemes has the schemes for the probers with the setting "tls".
var tlsSchemes = map[string]string{"tcp": "tls", "grpc": "grpcs"}

// matchReference matches what blackbox_exporter replaces in "send" after an "expect", such as ${1}.
var matchReference = regexp.MustCompile(`\$[\w{$]`)

// module is a module of blackbox_exporter on its way to the checks of one static configuration.
type module struct {
	job
	path, prober, family, service            string
	familyFallback, follow, useTLS, needsTLS bool
	httpVersions                             []string
	tcp                                      spec.TCPCheck
	dns                                      spec.DNSCheck
}

// section describes the settings of all probers. blackbox_exporter itself refuses a key in the wrong section.
func (m *module) section() fields {
	return fields{
		"preferred_ip_protocol": &m.family, "ip_protocol_fallback": &m.familyFallback, "tls": &m.useTLS,
		"tls_config": fields{"insecure_skip_verify": &m.tls.InsecureSkipVerify, "server_name": &m.tls.ServerName,
			"ca_file": m.file(&m.ca), "cert_file": m.file(&m.cert), "key_file": m.file(&m.key)},
		// HTTP requests
		"method": &m.http.Method, "headers": &m.headers, "body": &m.http.Body, "enable_http3": only{false},
		"follow_redirects": &m.follow, "no_follow_redirects": &m.http.NoRedirects,
		"bearer_token": &m.token, "bearer_token_file": m.file(&m.token),
		"authorization": fields{"type": &m.tokenType, "credentials": &m.token, "credentials_file": m.file(&m.token)},
		"basic_auth":    fields{"username": &m.user, "password": &m.password, "password_file": m.file(&m.password)},
		// HTTP responses
		"valid_status_codes": &m.http.ValidStatusCodes, "valid_http_versions": &m.httpVersions,
		"fail_if_body_matches_regexp": &m.http.FailIfBodyMatchesRegexp, "fail_if_body_not_matches_regexp": &m.http.FailIfBodyNotMatchesRegexp,
		"fail_if_not_ssl": &m.needsTLS, "fail_if_ssl": only{false},
		// DNS
		"query_name": &m.dns.QueryName, "query_type": &m.dns.QueryType, "valid_rcodes": &m.dns.ValidRcodes, "query_class": only{"IN"},
		"validate_answer_rrs": fields{"fail_if_none_matches_regexp": &m.dns.FailIfNoneMatchesRegexp},
		"recursion_desired":   only{true}, "transport_protocol": only{"udp"}, "dns_over_tls": only{false},
		// TCP, gRPC and ICMP
		"query_response": m.addStep, "service": &m.service, "ttl": only{64}, "dont_fragment": only{false},
	}.ignoring("enable_http2")
}

// webSocketSection describes the prober websocket. It shares some settings with the others, in a layout of its own.
func (m *module) webSocketSection() fields {
	shared := m.section()
	section := shared.pick("preferred_ip_protocol ip_protocol_fallback query_response")
	section["http_config"] = shared.pick("tls_config basic_auth authorization bearer_token bearer_token_file").
		ignoring("follow_redirects enable_http2")
	section["headers"] = m.readHeaderLists
	return section
}

// readHeaderLists reads headers that have lists of values, secrets and files. The values of a header are joined with commas.
func (m *module) readHeaderLists(n node) {
	var headers map[string]yaml.Node
	m.read(n, &headers)
	m.headers = map[string]string{}
	for name, header := range headers {
		var values, secrets, contents []string
		readFile := func(n node) {
			var content string
			m.file(&content)(n)
			contents = append(contents, content)
		}
		m.read(node{header, n.path + "." + name}, fields{"values": &values, "secrets": &secrets, "files": readFile})
		m.headers[name] = strings.Join(slices.Concat(values, secrets, contents), ", ")
		if len(secrets)+len(contents) > 0 {
			m.secretHeaders = append(m.secretHeaders, name)
		}
	}
}

// translate reads the module into the draft, which has the times of the job so far.
func (m *module) translate(n node) {
	m.prober = n.scalars()["prober"]
	var timeout time.Duration
	section := m.section()
	if m.prober == "websocket" {
		section = m.webSocketSection()
	}
	// The sections of the other probers have no effect.
	m.read(n, fields{"timeout": &timeout, m.prober: section}.ignoring("prober "+probers))
	m.reportIf(!slices.Contains(strings.Fields(probers), m.prober), m.path+".prober", untranslated)
	m.reportIf(len(m.httpVersions) > 0 && !slices.Contains(m.httpVersions, "HTTP/1.1"), m.path+".http.valid_http_versions", untranslated)
	m.Period = cmp.Or(m.Period, time.Minute)
	m.Timeout = shorter(timeout, min(cmp.Or(m.Timeout, 10*time.Second), m.Period))
	m.http.NoRedirects = m.http.NoRedirects || !m.follow
	m.TCP, m.GRPC = nilIfZero(m.tcp), nilIfZero(spec.GRPCCheck{Service: m.service})
	// With the fallback, a check tries both families.
	if !m.familyFallback {
		m.IPFamily = spec.IPFamily(strings.Replace(cmp.Or(m.family, "ip6"), "ip", "IPv", 1)) // IPv4 or IPv6
	}
	if m.prober == "dns" {
		m.DNS = &m.dns
	}
	// blackbox_exporter needs a match for one of these patterns, and muster for each.
	if patterns := m.dns.FailIfNoneMatchesRegexp; len(patterns) > 1 {
		m.dns.FailIfNoneMatchesRegexp = []string{"(" + strings.Join(patterns, ")|(") + ")"}
	}
}

// addStep reads one item of query_response.
func (m *module) addStep(n node) {
	var step spec.QueryResponse
	m.read(n, fields{"expect": &step.Expect, "send": &step.Send, "starttls": &step.StartTLS}.ignoring("labels"))
	sendsMatch := step.Expect != "" && matchReference.MatchString(step.Send)
	m.refuseIf(sendsMatch || !utf8.ValidString(step.Send), n.path, "left out with the whole check: it sends a match or binary data")
	if m.prober == "websocket" {
		m.reportIf(step.StartTLS, n.path+".starttls", untranslated)
		m.webSocket.QueryResponse = append(m.webSocket.QueryResponse, spec.WebSocketStep{Expect: step.Expect, Send: step.Send})
		return
	}
	m.tcp.QueryResponse = append(m.tcp.QueryResponse, step)
}

// file returns the destination of a setting that names a file. It stores the file's content, trimmed as blackbox_exporter does.
func (m *module) file(content *string) func(node) {
	return func(n node) {
		var name string
		m.read(n, &name)
		if name == "" {
			return
		}
		if !filepath.IsAbs(name) {
			name = filepath.Join(m.dir, name)
		}
		text, err := m.readFile(name)
		*content = strings.TrimSpace(string(text))
		if err != nil { // The stand-in is never printed. It makes the check refer to its Secret.
			*content, m.lacksFile = "missing", true
			m.reportIf(true, n.path, "the check's Secret is left out: "+err.Error())
		}
	}
}

// target returns the URL for an address of Prometheus.
func (m *module) target(address string) string {
	takesURL := m.prober == "http" || m.prober == "websocket"
	if takesURL && string(spec.HandlerOf(address)) == m.prober && strings.Contains(address, "://") {
		return address
	}
	if m.useTLS {
		return targetURL(tlsSchemes[m.prober], address)
	}
	return targetURL(m.prober, address)
}

// emitChecks emits the checks that probe the addresses at a path.
func (m *module) emitChecks(path string, addresses []string) {
	var valid []string
	for i, address := range addresses {
		target := m.target(address)
		alwaysTLS := strings.HasPrefix(strings.ToLower(target), "https://") && m.http.NoRedirects
		m.reportIf(m.needsTLS && !alwaysTLS, m.path+".http.fail_if_not_ssl", untranslated+", except for https:// without redirects")
		targetPath := fmt.Sprintf("%s.targets[%d]", path, i)
		if m.prober == "websocket" && target != address {
			m.reportIf(true, targetPath, "left out: the prober websocket needs ws:// or wss://")
		} else if _, err := spec.ParseTarget(target); err != nil { // it has a password, or emit reports the error
			m.emit(targetPath, m.name, target)
		} else if !slices.Contains(valid, target) {
			valid = append(valid, target)
		}
	}
	for targets := range slices.Chunk(valid, spec.MaxCheckTargets) {
		m.emit(path, m.name, targets...)
	}
}
