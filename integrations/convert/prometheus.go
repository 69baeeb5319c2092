package convert

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"go.yaml.in/yaml/v3"

	"github.com/musterhq/muster/integrations/discovery/targetlist"
)

// These labels become the parameters of the request to blackbox_exporter.
const (
	labelTarget   = model.ParamLabelPrefix + "target"
	labelModule   = model.ParamLabelPrefix + "module"
	labelHostname = model.ParamLabelPrefix + "hostname"
)

// job is a scrape configuration of Prometheus, or the spec of a Probe object of the Prometheus
// Operator.
type job struct {
	draft
	// name is the title of the job's checks.
	name    string
	modules map[string]yaml.Node
	// listDir is the base directory for the relative paths in file_sd_configs.
	listDir     string
	global, own scrapeTimes
	// jobLabel, metricsPath, scheme and params give each target its labels before relabeling.
	jobLabel, metricsPath, scheme string
	params                        map[string][]string
	rules                         []relabelRule
	// isObject is true for a Probe. Only a Probe has a namespace, and the address of its exporter.
	isObject            bool
	namespace, exporter string
}

// scrapeTimes has zero for a time that is not set.
type scrapeTimes struct{ interval, timeout model.Duration }

// address is a target of Prometheus after relabeling.
type address struct {
	// listPath is the position of the target's list in the input, and path is that of the target.
	listPath, path string
	text           string
	// labels has the labels for the check, and the special labels that select its module, host name
	// and times.
	labels map[string]string
}

// blackbox translates the modules of blackbox_exporter and their targets to checks. targetsFile is
// a Prometheus configuration, or has Probe objects of the Prometheus Operator. A module that
// targetsFile does not use is skipped.
func (d *draft) blackbox(modulesFile, targetsFile string) {
	d.dir = filepath.Dir(modulesFile)
	j := job{draft: *d, listDir: filepath.Dir(targetsFile)}
	j.load(modulesFile, firstDocument, strings.Clone, fields{"modules": &j.modules})
	// Don't use method values such as j.translateJob here, because they would copy j now. A closure
	// copies j at each call, after the keys "global" and "metadata" have been read.
	table := fields{
		"global": fields{"scrape_interval": &j.global.interval, "scrape_timeout": &j.global.timeout}.
			ignoring("evaluation_interval external_labels query_log_file"),
		"scrape_configs": func(n node) { j.translateJob(n) },
		"metadata":       j.readMetadata,
		"spec":           func(n node) { j.translateProbe(n) },
	}
	// The key "items" occurs if the file is a Kubernetes List of Probe objects.
	table["items"] = func(n node) { j.read(n, table) }
	table.ignoring("alerting remote_read remote_write rule_files storage tracing apiVersion kind status")
	j.load(targetsFile, allDocuments, strings.Clone, table)
}

func (j *job) readMetadata(n node) {
	metadata := n.scalars()
	j.name = metadata["name"]
	j.namespace = cmp.Or(metadata["namespace"], "default")
}

// translateJob reads one item of scrape_configs, and emits its checks. It works on a copy of j,
// which starts with the global settings.
func (j job) translateJob(n node) {
	j.name = n.scalars()["job_name"]
	j.jobLabel = j.name
	j.namespace = ""
	n.path += "(" + j.name + ")"
	j.refuseUnclearMerges(n.path, &n.Node)
	// Most jobs don't use blackbox_exporter, and only the labels of the targets show that. So keep
	// the job's messages apart until then.
	all := j.shared
	j.shared = &shared{readFile: all.readFile, problems: lineSet{}, hints: lineSet{}}
	var configs, fileConfigs []node
	// The ignored keys configure how Prometheus scrapes the exporter. They have no effect on the
	// probe itself.
	j.read(n, fields{
		"scrape_interval": &j.own.interval, "scrape_timeout": &j.own.timeout, "params": &j.params,
		"metrics_path": &j.metricsPath, "scheme": &j.scheme, "relabel_configs": j.addRule, "metric_relabel_configs": j.skipMetricRule,
		"static_configs": func(n node) { configs = append(configs, n) }, "file_sd_configs": func(n node) { fileConfigs = append(fileConfigs, n) },
	}.ignoring(`job_name tls_config basic_auth authorization bearer_token bearer_token_file oauth2 http_headers
		proxy_url no_proxy proxy_from_environment follow_redirects enable_http2 enable_compression scrape_protocols fallback_scrape_protocol
		honor_labels honor_timestamps track_timestamps_staleness keep_dropped_targets scrape_failure_log_file
		metric_name_validation_scheme metric_name_escaping_scheme scrape_native_histograms always_scrape_classic_histograms
		convert_classic_histograms_to_nhcb body_size_limit sample_limit target_limit label_limit label_name_length_limit
		label_value_length_limit`))
	var addresses []address
	for _, config := range configs {
		addresses = append(addresses, j.staticConfig(config)...)
	}
	for _, config := range fileConfigs {
		addresses = append(addresses, j.fileConfig(config)...)
	}
	if !j.sawProbe && !j.mayProbe() {
		return
	}
	maps.Copy(all.problems, j.problems)
	maps.Copy(all.hints, j.hints)
	j.shared = all
	j.emitAddresses(addresses)
}

