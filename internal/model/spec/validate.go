package spec

import (
	"fmt"
	"maps"
	"math"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// Options contains the validation settings that come from the coordinator's flags.
type Options struct {
	// AllowProbeHosts lists the networks that probes may target in addition to the pod's address and loopback.
	AllowProbeHosts []netip.Prefix
}

// Limits that validation enforces.
const (
	// MaxContainers limits the total number of init and regular containers in a pod.
	MaxContainers = 64
	maxVolumes    = 64
	maxMounts     = 64
	maxEnv        = 1000
	maxPorts      = 100
	// maxHostPorts limits the host ports of a pod.
	maxHostPorts    = 256
	maxRestartRules = 20
	maxExitCodes    = 255
	maxHeaders      = 64
	maxReplicas     = 10000
	maxAnnotations  = 256 << 10
	minPeriod       = 100 * time.Millisecond
	minTimeout      = time.Millisecond
)

// DeadlineRange is the message about an activeDeadlineSeconds that is out of range.
const DeadlineRange = "must be between 1 and 2147483647, inclusive"

// checker collects field errors. Each method validates one part of an object. The parameter "at" is that part's Kubernetes field path.
type checker struct {
	opts Options
	validation.List
}

// ValidatePod validates a pod after defaulting.
func ValidatePod(p *Pod, opts Options) []validation.FieldError {
	c := &checker{opts: opts}
	c.meta(&p.Meta, true)
	c.failover("metadata.annotations", p.Annotations)
	if p.Owner == nil {
		c.noRestartLimit("metadata.annotations", p.Annotations)
	}
	c.podSpec("spec", p.Spec)
	if _, bad := validation.SplitWarnings(c.List); len(bad) > 0 {
		return c.List // the failover class depends on the volumes and mounts, which may be invalid or too many
	}
	if paths := p.Spec.WritableHostPaths(); len(p.LocalData()) > 0 && p.Annotations[AnnotationFailover] == "" {
		c.Warn("spec.volumes", "the pod writes to the hostPath "+strings.Join(paths, ", ")+", so its failover class is stay: it waits "+
			"if its node is lost. Confirm this with the annotation \""+AnnotationFailover+": stay\", or use \"fenced\" if all nodes share the data")
	}
	if p.Spec.HostPID && p.FailoverClass() == Fenced {
		c.Warn("spec.hostPID", "the fence is best-effort: when the node's lease expires, "+
			"the kernel kills the containers' main processes, but detached processes are killed slightly later")
	}
	return c.List
}

// ValidateDeployment validates a Deployment after defaulting.
func ValidateDeployment(d *Deployment, opts Options) []validation.FieldError {
	c := &checker{opts: opts}
	c.meta(&d.Meta, true)
	c.restartLimit("metadata.annotations", d.Annotations)
	c.rollout("spec", &d.Spec)
	c.workload(KindDeployment, &d.Meta, d.Spec.Replicas, &d.Spec.Selector, &d.Spec.Template)
	return c.List
}

// workload validates the fields that all workloads with long-running pods have.
func (c *checker) workload(kind string, m *Meta, replicas int32, selector *Selector, t *PodTemplate) {
	c.podCount("spec.replicas", replicas)
	c.selector("spec.selector", selector)
	if selector.Empty() {
		c.Add("spec.selector", validation.Required, nil, "")
	} else if !selector.Matches(t.Labels) {
		c.Add("spec.template.metadata.labels", validation.Invalid, nil, "`selector` does not match template `labels`")
	}
	c.OneOf("spec.template.spec.restartPolicy", string(t.Spec.RestartPolicy), string(RestartAlways))
	if t.Spec.ActiveDeadline != 0 {
		c.Add("spec.template.spec.activeDeadlineSeconds", validation.Forbidden, nil, "activeDeadlineSeconds in a "+kind+" is not supported")
	}
	c.template(kind, "spec.template", m, t)
}

func (c *checker) podCount(at string, n int32) {
	c.NonNegative(at, int64(n))
	if n > maxReplicas {
		c.Add(at, validation.Invalid, n, fmt.Sprintf("must be at most %d", maxReplicas))
	}
}

// template validates the pod template of the workload with the metadata m.
func (c *checker) template(kind, at string, m *Meta, t *PodTemplate) {
	for _, key := range []string{AnnotationFailover, AnnotationProbeOverride} {
		if m.Annotations[key] != "" && m.Annotations[key] != t.Annotations[key] {
			c.Warn("metadata.annotations["+key+"]", "has no effect here; set it in "+at+".metadata.annotations")
		}
	}
	c.labels(at+".metadata.labels", t.Labels)
	c.annotations(at+".metadata.annotations", t.Annotations)
	c.failover(at+".metadata.annotations", t.Annotations)
	c.noRestartLimit(at+".metadata.annotations", t.Annotations)
	c.podSpec(at+".spec", &t.Spec)
	warnAboutHostData(c, kind, at, t)
}

// warnAboutHostData warns if a workload's next pod may start on another node than the one with its data.
func warnAboutHostData(c *checker, kind, at string, t *PodTemplate) {
	_, bad := validation.SplitWarnings(c.List) // the volumes and mounts may be invalid or too many
	pinned := kind == KindDaemonSet || t.Spec.NodeName != "" || t.Spec.NodeSelector[LabelHostname] != ""
	class := FailoverClass(t.Annotations[AnnotationFailover])
	if len(bad) > 0 || pinned || class == Fenced || class == Fast {
		return
	}
	if paths := t.Spec.WritableHostPaths(); len(paths) > 0 {
		c.Warn(at+".spec.volumes", "the pods write to the hostPath "+strings.Join(paths, ", ")+", and a later pod may start on another node "+
			`without that data. Use a volume claim or nodeName. If all nodes share the data or it does not matter, set the annotation "`+
			AnnotationFailover+": "+string(ownerRules[kind].Class)+`" in the template`)
	}
}

// ValidateNode validates a node's metadata and taints.
func ValidateNode(n *Node) []validation.FieldError {
	c := &checker{}
	c.meta(&n.Meta, false)
	placementChecker{c}.taints("spec.taints", n.Taints)
	return c.List
}

// ValidateDeploymentUpdate rejects a change to the selector of an existing Deployment.
func ValidateDeploymentUpdate(old, d *Deployment) []validation.FieldError {
	return immutableField("spec.selector", sameSelector(old.Spec.Selector, d.Spec.Selector))
}

func sameSelector(a, b Selector) bool {
	return maps.Equal(a.Labels, b.Labels) && fmt.Sprint(a.Expressions) == fmt.Sprint(b.Expressions)
}

// immutableField returns an error if the field has changed.
func immutableField(path string, unchanged bool) []validation.FieldError {
	if unchanged {
		return nil
	}
	return []validation.FieldError{{Path: path, Kind: validation.Invalid, Message: "field is immutable", Immutable: true}}
}

// ValidateMeta validates the metadata of an object in a namespace.
func ValidateMeta(m *Meta) []validation.FieldError {
	c := &checker{}
	c.meta(m, true)
	return c.List
}

// ValidateLabels validates the labels in the field with the path at.
func ValidateLabels(at string, labels map[string]string) []validation.FieldError {
	c := &checker{}
	c.labels(at, labels)
	return c.List
}

// ValidateSelector validates the label selector in the field with the path at.
func ValidateSelector(at string, s *Selector) []validation.FieldError {
	c := &checker{}
	c.selector(at, s)
	return c.List
}

func (c *checker) meta(m *Meta, namespaced bool) {
	if m.Name == "" {
		c.Add("metadata.name", validation.Required, nil, "name or generateName is required")
	} else if why := validation.CheckSubdomain(m.Name); why != "" {
		c.Add("metadata.name", validation.Invalid, m.Name, why)
	}
	if namespaced {
		c.Syntax("metadata.namespace", m.Namespace, validation.CheckDNSLabel)
	}
	if m.GenerateName != "" && validation.CheckSubdomain(m.GenerateName+"x") != "" {
		c.Add("metadata.generateName", validation.Invalid, m.GenerateName, validation.CheckSubdomain(m.GenerateName+"x"))
	}
	if size := len(strings.Join(m.Quantities, " ")); size > maxAnnotations {
		c.Add("metadata.quantities", validation.TooLong, size, fmt.Sprintf("at most %d bytes", maxAnnotations))
	}
	c.labels("metadata.labels", m.Labels)
	c.annotations("metadata.annotations", m.Annotations)
}

func (c *checker) labels(at string, labels map[string]string) {
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		c.Syntax(at, k, validation.CheckLabelKey)
		c.Syntax(at, labels[k], validation.CheckLabelValue)
	}
}

