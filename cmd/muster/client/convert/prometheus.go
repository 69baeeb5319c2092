package convert

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/musterhq/muster/cmd/muster/client/targetlist"
)

// job is a scrape configuration of Prometheus, or the spec of a Probe object of the Prometheus Operator.
type job struct {
	draft
	name    string
	modules map[string]yaml.Node
	params  map[string][]string
	rules   []relabelRule
	// listDir is the base directory for the relative paths in file_sd_configs.
	listDir string
}

// address is a target of Prometheus after relabeling.
type address struct {
	path, text string
	labels     map[string]string
}

// blackbox translates the modules of blackbox_exporter and their targets to checks. targetsFile is a Prometheus configuration, or has Probe
// objects of the Prometheus Operator. A module that targetsFile does not use is skipped.
func (d *draft) blackbox(modulesFile, targetsFile string) {
	d.dir = filepath.Dir(modulesFile)
	j := job{draft: *d, listDir: filepath.Dir(targetsFile)}
	j.load(modulesFile, strings.Clone, fields{"modules": &j.modules})
	// Don't use the method value j.translate here, because it would copy j now. The closure copies j at each call, after the keys
	// "global" and "metadata" have been read.
	readJob := func(n node) { j.translate(n) }
	times := fields{"scrape_interval": &j.Period, "scrape_timeout": &j.Timeout}.ignoring("evaluation_interval external_labels query_log_file")
	table := fields{"global": times, "scrape_configs": readJob, "spec": readJob, "metadata": func(n node) { j.name = n.scalars()["name"] }}
	// The key "items" occurs if the file is a Kubernetes List of Probe objects.
	table["items"] = func(n node) { j.read(n, table) }
	j.load(targetsFile, strings.Clone, table.ignoring("alerting remote_read remote_write rule_files storage tracing apiVersion kind status"))
}

// translate reads one job and prints its checks. It works on a copy of j, which starts with the global settings.
func (j job) translate(n node) {
	head := n.scalars()
	if head["job_name"] != "" && !strings.HasSuffix(head["metrics_path"], "/probe") {
		// This job does not use blackbox_exporter.
		return
	}
	j.name = cmp.Or(head["job_name"], j.name)
	var configs, fileConfigs []node
	addConfig := func(n node) { configs = append(configs, n) }
	// The ignored keys configure how Prometheus scrapes the exporter. They have no effect on the probe itself.
	j.read(node{n.Node, n.path + "(" + j.name + ")"}, fields{
		"scrape_interval": &j.Period, "scrape_timeout": &j.Timeout, "params": &j.params,
		"relabel_configs": j.addRule, "static_configs": addConfig, "file_sd_configs": func(n node) { fileConfigs = append(fileConfigs, n) },
		// the keys of a Probe
		"interval": &j.Period, "scrapeTimeout": &j.Timeout, "targets": fields{"staticConfig": addConfig},
	}.ignoring(`job_name metrics_path scheme tls_config basic_auth authorization bearer_token bearer_token_file oauth2 http_headers
		proxy_url no_proxy proxy_from_environment follow_redirects enable_http2 enable_compression scrape_protocols fallback_scrape_protocol
		honor_labels honor_timestamps track_timestamps_staleness metric_relabel_configs keep_dropped_targets scrape_failure_log_file
		metric_name_validation_scheme metric_name_escaping_scheme scrape_native_histograms always_scrape_classic_histograms
		convert_classic_histograms_to_nhcb body_size_limit sample_limit target_limit label_limit label_name_length_limit
		label_value_length_limit jobName prober tlsConfig basicAuth bearerTokenSecret scrapeProtocols fallbackScrapeProtocol
		metricRelabelings sampleLimit targetLimit labelLimit labelNameLengthLimit labelValueLengthLimit module`))
	for _, config := range configs {
		j.staticConfig(config, head["module"])
	}
	for _, config := range fileConfigs {
		j.fileConfig(config)
	}
}

// fileConfig translates an item of file_sd_configs, with the targets that its files have now.
// The receiver j is passed by value, so changes to its fields do not affect the caller's job.
func (j job) fileConfig(n node) {
	var patterns []string
	j.read(n, fields{"files": &patterns}.ignoring("refresh_interval"))
	for _, pattern := range patterns {
		if !filepath.IsAbs(pattern) {
			pattern = filepath.Join(j.listDir, pattern)
		}
		lists, err := targetlist.ReadFiles(pattern)
		j.reportIf(err != nil, n.path, fmt.Sprint("left out: ", err))
		for _, list := range lists {
			j.hint = "The targets of Prometheus' files were copied once. To follow the files instead, save one of their checks without its " +
				"targets as a template, and run: muster discover file FILE… --name NAME --scheme SCHEME --template TEMPLATE\n"
			for i, group := range list.Groups {
				j.labels = map[string]string{"__meta_filepath": list.Name}
				maps.Copy(j.labels, group.Labels)
				j.emitTargets(fmt.Sprintf("%s(%s)[%d]", n.path, list.Name, i), "", group.Targets)
			}
		}
	}
}

// staticConfig translates an item of static_configs.
// The receiver j is passed by value, so changes to its fields do not affect the caller's job.
func (j job) staticConfig(n node, moduleName string) {
	var texts []string
	j.read(n, fields{"targets": &texts, "static": &texts, "labels": &j.labels, "relabelingConfigs": j.addRule})
	j.emitTargets(n.path, moduleName, texts)
}