// translateProbe reads the spec of a Probe, and emits its checks. It works on a copy of j.
func (j job) translateProbe(n node) {
	n.path += "(" + j.name + ")"
	j.isObject = true
	var module string
	var configs []node
	j.read(n, fields{
		"interval": &j.own.interval, "scrapeTimeout": &j.own.timeout, "module": &module, "jobName": &j.jobLabel,
		"prober": fields{"url": &j.exporter, "path": &j.metricsPath, "scheme": &j.scheme}.
			ignoring("proxyUrl noProxy proxyFromEnvironment proxyConnectHeader"),
		"targets": fields{"staticConfig": func(n node) { configs = append(configs, n) }}, "metricRelabelings": j.skipMetricRule,
	}.ignoring(`tlsConfig basicAuth authorization oauth2 bearerTokenSecret scrapeProtocols fallbackScrapeProtocol
		sampleLimit targetLimit labelLimit labelNameLengthLimit labelValueLengthLimit`))
	j.params = map[string][]string{"module": {module}}
	j.jobLabel = cmp.Or(j.jobLabel, "probe/"+j.namespace+"/"+j.name)
	j.metricsPath = cmp.Or(j.metricsPath, "/probe")
	for _, config := range configs {
		j.emitAddresses(j.staticConfig(config))
	}
}

func (j *job) skipMetricRule(node) {
	j.hints.add("The rules for the metrics of " + j.name + " are not translated. They don't change a verdict, but a check lacks their labels")
}

// isProbePath reports whether a path leads to the probes of blackbox_exporter, which may have a
// prefix.
func isProbePath(path string) bool { return strings.HasSuffix("/"+path, "/probe") }

// mayProbe reports whether the job's own settings point to blackbox_exporter. It matters if the
// targets are not known, for example because they come from Kubernetes.
func (j *job) mayProbe() bool {
	if isProbePath(j.metricsPath) || j.hasModule(first(j.params["module"])) {
		return true
	}
	for _, rule := range j.rules {
		setsProbePath := rule.to == model.MetricsPathLabel && isProbePath(rule.replacement)
		// Other exporters also take a target, but a job for them names their path.
		setsOnlyTarget := rule.to == labelTarget && j.metricsPath == ""
		if setsProbePath || setsOnlyTarget {
			return true
		}
	}
	return false
}

func (j *job) hasModule(name string) bool {
	_, found := j.modules[name]
	return found
}

func first(values []string) string {
	if len(values) == 0 {
		return ""
	}
	return values[0]
}

// refuseUnclearMerges refuses the uses of YAML's merge key "<<" that Prometheus reads in its own
// way. It visits n and all nodes below it.
//
// By the rules of YAML, a mapping's own key replaces a merged one. Prometheus instead applies the
// keys from top to bottom. So a merge replaces the keys above it, and a mapping below it is added
// to the merged mapping.
func (j *job) refuseUnclearMerges(path string, n *yaml.Node) {
	if n.Alias != nil {
		n = n.Alias
	}
	for i, child := range n.Content {
		j.refuseUnclearMerges(path, child)
		isMergeKey := n.Kind == yaml.MappingNode && i%2 == 0 && child.Tag == "!!merge"
		if !isMergeKey {
			continue
		}
		above, below := decodePairs(n.Content[:i]), decodePairs(n.Content[i+2:])
		for key, merged := range decodePairs(n.Content[i : i+2]) {
			_, isAbove := above[key]
			j.refuseIf(isAbove || lacksKeys(below[key], merged), path, "Prometheus does not simply replace the key "+key+" of a merge with <<")
		}
	}
}