// knownAnnotations has the annotations that muster reads or writes.
var knownAnnotations = []string{
	AnnotationAlert, AnnotationCheck, AnnotationDisplayName, AnnotationFailover, AnnotationPauseReason, AnnotationPauseUntil,
	AnnotationProbeOverride, AnnotationRestartLimit, AnnotationResumed, AnnotationUnreadable,
}

// meantForMuster matches the keys in muster's domain, also if its ending is wrong or missing.
var meantForMuster = regexp.MustCompile(`(?i)^(.*\.)?muster(\.\w+)?/`)

// AnnotatedTime returns the time in an annotation. It is zero if the annotation is absent or invalid.
func (m *Meta) AnnotatedTime(key string) (t time.Time) {
	if text, ok := m.Annotations[key]; ok {
		t, _ = time.Parse(time.RFC3339, text)
	}
	return t
}

// ValidateTimeAnnotation validates an optional annotation with a time in RFC 3339 format.
func ValidateTimeAnnotation(m *Meta, key string) (errs validation.List) {
	if text, ok := m.Annotations[key]; ok && m.AnnotatedTime(key).IsZero() {
		errs.Add("metadata.annotations["+key+"]", validation.Invalid, text, "must be a time such as 2006-01-02T15:04:05Z")
	}
	return errs
}

