package spec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// LabelTemplateHash is the label that identifies the template from which a Deployment's pod was
// created.
const LabelTemplateHash = "pod-template-hash"

// The defaults of probes and pods, as in Kubernetes.
const (
	DefaultPeriod           = 10 * time.Second
	DefaultTimeout          = time.Second
	DefaultFailureThreshold = 3
	DefaultGrace            = 30 * time.Second
	// UnsetGrace means that a pod's TerminationGrace is not set. Zero cannot have this meaning,
	// because zero is a valid grace period. DefaultPod replaces UnsetGrace with DefaultGrace.
	UnsetGrace = -1
)

// DefaultPod sets the defaults of unset fields and applies AnnotationProbeOverride. It returns the
// errors in that annotation.
func DefaultPod(p *Pod) []validation.FieldError {
	p.Namespace = cmp.Or(p.Namespace, "default")
	defaultPodSpec(p.Spec)
	return applyOverrides("metadata.annotations", p.Annotations, p.Spec)
}

// DefaultDeployment is like DefaultPod, for a Deployment and its template.
func DefaultDeployment(d *Deployment) []validation.FieldError {
	d.Namespace = cmp.Or(d.Namespace, "default")
	defaultRollout(&d.Spec)
	return defaultTemplate("spec.template", &d.Spec.Template)
}

func defaultTemplate(at string, t *PodTemplate) []validation.FieldError {
	defaultPodSpec(&t.Spec)
	return applyOverrides(at+".metadata.annotations", t.Annotations, &t.Spec)
}

func defaultPodSpec(s *PodSpec) {
	s.RestartPolicy = cmp.Or(s.RestartPolicy, RestartAlways)
	if s.TerminationGrace == UnsetGrace {
		s.TerminationGrace = DefaultGrace
	}
	if s.DNSPolicy == DNSClusterFirst { // the default is stored as the empty string
		s.DNSPolicy = ""
	}
	for i := range s.Volumes {
		if f := s.Volumes[i].Files; f != nil && (f.DefaultMode == DefaultFileMode || f.ZeroMode) {
			f.DefaultMode = 0
		}
	}
	defaultPlacement(s)
	for _, c := range s.AllContainers() {
		c.clearDefaults()
		for j := range c.Mounts {
			// A mount path may be relative, or contain "..". Make such a path absolute and clean,
			// as the kubelet and runc do in Kubernetes. Leave all other paths unchanged. Cleaning
			// them would change the hash of existing templates, and their pods would be replaced.
			if m := &c.Mounts[j]; m.Path != "" && (m.Path[0] != '/' || slices.Contains(strings.Split(m.Path, "/"), "..")) {
				m.Path = path.Clean("/" + m.Path)
			}
		}
		for j := range c.Ports {
			c.Ports[j].Protocol = cmp.Or(c.Ports[j].Protocol, "TCP")
			if s.HostNetwork && c.Ports[j].HostPort == 0 {
				c.Ports[j].HostPort = c.Ports[j].Number
			}
		}
		for _, kind := range ProbeKinds {
			if p := c.Probe(kind); p != nil {
				defaultProbe(p)
			}
		}
		for _, h := range []*Hook{c.PostStart, c.PreStop} {
			if h != nil {
				h.HTTP.setDefaults()
			}
		}
		// A missing request defaults to the limit, as in Kubernetes.
		r := &c.Resources
		r.Requests.MilliCPU = cmp.Or(r.Requests.MilliCPU, r.Limits.MilliCPU)
		r.Requests.MemoryBytes = cmp.Or(r.Requests.MemoryBytes, r.Limits.MemoryBytes)
	}
}

func defaultProbe(p *Probe) {
	p.Period = cmp.Or(p.Period, DefaultPeriod)
	p.Timeout = cmp.Or(p.Timeout, DefaultTimeout)
	p.SuccessThreshold = cmp.Or(p.SuccessThreshold, 1)
	p.FailureThreshold = cmp.Or(p.FailureThreshold, DefaultFailureThreshold)
	p.HTTP.setDefaults()
	if p.GRPC != nil && p.GRPC.Mode == ModePlaintext {
		p.GRPC.Mode = ""
	}
}

// applyOverrides sets the probe timings from AnnotationProbeOverride. Unlike the probe fields of a
// manifest, this annotation accepts fractions of a second, as in "web.liveness: period=200ms
// timeout=100ms; web.readiness: initialDelay=50ms".
func applyOverrides(path string, annotations map[string]string, s *PodSpec) []validation.FieldError {
	text, ok := annotations[AnnotationProbeOverride]
	if !ok {
		return nil
	}
	path += "[" + AnnotationProbeOverride + "]"
	var errs []validation.FieldError
	bad := func(part, why string) {
		errs = append(errs, validation.FieldError{Path: path, Kind: validation.Invalid, Value: part, Message: why})
	}
	for part := range strings.SplitSeq(text, ";") {
		part = strings.TrimSpace(part)
		if part == "" {
			continue
		}
		target, settings, ok := strings.Cut(part, ":")
		name, kind, dot := strings.Cut(strings.TrimSpace(target), ".")
		if !ok || !dot {
			bad(part, "must be CONTAINER.KIND: NAME=DURATION …")
			continue
		}
		p := findProbe(s, name, kind)
		if p == nil {
			bad(part, fmt.Sprintf("there is no %s probe of a container %q", kind, name))
			continue
		}
		for setting := range strings.FieldsSeq(settings) {
			key, value, _ := strings.Cut(setting, "=")
			d, err := time.ParseDuration(value)
			field := map[string]*time.Duration{"period": &p.Period, "timeout": &p.Timeout, "initialDelay": &p.InitialDelay}[key]
			switch {
			case field == nil:
				bad(setting, "must be period, timeout or initialDelay")
			case err != nil:
				bad(setting, "must be a duration such as 200ms")
			default:
				*field = d
			}
		}
	}
	return errs
}

func findProbe(s *PodSpec, container, kind string) *Probe {
	c := s.Container(container)
	if c == nil {
		return nil
	}
	for _, k := range ProbeKinds {
		if k.String() == kind {
			return c.Probe(k)
		}
	}
	return nil
}

// TemplateHash returns a short hash of a template's JSON encoding. The hash is stored in pod
// labels.
//
// Keep the JSON names and the order of the fields in PodSpec and its nested types. A change gives
// another hash, and an upgrade of muster would then replace the pods of every Deployment.
func TemplateHash(t *PodTemplate) string {
	h := fnv.New64a()
	if err := json.NewEncoder(h).Encode(t); err != nil {
		panic("encode pod template: " + err.Error())
	}
	return strconv.FormatUint(h.Sum64()%(1<<45), 36)
}
