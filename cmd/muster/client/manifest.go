package client

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/musterhq/muster/cmd/muster/client/probelint"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/spec"
)

// object is a decoded object of a manifest.
type object struct {
	kind            *kind.Kind
	source          string
	namespace, name string
	value           kind.Message
	// serverFields has the values that the manifest gives for server-set fields, such as metadata.uid.
	serverFields []manifest.ServerField
	lenient      bool
}

func (x object) ref() string { return x.kind.Singular() + "/" + x.name }

// podWithDefaults returns the object as a pod, after applying defaults and validating it. For a workload, the pod is built from
// the template. For other kinds, it returns an empty pod.
func (x object) podWithDefaults() (*spec.Pod, error) {
	if x.kind != kind.Pod && !x.kind.IsWorkload() {
		return &spec.Pod{}, nil
	}
	value, err := x.kind.FromProto(x.value)
	if err != nil {
		return nil, err
	}
	// Hosts are restricted to protect agents. That is not needed here, because these probes run on the user's machine.
	_, wrong := spec.SplitWarnings(x.kind.Admit(value, manifest.AnyHost))
	for _, f := range wrong {
		err = errors.Join(err, errors.New(excerpt.OneLine(f.String())))
	}
	if err != nil {
		return nil, err
	}
	if w, ok := value.(spec.Workload); ok {
		m, t := w.ObjectMeta(), w.Template()
		return &spec.Pod{Meta: spec.Meta{Namespace: m.Namespace, Name: m.Name, Labels: t.Labels, Annotations: t.Annotations}, Spec: t.Spec}, nil
	}
	return value.(*spec.Pod), nil
}

// lint checks the probes of a pod or a workload. It returns nil for other kinds.
func (x object) lint() []probelint.Warning {
	pod, err := x.podWithDefaults()
	if err != nil {
		return nil // the caller reports invalid objects
	}
	at := "spec"
	if x.kind.IsWorkload() {
		at = "spec.template.spec"
	}
	return probelint.Pod(at, &pod.Spec, nil)
}

func readFile(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return readAll(name, f)
}

func readAll(name string, r io.Reader) ([]byte, error) {
	text, err := io.ReadAll(io.LimitReader(r, manifest.MaxFile+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(text) > manifest.MaxFile {
		return nil, fmt.Errorf("%s: more than %d bytes: split it into smaller files", name, manifest.MaxFile)
	}
	return text, nil
}