// emitTargets relabels a list of targets. The targets with the same labels then share a check.
func (j *job) emitTargets(path, moduleName string, texts []string) {
	groups := map[string][]address{}
	for i, text := range texts {
		if target, labels := j.relabel(text); target != "" {
			key := fmt.Sprintf("%q", labels)
			groups[key] = append(groups[key], address{fmt.Sprintf("%s.targets[%d]", path, i), target, labels})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		j.emitGroup(path, moduleName, groups[key])
	}
}

// emitGroup translates targets that have the same labels. Special labels can replace the job's module, interval and timeout, so
// emitGroup works on a copy of the job.
func (j job) emitGroup(path, moduleName string, group []address) {
	j.labels = group[0].labels
	j.readTimeLabel(path, "__scrape_interval__", &j.Period)
	j.readTimeLabel(path, "__scrape_timeout__", &j.Timeout)
	moduleName = cmp.Or(j.labels["__param_module"], moduleName, "http_2xx")
	settings, found := j.modules[moduleName]
	j.reportIf(!found, path, "left out: there is no module "+moduleName)
	if found {
		m := module{job: j, path: "modules." + moduleName, familyFallback: true, follow: true, http2: true}
		m.translate(node{settings, m.path})
		m.emitChecks(path, group)
	}
}

func (j *job) readTimeLabel(path, label string, to *time.Duration) {
	j.refuseIf(yaml.Unmarshal([]byte(j.labels[label]), to) != nil, path, "the label "+label+" "+untranslated)
}

// Relabeling

// notForChecks matches the Prometheus labels that are not copied to a check. Either only Prometheus needs them, or muster sets them itself.
var notForChecks = regexp.MustCompile(`^(job|instance|__address__|__param_target|__tmp.*)$`)

// relabel applies the job's relabeling rules to an address. It returns the target that blackbox_exporter would probe, and the labels for
// the check. The target is "" if a rule drops the address.
func (j *job) relabel(address string) (target string, labels map[string]string) {
	labels = map[string]string{"job": j.name, "__address__": address, "__param_target": address}
	for name, values := range j.params {
		// If a parameter has several values, use the first one that is not empty.
		labels["__param_"+name] = cmp.Or(values...)
	}
	maps.Copy(labels, j.labels)
	for _, rule := range j.rules {
		if !rule.apply(labels) {
			return "", nil
		}
	}
	target = labels["__param_target"]
	maps.DeleteFunc(labels, func(name, value string) bool {
		// Remove a label whose value is the target itself. Targets share a check only if their labels are equal, so such a label
		// would put each target into a separate check.
		copiesTarget := value == target && name != "__param_module"
		isUnwanted := copiesTarget || notForChecks.MatchString(name)
		isFromUser := value == j.labels[name]
		return isUnwanted && !isFromUser
	})
	return target, labels
}

// relabelRule is an item of relabel_configs.
type relabelRule struct {
	from                               []string
	to, action, separator, replacement string
	pattern                            *regexp.Regexp
}

// addRule reads a rule, with the defaults of Prometheus.
func (j *job) addRule(n node) {
	r := relabelRule{action: "replace", separator: ";", replacement: "$1"}
	regex := "(.*)"
	j.read(n, fields{"source_labels": &r.from, "sourceLabels": &r.from, "target_label": &r.to, "targetLabel": &r.to,
		"action": &r.action, "regex": &regex, "replacement": &r.replacement, "separator": &r.separator}.ignoring("modulus"))
	r.action = strings.ToLower(r.action)
	r.pattern, _ = regexp.Compile("^(?s:" + regex + ")$")
	isKnown := slices.Contains(strings.Fields("replace lowercase uppercase keep drop labeldrop labelkeep labelmap"), r.action)
	j.refuseIf(!isKnown || r.pattern == nil, n.path, "the relabeling rule "+untranslated)
	if !j.refused {
		j.rules = append(j.rules, r)
	}
}

// apply changes the labels of a target, and reports whether the target stays.
func (r relabelRule) apply(labels map[string]string) bool {
	var values []string
	for _, name := range r.from {
		values = append(values, labels[name])
	}
	source := strings.Join(values, r.separator)
	matches := r.pattern.MatchString(source)
	switch r.action {
	case "keep":
		return matches
	case "drop":
		return !matches
	case "replace":
		if matches {
			labels[r.pattern.ReplaceAllString(source, r.to)] = r.pattern.ReplaceAllString(source, r.replacement)
		}
	case "lowercase":
		labels[r.to] = strings.ToLower(source)
	case "uppercase":
		labels[r.to] = strings.ToUpper(source)
	case "labeldrop":
		maps.DeleteFunc(labels, func(name, _ string) bool { return r.pattern.MatchString(name) })
	case "labelkeep":
		maps.DeleteFunc(labels, func(name, _ string) bool { return !r.pattern.MatchString(name) })
	case "labelmap":
		for name, value := range maps.Clone(labels) {
			if r.pattern.MatchString(name) {
				labels[r.pattern.ReplaceAllString(name, r.replacement)] = value
			}
		}
	}
	return true
}
