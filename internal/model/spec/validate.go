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

// Each function validateX validates one part of an object, and returns the errors and warnings in
// the order of its rules. The parameter "at" is the Kubernetes field path of that part.

// Options contains the validation settings that come from the coordinator's flags.
type Options struct {
	// AllowProbeHosts lists the networks that probes may target in addition to the pod's address
	// and loopback.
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

// ValidatePod validates a pod after defaulting.
func ValidatePod(p *Pod, opts Options) []validation.FieldError {
	errs := ValidateMeta(&p.Meta)
	errs = append(errs, validateFailoverClass("metadata.annotations", p.Annotations)...)
	if p.Owner == nil {
		errs = append(errs, validateNoRestartLimit("metadata.annotations", p.Annotations)...)
	}
	errs = append(errs, validatePodSpec("spec", p.Spec, opts)...)
	// Skip the warnings below if there is an error. They examine the volumes and mounts, which may
	// then be invalid or exceed their limits.
	if errs.HasErrors() {
		return errs
	}
	if paths := p.Spec.WritableHostPaths(); len(p.LocalData()) > 0 && p.Annotations[AnnotationFailover] == "" {
		errs.Warn("spec.volumes", "the pod writes to the hostPath "+strings.Join(paths, ", ")+", so its failover class is stay: it waits "+
			"if its node is lost. Confirm this with the annotation \""+AnnotationFailover+": stay\", or use \"fenced\" if all nodes share the data")
	}
	if p.Spec.HostPID && p.FailoverClass() == Fenced {
		errs.Warn("spec.hostPID", "the fence is best-effort: when the node's lease expires, "+
			"the kernel kills the containers' main processes, but detached processes are killed slightly later")
	}
	return errs
}

// ValidateDeployment validates a Deployment after defaulting.
func ValidateDeployment(d *Deployment, opts Options) []validation.FieldError {
	errs := ValidateMeta(&d.Meta)
	errs = append(errs, validateRestartLimit("metadata.annotations", d.Annotations)...)
	errs = append(errs, validateRollout("spec", &d.Spec)...)
	errs = append(errs, validateWorkload(KindDeployment, &d.Meta, d.Spec.Replicas, &d.Spec.Selector, &d.Spec.Template, opts)...)
	return append(errs, warnAboutHostData(KindDeployment, "spec.template", &d.Spec.Template, errs)...)
}

// validateWorkload validates the fields that Deployments, StatefulSets and DaemonSets have in
// common.
func validateWorkload(kind string, m *Meta, replicas int32, selector *Selector, t *PodTemplate, opts Options) validation.List {
	errs := validatePodCount("spec.replicas", replicas)
	errs = append(errs, ValidateSelector("spec.selector", selector)...)
	if selector.Empty() {
		errs.Add("spec.selector", validation.Required, nil, "")
	} else if !selector.Matches(t.Labels) {
		errs.Add("spec.template.metadata.labels", validation.Invalid, nil, "`selector` does not match template `labels`")
	}
	errs.OneOf("spec.template.spec.restartPolicy", string(t.Spec.RestartPolicy), string(RestartAlways))
	if t.Spec.ActiveDeadline != 0 {
		errs.Add("spec.template.spec.activeDeadlineSeconds", validation.Forbidden, nil, "activeDeadlineSeconds in a "+kind+" is not supported")
	}
	return append(errs, validateTemplate(kind, "spec.template", m, t, opts)...)
}

func validatePodCount(at string, n int32) validation.List {
	var errs validation.List
	errs.NonNegative(at, int64(n))
	if n > maxReplicas {
		errs.Add(at, validation.Invalid, n, fmt.Sprintf("must be at most %d", maxReplicas))
	}
	return errs
}

// validateTemplate validates the pod template of a workload. m is the workload's own metadata.
func validateTemplate(kind, at string, m *Meta, t *PodTemplate, opts Options) validation.List {
	var errs validation.List
	for _, key := range []string{AnnotationFailover, AnnotationProbeOverride} {
		if m.Annotations[key] != "" && m.Annotations[key] != t.Annotations[key] {
			errs.Warn("metadata.annotations["+key+"]", "has no effect here; set it in "+at+".metadata.annotations")
		}
	}
	errs = append(errs, ValidateLabels(at+".metadata.labels", t.Labels)...)
	errs = append(errs, validateAnnotations(at+".metadata.annotations", t.Annotations)...)
	errs = append(errs, validateFailoverClass(at+".metadata.annotations", t.Annotations)...)
	errs = append(errs, validateNoRestartLimit(at+".metadata.annotations", t.Annotations)...)
	return append(errs, validatePodSpec(at+".spec", &t.Spec, opts)...)
}

// warnAboutHostData warns if the pods of a template write to a hostPath volume and are not pinned
// to a node. A replacement pod may then start on another node, where the data is missing.
//
// The parameter earlier contains the problems that validation has found so far. If it contains an
// error, the function returns no warning, because the volumes and mounts may then be invalid or
// exceed their limits.
func warnAboutHostData(kind, at string, t *PodTemplate, earlier validation.List) validation.List {
	pinned := t.Spec.NodeName != "" || t.Spec.NodeSelector[LabelHostname] != ""
	class := FailoverClass(t.Annotations[AnnotationFailover])
	if earlier.HasErrors() || pinned || class == Fenced || class == Fast {
		return nil
	}
	var warnings validation.List
	if paths := t.Spec.WritableHostPaths(); len(paths) > 0 {
		warnings.Warn(at+".spec.volumes", "the pods write to the hostPath "+strings.Join(paths, ", ")+
			", and a later pod may start on another node without that data. Use a volume claim or nodeName. "+
			`If all nodes share the data or it does not matter, set the annotation "`+
			AnnotationFailover+": "+string(ownerRules[kind].Class)+`" in the template`)
	}
	return warnings
}

// ValidateNode validates a node's metadata and taints.
func ValidateNode(n *Node) []validation.FieldError {
	errs := validateObjectName(n.Name)
	errs = append(errs, validateOptionalMeta(&n.Meta)...)
	return append(errs, validateTaints("spec.taints", n.Taints)...)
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
func ValidateMeta(m *Meta) validation.List {
	errs := validateObjectName(m.Name)
	errs.Syntax("metadata.namespace", m.Namespace, validation.CheckDNSLabel)
	return append(errs, validateOptionalMeta(m)...)
}

func validateObjectName(name string) validation.List {
	var errs validation.List
	if name == "" {
		errs.Add("metadata.name", validation.Required, nil, "name or generateName is required")
	} else {
		errs.Syntax("metadata.name", name, validation.CheckSubdomain)
	}
	return errs
}

// validateOptionalMeta validates all metadata except the name and the namespace.
func validateOptionalMeta(m *Meta) validation.List {
	var errs validation.List
	if m.GenerateName != "" && validation.CheckSubdomain(m.GenerateName+"x") != "" {
		errs.Add("metadata.generateName", validation.Invalid, m.GenerateName, validation.CheckSubdomain(m.GenerateName+"x"))
	}
	if size := len(strings.Join(m.Quantities, " ")); size > maxAnnotations {
		errs.Add("metadata.quantities", validation.TooLong, size, fmt.Sprintf("at most %d bytes", maxAnnotations))
	}
	errs = append(errs, ValidateLabels("metadata.labels", m.Labels)...)
	return append(errs, validateAnnotations("metadata.annotations", m.Annotations)...)
}

// ValidateLabels validates the keys and values of labels. The parameter "at" is the field path for
// the errors.
func ValidateLabels(at string, labels map[string]string) validation.List {
	var errs validation.List
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		errs.Syntax(at, k, validation.CheckLabelKey)
		errs.Syntax(at, labels[k], validation.CheckLabelValue)
	}
	return errs
}

// knownAnnotations lists the annotations that muster reads or writes.
var knownAnnotations = []string{
	AnnotationAlert, AnnotationCheck, AnnotationDisplayName, AnnotationFailover, AnnotationPauseReason, AnnotationPauseUntil,
	AnnotationProbeOverride, AnnotationRestartLimit, AnnotationResumed, AnnotationSetByOperator,
	AnnotationUnreadable, AnnotationAbsentTargets, AnnotationAbsentUntil, AnnotationApplied, AnnotationFailoverSteps,
	"muster.dev/schedule-dialect", // version 0.1.0 adds it to some notices
}

// meantForMuster matches the annotation keys that are probably meant for muster. Besides the
// correct prefix "muster.dev/", it matches mistakes such as "muster.io/" and "muster/".
var meantForMuster = regexp.MustCompile(`(?i)^(.*\.)?muster(\.\w+)?/`)

// AnnotatedTime returns the time in an annotation. It is zero if the annotation is absent or
// invalid.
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

func validateAnnotations(at string, annotations map[string]string) validation.List {
	size := 0
	var errs validation.List
	for _, k := range slices.Sorted(maps.Keys(annotations)) {
		// The record of "muster apply" has its own limit, so that it takes no space from the user's
		// annotations.
		if k != AnnotationApplied {
			size += len(k) + len(annotations[k])
		}
		if why := validation.CheckLabelKey(strings.ToLower(k)); why != "" {
			errs.Add(at, validation.Invalid, k, why)
		} else if meantForMuster.MatchString(k) && !slices.Contains(knownAnnotations, k) {
			errs.Warn(at+"["+k+"]", "has no effect, because muster knows only "+strings.Join(knownAnnotations, ", "))
		}
	}
	if v, ok := annotations[AnnotationAlert]; ok {
		errs.OneOf(at+"["+AnnotationAlert+"]", v, "true", "false")
	}
	if len(annotations[AnnotationDisplayName]) > MaxDisplayName {
		errs.Add(at+"["+AnnotationDisplayName+"]", validation.TooLong, nil, fmt.Sprintf("at most %d bytes", MaxDisplayName))
	}
	if record := len(annotations[AnnotationApplied]); record > maxAnnotations {
		message := fmt.Sprintf("at most %d bytes: use fewer labels and annotations", maxAnnotations)
		errs.Add(at+"["+AnnotationApplied+"]", validation.TooLong, record, message)
	}
	if size > maxAnnotations {
		errs.Add(at, validation.TooLong, size, fmt.Sprintf("at most %d bytes", maxAnnotations))
	}
	return errs
}

func validateFailoverClass(at string, annotations map[string]string) validation.List {
	var errs validation.List
	if v, ok := annotations[AnnotationFailover]; ok {
		errs.OneOf(at+"["+AnnotationFailover+"]", v, string(Fast), string(Fenced), string(Stay))
	}
	return errs
}

// ValidateSelector validates a label selector. The parameter "at" is the field path for the errors.
func ValidateSelector(at string, s *Selector) validation.List {
	errs := ValidateLabels(at+".matchLabels", s.Labels)
	for i, e := range s.Expressions {
		p := fmt.Sprintf("%s.matchExpressions[%d]", at, i)
		errs.Syntax(p+".key", e.Key, validation.CheckLabelKey)
		switch e.Operator {
		case In, NotIn:
			if len(e.Values) == 0 {
				errs.Add(p+".values", validation.Required, nil, "must be specified when `operator` is 'In' or 'NotIn'")
			}
		case Exists, DoesNotExist:
			if len(e.Values) > 0 {
				errs.Add(p+".values", validation.Forbidden, nil, "may not be specified when `operator` is 'Exists' or 'DoesNotExist'")
			}
		default:
			errs.Add(p+".operator", validation.Invalid, string(e.Operator), "not a valid selector operator")
		}
	}
	return errs
}

func validatePodSpec(at string, s *PodSpec, opts Options) validation.List {
	var errs validation.List
	errs.OneOf(at+".restartPolicy", string(s.RestartPolicy), "Always", "OnFailure", "Never")
	if s.TerminationGrace < 0 {
		errs.Add(at+".terminationGracePeriodSeconds", validation.Invalid, int64(s.TerminationGrace/time.Second),
			"must be greater than or equal to 0")
	}
	if s.ShareProcessNamespace && s.HostPID {
		errs.Add(at+".shareProcessNamespace", validation.Invalid, true, "must not be set together with hostPID")
	}
	if d := s.ActiveDeadline; d != 0 && (d < time.Second || d > math.MaxInt32*time.Second) {
		errs.Add(at+".activeDeadlineSeconds", validation.Invalid, seconds(d), DeadlineRange)
	}
	if s.NodeName != "" {
		errs.Syntax(at+".nodeName", s.NodeName, validation.CheckNodeName)
	}
	errs = append(errs, validateHostUsers(at, s)...)
	errs = append(errs, validateSysctls(at+".securityContext.sysctls", s)...)
	errs = append(errs, ValidateLabels(at+".nodeSelector", s.NodeSelector)...)
	errs = append(errs, validatePlacement(at, s)...)
	if s.Hostname != "" {
		errs.Syntax(at+".hostname", s.Hostname, validation.CheckDNSLabel)
	}
	if s.HostnameOverride != "" {
		errs.Syntax(at+".hostnameOverride", s.HostnameOverride, validation.CheckSubdomain)
		if len(s.HostnameOverride) > 64 { // HOST_NAME_MAX on Linux
			errs.Add(at+".hostnameOverride", validation.TooLong, nil, "may not be more than 64 bytes")
		}
		if s.HostNetwork || s.SetHostnameAsFQDN {
			errs.Add(at+".hostnameOverride", validation.Forbidden, nil, "may not be specified when hostNetwork or setHostnameAsFQDN is true")
		}
	}
	for i, g := range s.ReadinessGates {
		if why := validation.CheckLabelKey(strings.ToLower(g)); why != "" {
			errs.Add(fmt.Sprintf("%s.readinessGates[%d].conditionType", at, i), validation.Invalid, g, why)
		}
	}
	if len(s.ReadinessGates) > 0 {
		errs.Warn(at+".readinessGates", "custom pod conditions cannot be set yet, so the pod will never be Ready")
	}
	errs = append(errs, validatePodSecurity(at+".securityContext", &s.Security)...)
	volumes := map[string]bool{}
	errs.AtMost(at+".volumes", len(s.Volumes), maxVolumes)
	for i := range s.Volumes {
		errs = append(errs, validateVolume(fmt.Sprintf("%s.volumes[%d]", at, i), &s.Volumes[i], volumes)...)
	}
	if len(s.Containers) == 0 {
		errs.Add(at+".containers", validation.Required, nil, "")
	}
	errs.AtMost(at+".containers", len(s.Containers), MaxContainers)
	if len(s.Containers) <= MaxContainers {
		errs.AtMost(at+".initContainers", len(s.InitContainers), MaxContainers-len(s.Containers))
	}
	names := map[string]bool{}
	for i := range s.Containers {
		p := fmt.Sprintf("%s.containers[%d]", at, i)
		errs = append(errs, validateUniqueName(p+".name", s.Containers[i].Name, names)...)
		errs = append(errs, validateContainer(p, &s.Containers[i], volumes)...)
		errs = append(errs, validateRestartRules(p, &s.Containers[i])...)
		errs = append(errs, validateProbesAndHooks(p, &s.Containers[i], s.TerminationGrace, opts)...)
	}
	for i := range s.InitContainers {
		k := &s.InitContainers[i]
		p := fmt.Sprintf("%s.initContainers[%d]", at, i)
		errs = append(errs, validateUniqueName(p+".name", k.Name, names)...)
		errs = append(errs, validateContainer(p, k, volumes)...)
		if len(k.RestartRules) > 0 && k.RestartPolicy == "" {
			errs.Add(p+".restartPolicy", validation.Required, nil, "must specify restartPolicy when restart rules are used")
		} else {
			errs = append(errs, validateRestartRules(p, k)...)
		}
		if k.Sidecar() {
			errs = append(errs, validateProbesAndHooks(p, k, s.TerminationGrace, opts)...)
			continue
		}
		// Of the init containers, only sidecars may have probes and hooks. Reject them here without
		// checking their content.
		for _, kind := range ProbeKinds {
			if k.Probe(kind) != nil {
				errs.Add(p+"."+kind.String()+"Probe", validation.Forbidden, nil, "may not be set for init containers without restartPolicy=Always")
			}
		}
		if k.PostStart != nil || k.PreStop != nil || k.StopSignal != "" {
			errs.Add(p+".lifecycle", validation.Forbidden, nil, "may not be set for init containers without restartPolicy=Always")
		}
	}
	errs = append(errs, validateHostPorts(at, s)...)
	errs = append(errs, validateDNS(at, s)...)
	errs.AtMost(at+".imagePullSecrets", len(s.ImagePullSecrets), maxPullSecrets)
	errs.Syntax(at+".serviceAccountName", s.ServiceAccount(), validation.CheckSubdomain)
	return errs
}

// validateUniqueName checks that a name is a DNS-1123 label and is not yet in the given set. It
// then adds the name to the set.
func validateUniqueName(at, name string, seen map[string]bool) validation.List {
	var errs validation.List
	switch why := validation.CheckDNSLabel(name); {
	case name == "":
		errs.Add(at, validation.Required, nil, "")
	case why != "":
		errs.Add(at, validation.Invalid, name, why)
	case seen[name]:
		errs.Add(at, validation.Duplicate, name, "")
	}
	seen[name] = true
	return errs
}

func validateVolume(at string, v *Volume, seen map[string]bool) validation.List {
	errs := validateUniqueName(at+".name", v.Name, seen)
	switch {
	case v.Claim != nil:
		if v.HostPath != "" || v.EmptyDir != nil || v.Files != nil {
			errs.Add(at+".persistentVolumeClaim", validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
		errs.RequiredSyntax(at+".persistentVolumeClaim.claimName", v.Claim.ClaimName, validation.CheckSubdomain)
	case v.Files != nil:
		if v.HostPath != "" || v.EmptyDir != nil {
			errs.Add(at+"."+v.Files.Kind, validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
		errs = append(errs, validateFiles(at, v.Files)...)
	case v.EmptyDir != nil:
		if v.HostPath != "" {
			errs.Add(at+".hostPath", validation.Forbidden, nil, "may not specify more than 1 volume type")
		}
		errs.NonNegative(at+".emptyDir.sizeLimit", v.EmptyDir.SizeLimit)
	case v.HostPath == "":
		errs.Add(at+".hostPath.path", validation.Required, nil, "")
	case !path.IsAbs(v.HostPath):
		errs.Add(at+".hostPath.path", validation.Invalid, v.HostPath, "must be an absolute path")
	case slices.Contains(strings.Split(v.HostPath, "/"), ".."):
		errs.Add(at+".hostPath.path", validation.Invalid, v.HostPath, "must not contain '..'")
	}
	if v.HostPath == "" {
		return errs
	}
	errs.OneOf(at+".hostPath.type", v.HostPathType,
		"", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket", "CharDevice", "BlockDevice")
	return errs
}

func validateContainer(at string, k *Container, volumes map[string]bool) validation.List {
	errs := validateImage(at, k)
	errs = append(errs, validateTermination(at, k)...)
	if k.WorkingDir != "" && !path.IsAbs(k.WorkingDir) {
		errs.Add(at+".workingDir", validation.Invalid, k.WorkingDir, "must be an absolute path")
	}
	errs.AtMost(at+".envFrom", len(k.EnvFrom), maxEnvFrom)
	for i := range k.EnvFrom {
		errs = append(errs, validateEnvFrom(fmt.Sprintf("%s.envFrom[%d]", at, i), &k.EnvFrom[i])...)
	}
	errs.AtMost(at+".env", len(k.Env), maxEnv)
	for i, e := range k.Env {
		errs = append(errs, validateEnv(fmt.Sprintf("%s.env[%d]", at, i), &e)...)
	}
	errs.AtMost(at+".ports", len(k.Ports), maxPorts)
	ports := map[string]bool{}
	for i := range k.Ports {
		errs = append(errs, validatePort(fmt.Sprintf("%s.ports[%d]", at, i), &k.Ports[i], ports)...)
	}
	errs = append(errs, validateResources(at+".resources", &k.Resources)...)
	errs.AtMost(at+".volumeMounts", len(k.Mounts), maxMounts)
	paths := map[string]bool{}
	for i := range k.Mounts {
		errs = append(errs, validateMount(fmt.Sprintf("%s.volumeMounts[%d]", at, i), &k.Mounts[i], volumes, paths)...)
	}
	return append(errs, validateContainerSecurity(at+".securityContext", &k.Security)...)
}

func validateEnv(at string, e *EnvVar) validation.List {
	var errs validation.List
	errs.RequiredSyntax(at+".name", e.Name, validation.CheckEnvName)
	sources := 0
	for _, set := range []bool{e.FieldPath != "", e.Key != nil, e.Resource != nil} {
		if set {
			sources++
		}
	}
	switch {
	case sources == 0:
		return errs
	case sources > 1:
		errs.Add(at+".valueFrom", validation.Invalid, "", "may not have more than one field specified at a time")
	case e.Value != "":
		errs.Add(at+".valueFrom", validation.Invalid, "", "may not be specified when `value` is not empty")
	}
	if e.Key != nil {
		errs = append(errs, validateKeyRef(at+".valueFrom", e.Key)...)
	}
	if e.Resource != nil {
		errs = append(errs, validateResourceRef(at+".valueFrom", e.Resource, true)...)
	}
	if e.FieldPath != "" {
		supported := []string{
			"metadata.name", "metadata.namespace", "metadata.uid", "spec.nodeName", "spec.serviceAccountName",
			"status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs",
		}
		onlyInVolumes := []string{"metadata.labels", "metadata.annotations"}
		errs = append(errs, validateFieldPath(at+".valueFrom.fieldRef", e.FieldPath, supported, onlyInVolumes)...)
	}
	return errs
}

// validateFieldPath validates the downward API path p. A valid path is listed in "supported", or
// selects a single label or annotation.
// For a path that is listed in "others", the error is NotSupported instead of Invalid.
func validateFieldPath(at, p string, supported, others []string) validation.List {
	if slices.Contains(supported, p) {
		return nil
	}
	var errs validation.List
	for _, prefix := range []string{"metadata.labels['", "metadata.annotations['"} {
		key, ok := strings.CutPrefix(p, prefix)
		if key, ok2 := strings.CutSuffix(key, "']"); ok && ok2 {
			if prefix == "metadata.annotations['" {
				key = strings.ToLower(key)
			}
			errs.Syntax(at, key, validation.CheckLabelKey)
			return errs
		}
	}
	kind := validation.Invalid
	if slices.Contains(others, p) {
		kind = validation.NotSupported
	}
	errs.Add(at+".fieldPath", kind, p,
		`supported values: "`+strings.Join(supported, `", "`)+`", "metadata.labels['KEY']", "metadata.annotations['KEY']"`)
	return errs
}

func validatePort(at string, p *Port, names map[string]bool) validation.List {
	var errs validation.List
	if p.Name != "" {
		if why := validation.CheckPortName(p.Name); why != "" {
			errs.Add(at+".name", validation.Invalid, p.Name, why)
		} else if names[p.Name] {
			errs.Add(at+".name", validation.Duplicate, p.Name, "")
		}
		names[p.Name] = true
	}
	if p.Number == 0 {
		errs.Add(at+".containerPort", validation.Required, nil, "")
	} else if p.Number < 1 || p.Number > 65535 {
		errs.Add(at+".containerPort", validation.Invalid, p.Number, "must be between 1 and 65535, inclusive")
	}
	errs = append(errs, validateProtocol(at+".protocol", p.Protocol)...)
	if p.HostPort != 0 && (p.HostPort < 1 || p.HostPort > 65535) {
		errs.Add(at+".hostPort", validation.Invalid, p.HostPort, "must be between 1 and 65535, inclusive")
	}
	return errs
}

// validateHostPorts rejects a host port that a pod uses twice. As in Kubernetes, it compares the
// ports of an init container only with the other ports of the same container.
func validateHostPorts(at string, s *PodSpec) validation.List {
	all, regular := map[HostPort]bool{}, map[HostPort]bool{}
	var errs validation.List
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
				errs.Add(path+".hostPort", validation.Duplicate, fmt.Sprintf("%s/%d", p.Protocol, p.HostPort), "")
			}
			used[port] = true
			all[port] = true
			if s.HostNetwork && !isInit && p.HostPort != p.Number {
				errs.Add(path+".hostPort", validation.Invalid, p.HostPort, "must match `containerPort` when `hostNetwork` is true")
			}
		}
	})
	if len(all) > maxHostPorts {
		errs.Add(at+".containers", validation.TooLong, len(all), fmt.Sprintf("at most %d host ports per pod", maxHostPorts))
	}
	return errs
}

func validateResources(at string, r *Resources) validation.List {
	var errs validation.List
	errs.NonNegative(at+".limits[ephemeral-storage]", r.EphemeralStorageLimit)
	for _, x := range []struct {
		name           string
		request, limit int64
	}{{"cpu", r.Requests.MilliCPU, r.Limits.MilliCPU}, {"memory", r.Requests.MemoryBytes, r.Limits.MemoryBytes}} {
		errs.NonNegative(at+".requests["+x.name+"]", x.request)
		errs.NonNegative(at+".limits["+x.name+"]", x.limit)
		if x.limit > 0 && x.request > x.limit {
			errs.Add(at+".requests", validation.Invalid, x.request, "must be less than or equal to "+x.name+" limit")
		}
	}
	return errs
}

func validateMount(at string, m *Mount, volumes map[string]bool, paths map[string]bool) validation.List {
	var errs validation.List
	switch {
	case m.Volume == "":
		errs.Add(at+".name", validation.Required, nil, "")
		fallthrough
	case !volumes[m.Volume]:
		errs.Add(at+".name", validation.NotFound, m.Volume, "")
	}
	if paths[m.Path] {
		errs.Add(at+".mountPath", validation.Invalid, m.Path, "must be unique")
	}
	switch {
	case m.Path == "":
		errs.Add(at+".mountPath", validation.Required, nil, "")
	case path.Clean(m.Path) == "/":
		errs.Add(at+".mountPath", validation.Invalid, m.Path, "must be below /")
	}
	paths[m.Path] = true
	switch {
	case path.IsAbs(m.SubPath):
		errs.Add(at+".subPath", validation.Invalid, m.SubPath, "must be a relative path")
	case slices.Contains(strings.Split(m.SubPath, "/"), ".."):
		errs.Add(at+".subPath", validation.Invalid, m.SubPath, "must not contain '..'")
	}
	return errs
}

func validateRestartRules(at string, k *Container) validation.List {
	var errs validation.List
	errs.OneOfIfSet(at+".restartPolicy", string(k.RestartPolicy), string(RestartAlways), string(RestartOnFailure), string(RestartNever))
	if len(k.RestartRules) > 0 && k.RestartPolicy == "" {
		errs.Add(at+".restartPolicy", validation.Required, nil, "must specify restartPolicy when restart rules are used")
	}
	errs.AtMost(at+".restartPolicyRules", len(k.RestartRules), maxRestartRules)
	for i, r := range k.RestartRules {
		p := fmt.Sprintf("%s.restartPolicyRules[%d]", at, i)
		errs.OneOf(p+".action", r.Action, "Restart", "RestartAllContainers")
		errs.AtMost(p+".exitCodes.values", len(r.ExitCodes), maxExitCodes)
	}
	return errs
}

func validateProbesAndHooks(at string, k *Container, grace time.Duration, opts Options) validation.List {
	var errs validation.List
	for _, kind := range ProbeKinds {
		if p := k.Probe(kind); p != nil {
			errs = append(errs, validateProbe(at+"."+kind.String()+"Probe", kind, p, opts)...)
		}
	}
	errs = append(errs, validateHook(at+".lifecycle.postStart", k.PostStart, grace, opts)...)
	return append(errs, validateHook(at+".lifecycle.preStop", k.PreStop, grace, opts)...)
}

// validateProbe enforces rules 2.1 to 2.4 of docs/reference/probes.md.
func validateProbe(at string, kind ProbeKind, p *Probe, opts Options) validation.List {
	errs := validateHandler(at, &p.Handler, opts)
	for _, x := range []struct {
		name  string
		value time.Duration
		least time.Duration
	}{{"initialDelaySeconds", p.InitialDelay, 0}, {"timeoutSeconds", p.Timeout, minTimeout}, {"periodSeconds", p.Period, minPeriod}} {
		switch {
		case x.value < 0:
			errs.Add(at+"."+x.name, validation.Invalid, seconds(x.value), "must be greater than or equal to 0")
		case x.value < x.least:
			errs.Add(at+"."+x.name, validation.Invalid, x.value.String(), "must be at least "+x.least.String())
		}
	}
	if n := p.SuccessThreshold; n < 0 {
		errs.Add(at+".successThreshold", validation.Invalid, n, "must be greater than or equal to 0")
	}
	if n := p.SuccessThreshold; kind != Readiness && n != 1 {
		errs.Add(at+".successThreshold", validation.Invalid, n, "must be 1")
	}
	if n := p.FailureThreshold; n < 0 {
		errs.Add(at+".failureThreshold", validation.Invalid, n, "must be greater than or equal to 0")
	}
	if g := p.TerminationGrace; g != nil {
		if kind == Readiness {
			errs.Add(at+".terminationGracePeriodSeconds", validation.Invalid, seconds(*g), "must not be set for readinessProbes")
		} else if *g <= 0 {
			errs.Add(at+".terminationGracePeriodSeconds", validation.Invalid, seconds(*g), "must be greater than 0")
		}
	}
	return errs
}

func seconds(d time.Duration) any {
	if d%time.Second == 0 {
		return int64(d / time.Second)
	}
	return d.String()
}

// validateHook validates an optional lifecycle hook. grace is the pod's termination grace period.
func validateHook(at string, h *Hook, grace time.Duration, opts Options) validation.List {
	if h == nil {
		return nil
	}
	var errs validation.List
	switch {
	case h.Exec != nil:
		errs = append(errs, validateExecAction(at+".exec", h.Exec)...)
	case h.HTTP != nil:
		errs = append(errs, validateHTTPAction(at+".httpGet", h.HTTP, opts)...)
	case h.Sleep != nil:
		if d := h.Sleep.Duration; d < 0 || d > grace {
			errs.Add(at+".sleep", validation.Invalid, seconds(d),
				fmt.Sprintf("must be non-negative and less than terminationGracePeriodSeconds (%v)", seconds(grace)))
		}
	}
	fields := []handlerField{{"exec", h.Exec != nil}, {"httpGet", h.HTTP != nil}, {"sleep", h.Sleep != nil}}
	return append(errs, validateOneHandler(at, fields)...)
}

// handlerField is one of the fields that select the handler of a probe or hook.
type handlerField struct {
	name  string
	isSet bool
}

// validateOneHandler requires that exactly one of the fields is set. It rejects each field after
// the first one that is set.
func validateOneHandler(at string, fields []handlerField) validation.List {
	count := 0
	var errs validation.List
	for _, field := range fields {
		if !field.isSet {
			continue
		}
		count++
		if count > 1 {
			errs.Add(at+"."+field.name, validation.Forbidden, nil, "may not specify more than 1 handler type")
		}
	}
	if count == 0 {
		errs.Add(at, validation.Required, nil, "must specify a handler type")
	}
	return errs
}

func validateExecAction(at string, a *ExecAction) validation.List {
	var errs validation.List
	if len(a.Command) == 0 {
		errs.Add(at+".command", validation.Required, nil, "")
	}
	return errs
}

func validateHTTPAction(at string, a *HTTPAction, opts Options) validation.List {
	errs := validatePortRef(at+".port", a.Port)
	errs = append(errs, validateProbeHost(at+".host", a.Host, opts)...)
	if a.Path == "" {
		errs.Add(at+".path", validation.Required, nil, "")
	}
	errs.OneOf(at+".scheme", a.Scheme, "HTTP", "HTTPS")
	switch {
	case a.Protocol == "":
	case a.Protocol != ProtocolHTTP2:
		errs.Add(at+".protocol", validation.NotSupported, a.Protocol, `supported values: "HTTP1", "HTTP2"`)
	case a.Scheme != "HTTP":
		errs.Add(at+".protocol", validation.Invalid, a.Protocol, "is only supported with HTTP (H2C)")
	case a.Host != "":
		errs.Add(at+".host", validation.Invalid, a.Host, "must be empty when `protocol` is \"HTTP2\"")
	}
	errs.AtMost(at+".httpHeaders", len(a.Headers), maxHeaders)
	for _, header := range a.Headers {
		if !validation.IsHeaderName(header.Name) {
			errs.Add(at+".httpHeaders", validation.Invalid, header.Name, "a valid HTTP header must consist of alphanumeric characters or '-'")
		}
	}
	return errs
}

// validateHandler validates the handler of a probe. If several are set, it validates the first one
// and rejects the others.
func validateHandler(at string, h *Handler, opts Options) validation.List {
	var errs validation.List
	switch {
	case h.Exec != nil:
		errs = append(errs, validateExecAction(at+".exec", h.Exec)...)
	case h.HTTP != nil:
		errs = append(errs, validateHTTPAction(at+".httpGet", h.HTTP, opts)...)
	case h.TCP != nil:
		errs = append(errs, validatePortRef(at+".tcpSocket.port", h.TCP.Port)...)
		errs = append(errs, validateProbeHost(at+".tcpSocket.host", h.TCP.Host, opts)...)
	case h.GRPC != nil:
		errs = append(errs, validatePortRef(at+".grpc.port", PortRef{Number: h.GRPC.Port})...)
		if mode := h.GRPC.Mode; mode != "" && mode != ModeTLS {
			errs.Add(at+".grpc.mode", validation.NotSupported, mode, `supported values: "Plaintext", "TLS"`)
		}
	}
	fields := []handlerField{{"exec", h.Exec != nil}, {"httpGet", h.HTTP != nil}, {"tcpSocket", h.TCP != nil}, {"grpc", h.GRPC != nil}}
	return append(errs, validateOneHandler(at, fields)...)
}

func validatePortRef(at string, p PortRef) validation.List {
	var errs validation.List
	if p.Name == "" {
		if p.Number < 1 || p.Number > 65535 {
			errs.Add(at, validation.Invalid, p.Number, "must be between 1 and 65535, inclusive")
		}
	} else if why := validation.CheckPortName(p.Name); why != "" {
		errs.Add(at, validation.Invalid, p.Name, why)
	}
	return errs
}

// validateProbeHost restricts the targets of probes and hooks, so that a pod cannot use the agent
// to send requests to arbitrary hosts.
func validateProbeHost(at, host string, opts Options) validation.List {
	if host == "" || host == "localhost" {
		return nil
	}
	addr, err := netip.ParseAddr(host)
	contains := func(p netip.Prefix) bool { return p.Contains(addr) }
	if err == nil && (addr.IsLoopback() || slices.ContainsFunc(opts.AllowProbeHosts, contains)) {
		return nil
	}
	var errs validation.List
	errs.Add(at, validation.Forbidden, host,
		"must be the pod's own address or loopback; allow other hosts with the coordinator's --allow-probe-host")
	return errs
}