// decodePairs decodes the keys and values of a part of a mapping.
func decodePairs(pairs []*yaml.Node) (values map[string]any) {
	// Ignore the error, because the whole document has been decoded before.
	_ = (&yaml.Node{Kind: yaml.MappingNode, Content: pairs}).Decode(&values)
	return values
}

// lacksKeys reports whether both values are mappings, and the second has a key that the first
// lacks.
func lacksKeys(own, merged any) bool {
	ownKeys, isMapping := own.(map[string]any)
	mergedKeys, _ := merged.(map[string]any)
	for key := range mergedKeys {
		if _, found := ownKeys[key]; isMapping && !found {
			return true
		}
	}
	return false
}

// fileConfig returns the targets that the files of an item of file_sd_configs have now.
// The receiver j is passed by value, so changes to its fields do not affect the caller's job.
func (j job) fileConfig(n node) (addresses []address) {
	var patterns []string
	j.read(n, fields{"files": &patterns}.ignoring("refresh_interval"))
	for _, pattern := range patterns {
		if !filepath.IsAbs(pattern) {
			pattern = filepath.Join(j.listDir, pattern)
		}
		lists, err := targetlist.ReadFiles(pattern)
		j.reportIf(err != nil, n.path, fmt.Sprint("left out: ", err))
		for _, list := range lists {
			j.hints.add("The targets of Prometheus' files were copied once. To follow the files instead, save one of their checks without its " +
				"targets as a template, and run: muster discover file FILE… --name NAME --scheme SCHEME --template TEMPLATE")
			for i, group := range list.Groups {
				j.labels = map[string]string{}
				maps.Copy(j.labels, group.Labels)
				j.labels["__meta_filepath"] = list.Name
				addresses = append(addresses, j.addresses(fmt.Sprintf("%s(%s)[%d]", n.path, list.Name, i), group.Targets)...)
			}
		}
	}
	return addresses
}

// staticConfig returns the targets of an item of static_configs.
// The receiver j is passed by value, so changes to its fields do not affect the caller's job.
func (j job) staticConfig(n node) []address {
	var texts []string
	j.read(n, fields{"targets": &texts, "static": &texts, "labels": &j.labels, "relabelingConfigs": j.addRule})
	return j.addresses(n.path, texts)
}

// addresses relabels a list of targets, and returns those that blackbox_exporter would probe.
func (j *job) addresses(listPath string, texts []string) (addresses []address) {
	for i, text := range texts {
		labels := j.relabel(text)
		if labels == nil {
			continue
		}
		path := fmt.Sprintf("%s.targets[%d]", listPath, i)
		metricsPath := labels[model.MetricsPathLabel]
		target := j.probeTarget(text, labels)
		isForExporter := isProbePath(metricsPath) || isProbePath(j.metricsPath) || j.hasModule(labels[labelModule])
		if !isForExporter {
			continue
		}
		j.sawProbe = true
		switch {
		case j.refused:
			j.reportIf(true, listPath, "left out: its verdict could change")
		case !isProbePath(metricsPath):
			j.reportIf(true, path, "left out: the path "+metricsPath+" does not end with /probe")
		case target == "":
			j.reportIf(true, path, "left out: after relabeling, it lacks the label "+labelTarget+" or "+model.AddressLabel)
		default:
			addresses = append(addresses, address{listPath, path, target, j.checkLabels(target, labels)})
		}
	}
	return addresses
}

// times returns the job's interval and timeout. As in Prometheus, a timeout that is not set is cut
// to the interval at each level.
func (j *job) times() scrapeTimes {
	globalInterval := cmp.Or(j.global.interval, model.Duration(time.Minute))
	globalTimeout := cmp.Or(j.global.timeout, min(model.Duration(10*time.Second), globalInterval))
	interval := cmp.Or(j.own.interval, globalInterval)
	return scrapeTimes{interval, cmp.Or(j.own.timeout, min(globalTimeout, interval))}
}

