package spec

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// maxUpdateErrors limits the errors that ValidatePodUpdate returns.
const maxUpdateErrors = 10

// ValidatePodUpdate rejects changes to the spec of an existing pod and reports the first ten fields
// that differ. Lists are compared by position, and an empty list equals a nil list. As in
// Kubernetes, an update may set or shorten ActiveDeadline.
func ValidatePodUpdate(old, pod *Pod) []validation.FieldError {
	was := *old.Spec
	if limit := pod.Spec.ActiveDeadline; limit != 0 && (was.ActiveDeadline == 0 || limit < was.ActiveDeadline) {
		was.ActiveDeadline = limit
	}
	// An update may add or omit the name "default", which means the same as an empty field.
	if was.ServiceAccount() == pod.Spec.ServiceAccount() {
		was.ServiceAccountName = pod.Spec.ServiceAccountName
	}
	var d changes
	d.compare("spec", reflect.ValueOf(was), reflect.ValueOf(*pod.Spec))
	var errs []validation.FieldError
	for _, path := range d.paths {
		why := "a pod's spec cannot change while it exists"
		if path == "spec.activeDeadlineSeconds" {
			why = fmt.Sprintf("may be lowered from %d, but not raised or removed", was.ActiveDeadline/time.Second)
		}
		errs = append(errs, validation.FieldError{Path: path, Kind: validation.Forbidden, Message: why, Immutable: true})
	}
	return errs
}

// kubernetesNames maps Go fields to their names in Kubernetes field paths. It omits names that
// differ only in the case of the first letter. A value in brackets, such as "[cpu]", is a map key.
// An empty value means that the field adds nothing to the path.
var kubernetesNames = map[string]string{
	"PodSpec.TerminationGrace": "terminationGracePeriodSeconds", "PodSpec.Security": "securityContext",
	"PodSpec.ActiveDeadline": "activeDeadlineSeconds", "Container.TTY": "tty",
	"PodSecurity.FSGroupOnRootMismatch": "fsGroupChangePolicy", "PodSecurity.FSGroup": "fsGroup", "PodSecurity.Seccomp": "seccompProfile.type",
	"Container.Security": "securityContext", "ContainerSecurity.Seccomp": "seccompProfile.type",
	"ContainerSecurity.AddCapabilities": "capabilities.add", "ContainerSecurity.DropCapabilities": "capabilities.drop",
	"Container.Mounts": "volumeMounts", "Container.Liveness": "livenessProbe", "Container.Readiness": "readinessProbe",
	"Container.Startup": "startupProbe", "Container.PostStart": "lifecycle.postStart", "Container.PreStop": "lifecycle.preStop",
	"Hook.HTTP": "httpGet", "SleepAction.Duration": "seconds",
	"Container.RestartRules": "restartPolicyRules",
	"RestartRule.In":         "exitCodes.operator", "RestartRule.ExitCodes": "exitCodes.values",
	"EnvVar.FieldPath": "valueFrom.fieldRef.fieldPath", "Port.Number": "containerPort",
	"ResourceList.MilliCPU": "[cpu]", "ResourceList.MemoryBytes": "[memory]",
	"Volume.Claim": "persistentVolumeClaim", "Volume.HostPath": "hostPath.path", "Volume.HostPathType": "hostPath.type",
	"Container.EnvFrom": "envFrom", "EnvVar.Key": "valueFrom", "EnvVar.Resource": "valueFrom.resourceFieldRef",
	"KeyRef.Kind": "", "KeyRef.Name": "", "KeyRef.Key": "", "KeyRef.Optional": "",
	"EnvFrom.Kind": "", "EnvFrom.Name": "", "EnvFrom.Optional": "",
	"ResourceRef.Container": "containerName", "ResourceRef.DivisorMilli": "divisor", "Volume.Files": "",
	"FileItem.FieldPath": "fieldRef.fieldPath", "FileItem.Resource": "resourceFieldRef",
	"PodSpec.DNSPolicy": "dnsPolicy", "PodSpec.DNS": "dnsConfig", "HostAlias.IP": "ip",
	"EmptyDir.Memory": "medium", "Mount.Volume": "name", "Mount.Path": "mountPath",
	"Probe.Handler": "", "Probe.InitialDelay": "initialDelaySeconds", "Probe.Period": "periodSeconds", "Probe.Timeout": "timeoutSeconds",
	"Probe.TerminationGrace": "terminationGracePeriodSeconds",
	"Handler.HTTP":           "httpGet", "Handler.TCP": "tcpSocket", "Handler.GRPC": "grpc", "HTTPAction.Headers": "httpHeaders",
	"PortRef.Number": "", "PortRef.Name": "",
	"Toleration.Seconds": "tolerationSeconds",
	"Affinity.Node":      "nodeAffinity", "Affinity.Pod": "podAffinity", "Affinity.PodAnti": "podAntiAffinity",
	"NodeAffinity.Required": required[1:], "NodeAffinity.Preferred": preferred[1:], "NodeSelector.Terms": "nodeSelectorTerms",
	"NodeTerm.Labels": "matchExpressions", "NodeTerm.Fields": "matchFields", "PreferredNodeTerm.Term": "preference",
	"PodAffinity.Required": required[1:], "PodAffinity.Preferred": preferred[1:], "WeightedPodTerm.Term": "podAffinityTerm",
	"PodTerm.Selector": "labelSelector", "PodTerm.AllNamespaces": "namespaceSelector", "SpreadConstraint.Selector": "labelSelector",
	"Container.StopSignal": "lifecycle.stopSignal", "PodSpec.DisableServiceLinks": "enableServiceLinks",
	"Resources.EphemeralStorageLimit": "limits[ephemeral-storage]",
	"Selector.Labels":                 "matchLabels", "Selector.Expressions": "matchExpressions",
}