func (c *checker) annotations(at string, annotations map[string]string) {
	size := 0
	for _, k := range slices.Sorted(maps.Keys(annotations)) {
		size += len(k) + len(annotations[k])
		if why := validation.CheckLabelKey(strings.ToLower(k)); why != "" {
			c.Add(at, validation.Invalid, k, why)
		} else if meantForMuster.MatchString(k) && !slices.Contains(knownAnnotations, k) {
			c.Warn(at+"["+k+"]", "has no effect, because muster knows only "+strings.Join(knownAnnotations, ", "))
		}
	}
	if v, ok := annotations[AnnotationAlert]; ok {
		c.OneOf(at+"["+AnnotationAlert+"]", v, "true", "false")
	}
	if len(annotations[AnnotationDisplayName]) > MaxDisplayName {
		c.Add(at+"["+AnnotationDisplayName+"]", validation.TooLong, nil, fmt.Sprintf("at most %d bytes", MaxDisplayName))
	}
	if size > maxAnnotations {
		c.Add(at, validation.TooLong, size, fmt.Sprintf("at most %d bytes", maxAnnotations))
	}
}

func (c *checker) failover(at string, annotations map[string]string) {
	if v, ok := annotations[AnnotationFailover]; ok {
		c.OneOf(at+"["+AnnotationFailover+"]", v, string(Fast), string(Fenced), string(Stay))
	}
}