// relabel returns the labels of an address after the job's rules, as in Prometheus 3. It returns
// nil if a rule drops the address.
func (j *job) relabel(address string) map[string]string {
	times := j.times()
	labels := map[string]string{
		model.JobLabel: j.jobLabel, model.MetricsPathLabel: cmp.Or(j.metricsPath, "/metrics"), model.SchemeLabel: cmp.Or(j.scheme, "http"),
		model.ScrapeIntervalLabel: times.interval.String(), model.ScrapeTimeoutLabel: times.timeout.String(), "namespace": j.namespace,
	}
	for name, values := range j.params {
		labels[model.ParamLabelPrefix+name] = first(values)
	}
	for name, value := range j.labels {
		labels[name] = cmp.Or(value, labels[name])
	}
	labels[model.AddressLabel] = address
	if j.isObject {
		// The operator puts rules with this effect before those of the Probe.
		labels[labelTarget] = address
		labels[model.InstanceLabel] = address
		labels[model.AddressLabel] = cmp.Or(j.exporter, address)
	}
	deleteEmpty(labels)
	for _, rule := range j.rules {
		if !rule.apply(labels) {
			return nil
		}
	}
	// Prometheus sends the job's parameters even if a rule has removed their labels.
	for name, values := range j.params {
		label := model.ParamLabelPrefix + name
		labels[label] = cmp.Or(labels[label], first(values))
	}
	return labels
}

// probeTarget returns the target that blackbox_exporter gets for an address with the given labels
// after relabeling, or "".
func (j *job) probeTarget(address string, labels map[string]string) string {
	if labels[model.AddressLabel] == "" {
		return ""
	}
	// A job that neither sets a target nor names an exporter is a plain list of targets.
	setsTarget := slices.ContainsFunc(j.rules, func(r relabelRule) bool { return r.to == labelTarget })
	if !setsTarget && labels[model.AddressLabel] == address {
		return cmp.Or(labels[labelTarget], address)
	}
	return labels[labelTarget]
}

// checkLabels returns the labels of a target that matter for its check. Targets share a check only
// if these labels are equal.
func (j *job) checkLabels(target string, labels map[string]string) map[string]string {
	kept := map[string]string{
		labelModule:               cmp.Or(labels[labelModule], "http_2xx"),
		model.ScrapeIntervalLabel: labels[model.ScrapeIntervalLabel],
		model.ScrapeTimeoutLabel:  labels[model.ScrapeTimeoutLabel],
	}
	if labels[labelHostname] != target {
		kept[labelHostname] = labels[labelHostname]
	}
	for name, value := range labels {
		if strings.HasPrefix(name, model.ReservedLabelPrefix) {
			continue
		}
		// A label whose value is the target itself would put each target into a separate check.
		copiesTarget := value == target
		isFromOperator := name == "namespace" && value == j.namespace
		isSetByMuster := name == model.JobLabel || name == model.InstanceLabel
		isUnwanted := copiesTarget || isFromOperator || isSetByMuster
		isFromUser := value == j.labels[name]
		if !isUnwanted || isFromUser {
			kept[name] = value
		}
	}
	deleteEmpty(kept)
	return kept
}

// emitAddresses emits the checks of a job. The targets with the same labels share a check, wherever
// they are in the job.
func (j *job) emitAddresses(addresses []address) {
	groups := map[string][]address{}
	var keys []string
	for _, a := range addresses {
		key := fmt.Sprintf("%q", a.labels)
		if groups[key] == nil {
			keys = append(keys, key)
		}
		groups[key] = append(groups[key], a)
	}
	for _, key := range keys {
		j.emitGroup(groups[key])
	}
}

// emitGroup translates targets that have the same labels. It works on a copy of the job.
func (j job) emitGroup(group []address) {
	path := group[0].listPath
	j.labels = maps.Clone(group[0].labels)
	j.Period = j.takeTimeLabel(path, model.ScrapeIntervalLabel)
	j.Timeout = j.takeTimeLabel(path, model.ScrapeTimeoutLabel)
	// The times are no longer among the labels, so a new interval does not rename the check.
	j.identity = fmt.Sprintf("%q %q", j.namespace, j.labels)
	moduleName := j.labels[labelModule]
	settings, found := j.modules[moduleName]
	j.reportIf(!found, path, "left out: there is no module "+moduleName)
	if found {
		m := module{job: j, path: "modules." + moduleName, familyFallback: true, follow: true, http2: true}
		m.translate(node{settings, m.path})
		m.emitChecks(path, group)
	}
}

// takeTimeLabel removes a label with a duration, and returns its value.
func (j *job) takeTimeLabel(path, label string) time.Duration {
	value, err := model.ParseDuration(j.labels[label])
	j.refuseIf(err != nil || value == 0, path, "the label "+label+" "+untranslated)
	delete(j.labels, label)
	return time.Duration(value)
}
