package object

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/probelint"
)

// Manifest is a decoded object of a manifest.
type Manifest struct {
	Kind            *kind.Kind
	Source          string
	Namespace, Name string
	Value           kind.Message
	// ServerFields has the values that the manifest gives for server-set fields, such as
	// metadata.uid.
	ServerFields []manifest.ServerField
	// Lenient is the value of --ignore-unsupported.
	Lenient bool
}

// Ref returns TYPE/NAME, such as "pod/web".
func (x Manifest) Ref() string { return x.Kind.Singular() + "/" + x.Name }

// WithDefaults converts an object, sets its defaults and validates it without a cluster.
func WithDefaults(k *kind.Kind, m kind.Message) (spec.Object, error) {
	value, err := k.FromProto(m)
	if err != nil {
		return nil, err
	}
	// A cluster restricts the hosts that a probe may connect to, to protect its agents. AnyHost
	// turns that rule off, because the result never reaches an agent.
	_, wrong := validation.SplitWarnings(k.Admit(value, manifest.AnyHost))
	for _, f := range wrong {
		err = errors.Join(err, errors.New(excerpt.OneLine(f.String())))
	}
	return value, err
}

// PodWithDefaults returns the object as a pod, after applying defaults and validating it. For a
// workload, the pod is built from the template. For other kinds, it returns an empty pod.
func (x Manifest) PodWithDefaults() (*spec.Pod, error) {
	if x.Kind != kind.Pod && !x.Kind.IsWorkload() {
		return &spec.Pod{Spec: &spec.PodSpec{}}, nil
	}
	value, err := WithDefaults(x.Kind, x.Value)
	if err != nil {
		return nil, err
	}
	if w, ok := value.(spec.Workload); ok {
		m, t := w.ObjectMeta(), w.Template()
		return &spec.Pod{Meta: spec.Meta{Namespace: m.Namespace, Name: m.Name, Labels: t.Labels, Annotations: t.Annotations}, Spec: &t.Spec}, nil
	}
	return value.(*spec.Pod), nil
}

// Lint checks the probes of a pod or a workload. It returns nil for other kinds.
func (x Manifest) Lint() []probelint.Warning {
	pod, err := x.PodWithDefaults()
	if err != nil {
		// An invalid object has no lint warnings. The caller reports its errors.
		return nil
	}
	at := "spec"
	if x.Kind == kind.CronJob {
		at = "spec.jobTemplate.spec.template.spec"
	} else if x.Kind.IsWorkload() {
		at = "spec.template.spec"
	}
	return probelint.Pod(at, pod.Spec, nil)
}

// ReadFile returns the content of a file. It fails if the file is larger than [manifest.MaxFile].
func ReadFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(name, f)
}

// ReadAll is like ReadFile, for a reader. The parameter name is used only in error messages.
func ReadAll(name string, r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, manifest.MaxFile+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(text) > manifest.MaxFile {
		return nil, fmt.Errorf("%s: more than %d bytes: split it into smaller files", name, manifest.MaxFile)
	}
	return text, nil
}
