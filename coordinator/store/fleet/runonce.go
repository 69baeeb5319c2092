package fleet

import "github.com/musterhq/muster/internal/model/spec"

// RunsOnce reports whether the pod has restartPolicy Never. Such a pod gets a new binding only if
// its agent reports that the pod never started.
func (p *Pod) RunsOnce() bool { return p.Spec.RestartPolicy == spec.RestartNever }

// Started reports whether a container has started under the current binding.
func (p *Pod) Started() bool {
	h := p.Current()
	return h != nil && h.Status.Started()
}