// pathOf returns the Kubernetes path of a field in the struct type t. The parameter "at" is the
// path of the struct.
func pathOf(at string, t reflect.Type, field string) string {
	name, renamed := kubernetesNames[t.Name()+"."+field]
	switch {
	case !renamed:
		return at + "." + strings.ToLower(field[:1]) + field[1:]
	case name == "" || name[0] == '[':
		return at + name
	}
	return at + "." + name
}

// changes collects the paths of the fields that differ between two values, in field order.
type changes struct{ paths []string }

func (d *changes) add(path string) {
	if len(d.paths) < maxUpdateErrors && !slices.Contains(d.paths, path) {
		d.paths = append(d.paths, path)
	}
}

// files compares two versions of a configMap, secret, downwardAPI or projected volume. These kinds
// share one Go type, but have different field paths in Kubernetes.
func (d *changes) files(at string, old, f *Files) {
	if old.Kind != f.Kind {
		d.add(at + "." + f.Kind)
		return
	}
	at += "." + f.Kind
	if old.DefaultMode != f.DefaultMode || old.ZeroMode != f.ZeroMode {
		d.add(at + ".defaultMode")
	}
	for i := range max(len(old.Sources), len(f.Sources)) {
		at := at
		if f.Kind == FilesProjected {
			at = fmt.Sprintf("%s.sources[%d]", at, i)
		}
		if i >= min(len(old.Sources), len(f.Sources)) || old.Sources[i].Kind != f.Sources[i].Kind {
			d.add(at)
			continue
		}
		was := &old.Sources[i]
		is := &f.Sources[i]
		name := ".name"
		if f.Kind == FilesProjected {
			at += "." + is.Kind
		} else if f.Kind == FilesSecret {
			name = ".secretName"
		}
		if was.Name != is.Name {
			d.add(at + name)
		}
		if was.Optional != is.Optional {
			d.add(at + ".optional")
		}
		d.compare(at+".items", reflect.ValueOf(was.Items), reflect.ValueOf(is.Items))
	}
}

func (d *changes) compare(at string, a, b reflect.Value) {
	switch a.Kind() {
	case reflect.Struct:
		if was, ok := reflect.TypeAssert[Files](a); ok {
			is, _ := reflect.TypeAssert[Files](b)
			d.files(at, &was, &is)
			return
		}
		for i := range a.NumField() {
			d.compare(pathOf(at, a.Type(), a.Type().Field(i).Name), a.Field(i), b.Field(i))
		}
	case reflect.Pointer:
		if a.IsNil() != b.IsNil() {
			d.add(at)
		} else if !a.IsNil() {
			d.compare(at, a.Elem(), b.Elem())
		}
	case reflect.Slice:
		for i := range max(a.Len(), b.Len()) {
			path := fmt.Sprintf("%s[%d]", at, i)
			if i < min(a.Len(), b.Len()) {
				d.compare(path, a.Index(i), b.Index(i))
			} else {
				d.add(path)
			}
		}
	case reflect.Map:
		was, is := a.Interface().(map[string]string), b.Interface().(map[string]string)
		all := maps.Collect(maps.All(was))
		maps.Copy(all, is)
		for _, key := range slices.Sorted(maps.Keys(all)) {
			x, had := was[key]
			if y, has := is[key]; had != has || x != y {
				d.add(at + "[" + key + "]")
			}
		}
	default:
		if !a.Equal(b) {
			d.add(at)
		}
	}
}