func (c *checker) selector(at string, s *Selector) {
	c.labels(at+".matchLabels", s.Labels)
	for i, e := range s.Expressions {
		p := fmt.Sprintf("%s.matchExpressions[%d]", at, i)
		c.Syntax(p+".key", e.Key, validation.CheckLabelKey)
		switch e.Operator {
		case In, NotIn:
			if len(e.Values) == 0 {
				c.Add(p+".values", validation.Required, nil, "must be specified when `operator` is 'In' or 'NotIn'")
			}
		case Exists, DoesNotExist:
			if len(e.Values) > 0 {
				c.Add(p+".values", validation.Forbidden, nil, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'")
			}
		default:
			c.Add(p+".operator", validation.Invalid, string(e.Operator), "not a valid selector operator")
		}
	}
}

func (c *checker) podSpec(at string, s *PodSpec) {
	c.OneOf(at+".restartPolicy", string(s.RestartPolicy), "Always", "OnFailure", "Never")
	if s.TerminationGrace < 0 {
		c.Add(at+".terminationGracePeriodSeconds", validation.Invalid, int64(s.TerminationGrace/time.Second), "must be greater than or equal to 0")
	}
	if s.ShareProcessNamespace && s.HostPID {
		c.Add(at+".shareProcessNamespace", validation.Invalid, true, "must not be set together with hostPID")
	}
	if d := s.ActiveDeadline; d != 0 && (d < time.Second || d > math.MaxInt32*time.Second) {
		c.Add(at+".activeDeadlineSeconds", validation.Invalid, seconds(d), DeadlineRange)
	}
	if s.NodeName != "" {
		c.Syntax(at+".nodeName", s.NodeName, validation.CheckNodeName)
	}
	c.hostUsers(at, s)
	c.sysctls(at+".securityContext.sysctls", s)
	c.labels(at+".nodeSelector", s.NodeSelector)
	placementChecker{c}.placement(at, s)
	if s.Hostname != "" {
		c.Syntax(at+".hostname", s.Hostname, validation.CheckDNSLabel)
	}
	if s.HostnameOverride != "" {
		c.Syntax(at+".hostnameOverride", s.HostnameOverride, validation.CheckSubdomain)
		if len(s.HostnameOverride) > 64 { // HOST_NAME_MAX on Linux
			c.Add(at+".hostnameOverride", validation.TooLong, nil, "may not be more than 64 bytes")
		}
		if s.HostNetwork || s.SetHostnameAsFQDN {
			c.Add(at+".hostnameOverride", validation.Forbidden, nil, "may not be specified when hostNetwork or setHostnameAsFQDN is true")
		}
	}
	for i, g := range s.ReadinessGates {
		if why := validation.CheckLabelKey(strings.ToLower(g)); why != "" {
			c.Add(fmt.Sprintf("%s.readinessGates[%d].conditionType", at, i), validation.Invalid, g, why)
		}
	}
	if len(s.ReadinessGates) > 0 {
		c.Warn(at+".readinessGates", "custom pod conditions cannot be set yet, so the pod will never be Ready")
	}
	c.podSecurity(at+".securityContext", &s.Security)
	volumes := map[string]bool{}
	c.AtMost(at+".volumes", len(s.Volumes), maxVolumes)
	for i := range s.Volumes {
		c.volume(fmt.Sprintf("%s.volumes[%d]", at, i), &s.Volumes[i], volumes)
	}
	if len(s.Containers) == 0 {
		c.Add(at+".containers", validation.Required, nil, "")
	}
	c.AtMost(at+".containers", len(s.Containers), MaxContainers)
	if len(s.Containers) <= MaxContainers {
		c.AtMost(at+".initContainers", len(s.InitContainers), MaxContainers-len(s.Containers))
	}
	names := map[string]bool{}
	for i := range s.Containers {
		p := fmt.Sprintf("%s.containers[%d]", at, i)
		c.name(p+".name", s.Containers[i].Name, names)
		c.container(p, &s.Containers[i], volumes)
		c.restart(p, &s.Containers[i])
		probeChecker{c}.probesAndHooks(p, &s.Containers[i], s.TerminationGrace)
	}
	for i := range s.InitContainers {
		k := &s.InitContainers[i]
		p := fmt.Sprintf("%s.initContainers[%d]", at, i)
		c.name(p+".name", k.Name, names)
		c.container(p, k, volumes)
		if len(k.RestartRules) > 0 && k.RestartPolicy == "" {
			c.Add(p+".restartPolicy", validation.Required, nil, "must specify restartPolicy when restart rules are used")
		} else {
			c.restart(p, k)
		}
		if k.Sidecar() {
			probeChecker{c}.probesAndHooks(p, k, s.TerminationGrace)
			continue
		}
		// Of the init containers, only sidecars may have probes and hooks. Reject them here without checking their content.
		for _, kind := range ProbeKinds {
			if k.Probe(kind) != nil {
				c.Add(p+"."+kind.String()+"Probe", validation.Forbidden, nil, "may not be set for init containers without restartPolicy=Always")
			}
		}
		if k.PostStart != nil || k.PreStop != nil || k.StopSignal != "" {
			c.Add(p+".lifecycle", validation.Forbidden, nil, "may not be set for init containers without restartPolicy=Always")
		}
	}
	c.hostPorts(at, s)
	c.dns(at, s)
	c.AtMost(at+".imagePullSecrets", len(s.ImagePullSecrets), maxPullSecrets)
	c.Syntax(at+".serviceAccountName", s.ServiceAccount(), validation.CheckSubdomain)
}

// name checks that a name is a DNS-1123 label and is not yet in the given set. It then adds the name to the set.
func (c *checker) name(at, name string, seen map[string]bool) {
	switch why := validation.CheckDNSLabel(name); {
	case name == "":
		c.Add(at, validation.Required, nil, "")
	case why != "":
		c.Add(at, validation.Invalid, name, why)
	case seen[name]:
		c.Add(at, validation.Duplicate, name, "")
	}
	seen[name] = true
}

func (c *checker) volume(at string, v *Volume, seen map[string]bool) {
	c.name(at+".name", v.Name, seen)
	switch {
	case v.Claim != nil:
		if v.HostPath != "" || v.EmptyDir != nil || v.Files != nil {
			c.Add(at+".persistentVolumeClaim", validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
		c.RequiredSyntax(at+".persistentVolumeClaim.claimName", v.Claim.ClaimName, validation.CheckSubdomain)
	case v.Files != nil:
		if v.HostPath != "" || v.EmptyDir != nil {
			c.Add(at+"."+v.Files.Kind, validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
		c.files(at, v.Files)
	case v.EmptyDir != nil:
		if v.HostPath != "" {
			c.Add(at+".hostPath", validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
		c.NonNegative(at+".emptyDir.sizeLimit", v.EmptyDir.SizeLimit)
	case v.HostPath == "":
		c.Add(at+".hostPath.path", validation.Required, nil, "")
	case !path.IsAbs(v.HostPath):
		c.Add(at+".hostPath.path", validation.Invalid, v.HostPath, "must be an absolute path")
	case slices.Contains(strings.Split(v.HostPath, "/"), ".."):
		c.Add(at+".hostPath.path", validation.Invalid, v.HostPath, "must not contain '..'")
	}
	if v.HostPath == "" {
		return
	}
	c.OneOf(at+".hostPath.type", v.HostPathType,
		"", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket", "CharDevice", "BlockDevice")
}

func (c *checker) container(at string, k *Container, volumes map[string]bool) {
	c.image(at, k)
	c.termination(at, k)
	if k.WorkingDir != "" && !path.IsAbs(k.WorkingDir) {
		c.Add(at+".workingDir", validation.Invalid, k.WorkingDir, "must be an absolute path")
	}
	c.AtMost(at+".envFrom", len(k.EnvFrom), maxEnvFrom)
	for i := range k.EnvFrom {
		c.envFrom(fmt.Sprintf("%s.envFrom[%d]", at, i), &k.EnvFrom[i])
	}
	c.AtMost(at+".env", len(k.Env), maxEnv)
	for i, e := range k.Env {
		c.env(fmt.Sprintf("%s.env[%d]", at, i), &e)
	}
	c.AtMost(at+".ports", len(k.Ports), maxPorts)
	ports := map[string]bool{}
	for i := range k.Ports {
		c.port(fmt.Sprintf("%s.ports[%d]", at, i), &k.Ports[i], ports)
	}
	c.resources(at+".resources", &k.Resources)
	c.AtMost(at+".volumeMounts", len(k.Mounts), maxMounts)
	paths := map[string]bool{}
	for i := range k.Mounts {
		c.mount(fmt.Sprintf("%s.volumeMounts[%d]", at, i), &k.Mounts[i], volumes, paths)
	}
	c.containerSecurity(at+".securityContext", &k.Security)
}

func (c *checker) env(at string, e *EnvVar) {
	c.RequiredSyntax(at+".name", e.Name, validation.CheckEnvName)
	sources := 0
	for _, set := range []bool{e.FieldPath != "", e.Key != nil, e.Resource != nil} {
		if set {
			sources++
		}
	}
	switch {
	case sources == 0:
		return
	case sources > 1:
		c.Add(at+".valueFrom", validation.Invalid, "", "may not have more than one field specified at a time")
	case e.Value != "":
		c.Add(at+".valueFrom", validation.Invalid, "", "may not be specified when `value` is not empty")
	}
	if e.Key != nil {
		c.keyRef(at+".valueFrom", e.Key)
	}
	if e.Resource != nil {
		c.resourceRef(at+".valueFrom", e.Resource, true)
	}
	if e.FieldPath != "" {
		c.fieldPath(at+".valueFrom.fieldRef", e.FieldPath, []string{"metadata.name", "metadata.namespace", "metadata.uid",
			"spec.nodeName", "spec.serviceAccountName", "status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs"},
			[]string{"metadata.labels", "metadata.annotations"})
	}
}

// fieldPath validates the downward API path p. A valid path is listed in "supported", or selects a single label or annotation.
// For a path that is listed in "others", the error is NotSupported instead of Invalid.
func (c *checker) fieldPath(at, p string, supported, others []string) {
	if slices.Contains(supported, p) {
		return
	}
	for _, prefix := range []string{"metadata.labels['", "metadata.annotations['"} {
		key, ok := strings.CutPrefix(p, prefix)
		if key, ok2 := strings.CutSuffix(key, "']"); ok && ok2 {
			if prefix == "metadata.annotations['" {
				key = strings.ToLower(key)
			}
			c.Syntax(at, key, validation.CheckLabelKey)
			return
		}
	}
	kind := validation.Invalid
	if slices.Contains(others, p) {
		kind = validation.NotSupported
	}
	c.Add(at+".fieldPath", kind, p,
		`supported values: "`+strings.Join(supported, `", "`)+`", "metadata.labels['KEY']", "metadata.annotations['KEY']"`)
}

func (c *checker) port(at string, p *Port, names map[string]bool) {
	if p.Name != "" {
		if why := validation.CheckPortName(p.Name); why != "" {
			c.Add(at+".name", validation.Invalid, p.Name, why)
		} else if names[p.Name] {
			c.Add(at+".name", validation.Duplicate, p.Name, "")
		}
		names[p.Name] = true
	}
	if p.Number == 0 {
		c.Add(at+".containerPort", validation.Required, nil, "")
	} else if p.Number < 1 || p.Number > 65535 {
		c.Add(at+".containerPort", validation.Invalid, p.Number, "must be between 1 and 65535, inclusive")
	}
	c.protocol(at+".protocol", p.Protocol)
	if p.HostPort != 0 && (p.HostPort < 1 || p.HostPort > 65535) {
		c.Add(at+".hostPort", validation.Invalid, p.HostPort, "must be between 1 and 65535, inclusive")
	}
}

// hostPorts checks a pod's host ports for conflicts. As in Kubernetes, each init container is checked separately.
func (c *checker) hostPorts(at string, s *PodSpec) {
	all, regular := map[HostPort]bool{}, map[HostPort]bool{}
	s.eachContainer(at, func(path string, k *Container) {
		used := regular
		isInit := strings.HasPrefix(path, at+".initContainers")
		if isInit {
			used = map[HostPort]bool{}
		}
		for i, p := range k.Ports {
			path := fmt.Sprintf("%s.ports[%d]", path, i)
			if p.HostPort == 0 {
				continue
			}
			port := HostPort{Protocol: p.Protocol, Number: p.HostPort}
			if used[port] {
				c.Add(path+".hostPort", validation.Duplicate, fmt.Sprintf("%s/%d", p.Protocol, p.HostPort), "")
			}
			used[port] = true
			all[port] = true
			if s.HostNetwork && !isInit && p.HostPort != p.Number {
				c.Add(path+".hostPort", validation.Invalid, p.HostPort, "must match `containerPort` when `hostNetwork` is true")
			}
		}
	})
	if len(all) > maxHostPorts {
		c.Add(at+".containers", validation.TooLong, len(all), fmt.Sprintf("at most %d host ports per pod", maxHostPorts))
	}
}

func (c *checker) resources(at string, r *Resources) {
	c.NonNegative(at+".limits[ephemeral-storage]", r.EphemeralStorageLimit)
	for _, x := range []struct {
		name           string
		request, limit int64
	}{{"cpu", r.Requests.MilliCPU, r.Limits.MilliCPU}, {"memory", r.Requests.MemoryBytes, r.Limits.MemoryBytes}} {
		c.NonNegative(at+".requests["+x.name+"]", x.request)
		c.NonNegative(at+".limits["+x.name+"]", x.limit)
		if x.limit > 0 && x.request > x.limit {
			c.Add(at+".requests", validation.Invalid, x.request, "must be less than or equal to "+x.name+" limit")
		}
	}
}

func (c *checker) mount(at string, m *Mount, volumes map[string]bool, paths map[string]bool) {
	switch {
	case m.Volume == "":
		c.Add(at+".name", validation.Required, nil, "")
		fallthrough
	case !volumes[m.Volume]:
		c.Add(at+".name", validation.NotFound, m.Volume, "")
	}
	if paths[m.Path] {
		c.Add(at+".mountPath", validation.Invalid, m.Path, "must be unique")
	}
	switch {
	case m.Path == "":
		c.Add(at+".mountPath", validation.Required, nil, "")
	case path.Clean(m.Path) == "/":
		c.Add(at+".mountPath", validation.Invalid, m.Path, "must be below /")
	}
	paths[m.Path] = true
	switch {
	case path.IsAbs(m.SubPath):
		c.Add(at+".subPath", validation.Invalid, m.SubPath, "must be a relative path")
	case slices.Contains(strings.Split(m.SubPath, "/"), ".."):
		c.Add(at+".subPath", validation.Invalid, m.SubPath, "must not contain '..'")
	}
}

func (c *checker) restart(at string, k *Container) {
	c.OneOfIfSet(at+".restartPolicy", string(k.RestartPolicy), string(RestartAlways), string(RestartOnFailure), string(RestartNever))
	if len(k.RestartRules) > 0 && k.RestartPolicy == "" {
		c.Add(at+".restartPolicy", validation.Required, nil, "must specify restartPolicy when restart rules are used")
	}
	c.AtMost(at+".restartPolicyRules", len(k.RestartRules), maxRestartRules)
	for i, r := range k.RestartRules {
		p := fmt.Sprintf("%s.restartPolicyRules[%d]", at, i)
		c.OneOf(p+".action", r.Action, "Restart", "RestartAllContainers")
		c.AtMost(p+".exitCodes.values", len(r.ExitCodes), maxExitCodes)
	}
}

// probeChecker validates probes and lifecycle hooks, which share their handlers.
type probeChecker struct{ *checker }

func (c probeChecker) probesAndHooks(at string, k *Container, grace time.Duration) {
	for _, kind := range ProbeKinds {
		if p := k.Probe(kind); p != nil {
			c.probe(at+"."+kind.String()+"Probe", kind, p)
		}
	}
	c.hooks(at+".lifecycle", k, grace)
}

// probe enforces rules 2.1 to 2.4 of docs/probes.md.
func (c probeChecker) probe(at string, kind ProbeKind, p *Probe) {
	c.handler(at, &p.Handler)
	for _, x := range []struct {
		name  string
		value time.Duration
		least time.Duration
	}{{"initialDelaySeconds", p.InitialDelay, 0}, {"timeoutSeconds", p.Timeout, minTimeout}, {"periodSeconds", p.Period, minPeriod}} {
		switch {
		case x.value < 0:
			c.Add(at+"."+x.name, validation.Invalid, seconds(x.value), "must be greater than or equal to 0")
		case x.value < x.least:
			c.Add(at+"."+x.name, validation.Invalid, x.value.String(), "must be at least "+x.least.String())
		}
	}
	if n := p.SuccessThreshold; n < 0 {
		c.Add(at+".successThreshold", validation.Invalid, n, "must be greater than or equal to 0")
	}
	if n := p.SuccessThreshold; kind != Readiness && n != 1 {
		c.Add(at+".successThreshold", validation.Invalid, n, "must be 1")
	}
	if n := p.FailureThreshold; n < 0 {
		c.Add(at+".failureThreshold", validation.Invalid, n, "must be greater than or equal to 0")
	}
	if g := p.TerminationGrace; g != nil {
		if kind == Readiness {
			c.Add(at+".terminationGracePeriodSeconds", validation.Invalid, seconds(*g), "must not be set for readinessProbes")
		} else if *g <= 0 {
			c.Add(at+".terminationGracePeriodSeconds", validation.Invalid, seconds(*g), "must be greater than 0")
		}
	}
}

func seconds(d time.Duration) any {
	if d%time.Second == 0 {
		return int64(d / time.Second)
	}
	return d.String()
}

// hooks validates a container's lifecycle hooks. grace is the pod's termination grace period.
func (c probeChecker) hooks(at string, k *Container, grace time.Duration) {
	for _, x := range []struct {
		name string
		hook *Hook
	}{{"postStart", k.PostStart}, {"preStop", k.PreStop}} {
		h := x.hook
		p := at + "." + x.name
		if h == nil {
			continue
		}
		n := 0
		next := c.handlerCounter(p, &n)
		if h.Exec != nil && next("exec") && len(h.Exec.Command) == 0 {
			c.Add(p+".exec.command", validation.Required, nil, "")
		}
		if h.HTTP != nil && next("httpGet") {
			c.httpAction(p+".httpGet", h.HTTP)
		}
		if a := h.Sleep; a != nil && next("sleep") && (a.Duration < 0 || a.Duration > grace) {
			c.Add(p+".sleep", validation.Invalid, seconds(a.Duration),
				fmt.Sprintf("must be non-negative and less than terminationGracePeriodSeconds (%v)", seconds(grace)))
		}
		if n == 0 {
			c.Add(p, validation.Required, nil, "must specify a handler type")
		}
	}
}

// handlerCounter returns a function that counts the handlers of a probe or hook in *n. Call that function for each handler that
// is set. The first call returns true. Later calls record an error and return false, because only one handler is allowed.
func (c probeChecker) handlerCounter(at string, n *int) func(name string) bool {
	return func(name string) bool {
		*n++
		if *n > 1 {
			c.Add(at+"."+name, validation.Forbidden, nil, "may not specify more than 1 handler type")
		}
		return *n == 1
	}
}

func (c probeChecker) httpAction(at string, a *HTTPAction) {
	c.portRef(at+".port", a.Port)
	c.host(at+".host", a.Host)
	if a.Path == "" {
		c.Add(at+".path", validation.Required, nil, "")
	}
	c.OneOf(at+".scheme", a.Scheme, "HTTP", "HTTPS")
	switch {
	case a.Protocol == "":
	case a.Protocol != ProtocolHTTP2:
		c.Add(at+".protocol", validation.NotSupported, a.Protocol, `supported values: "HTTP1", "HTTP2"`)
	case a.Scheme != "HTTP":
		c.Add(at+".protocol", validation.Invalid, a.Protocol, "is only supported with HTTP (H2C)")
	case a.Host != "":
		c.Add(at+".host", validation.Invalid, a.Host, "must be empty when `protocol` is \"HTTP2\"")
	}
	c.AtMost(at+".httpHeaders", len(a.Headers), maxHeaders)
	for _, header := range a.Headers {
		if !validation.IsHeaderName(header.Name) {
			c.Add(at+".httpHeaders", validation.Invalid, header.Name, "a valid HTTP header must consist of alphanumeric characters or '-'")
		}
	}
}

func (c probeChecker) handler(at string, h *Handler) {
	n := 0
	next := c.handlerCounter(at, &n)
	if h.Exec != nil && next("exec") && len(h.Exec.Command) == 0 {
		c.Add(at+".exec.command", validation.Required, nil, "")
	}
	if h.HTTP != nil && next("httpGet") {
		c.httpAction(at+".httpGet", h.HTTP)
	}
	if a := h.TCP; a != nil && next("tcpSocket") {
		c.portRef(at+".tcpSocket.port", a.Port)
		c.host(at+".tcpSocket.host", a.Host)
	}
	if a := h.GRPC; a != nil && next("grpc") {
		if a.Port < 1 || a.Port > 65535 {
			c.Add(at+".grpc.port", validation.Invalid, a.Port, "must be between 1 and 65535, inclusive")
		}
		if a.Mode != "" && a.Mode != ModeTLS {
			c.Add(at+".grpc.mode", validation.NotSupported, a.Mode, `supported values: "Plaintext", "TLS"`)
		}
	}
	if n == 0 {
		c.Add(at, validation.Required, nil, "must specify a handler type")
	}
}

func (c *checker) portRef(at string, p PortRef) {
	if p.Name == "" {
		if p.Number < 1 || p.Number > 65535 {
			c.Add(at, validation.Invalid, p.Number, "must be between 1 and 65535, inclusive")
		}
	} else if why := validation.CheckPortName(p.Name); why != "" {
		c.Add(at, validation.Invalid, p.Name, why)
	}
}

// host restricts the targets of probes and hooks, so that a pod cannot use the agent to send requests to arbitrary hosts.
func (c probeChecker) host(at, host string) {
	if host == "" || host == "localhost" {
		return
	}
	addr, err := netip.ParseAddr(host)
	contains := func(p netip.Prefix) bool { return p.Contains(addr) }
	if err == nil && (addr.IsLoopback() || slices.ContainsFunc(c.opts.AllowProbeHosts, contains)) {
		return
	}
	c.Add(at, validation.Forbidden, host, "must be the pod's own address or loopback; allow other hosts with the coordinator's --allow-probe-host")
}
