package runner

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// ConfigUpdate is an update of the ConfigMaps and Secrets that the node's pods use.
type ConfigUpdate struct {
	// Full means that Values is complete. If a pod refers to an object that is not in Values, that object does not exist.
	Full bool
	// Values has the data of new and changed objects. The sender must not modify it afterwards.
	Values map[spec.ConfigKey]map[string][]byte
	// Removed lists objects that were deleted or are no longer used.
	Removed []spec.ConfigKey
}

// configs caches ConfigMaps and Secrets. The cache is never written to disk.
type configs struct {
	mu sync.Mutex
	// known is true once the coordinator has sent the complete set of objects. Before that, an object that is not cached may still exist.
	known  bool
	values map[spec.ConfigKey]map[string][]byte
}

var errConfigsUnknown = errors.New("not yet received from the coordinator")

// get returns the data of a ConfigMap or Secret, or nil if it does not exist.
func (c *configs) get(k spec.ConfigKey) (map[string][]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if values, ok := c.values[k]; ok {
		return values, nil
	}
	if !c.known {
		return nil, errConfigsUnknown
	}
	return nil, nil
}

// Configure updates ConfigMaps and Secrets without blocking. Volumes are refreshed in the background. Environment variables
// change at the next start of a container.
func (r *Runner) Configure(c ConfigUpdate) {
	r.configs.mu.Lock()
	if c.Full {
		r.configs.values, r.configs.known = map[spec.ConfigKey]map[string][]byte{}, true
	}
	for _, k := range c.Removed {
		delete(r.configs.values, k)
	}
	maps.Copy(r.configs.values, c.Values)
	r.configs.mu.Unlock()
	wake.Notify(r.filesChanged)
}

// values returns the data of a referenced ConfigMap or Secret, or nil if it is optional and missing.
func (r *Runner) values(k spec.ConfigKey, optional bool) (map[string][]byte, error) {
	values, err := r.configs.get(k)
	what := strings.ToLower(k.Kind)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s %q: %w", what, k.Name, err)
	case values == nil && !optional:
		return nil, fmt.Errorf("%s %q not found", what, k.Name)
	}
	return values, nil
}

// key returns the value of a configMapKeyRef or secretKeyRef, or false if it is optional and missing.
func (r *Runner) key(p *spec.Pod, ref *spec.KeyRef) (string, bool, error) {
	values, err := r.values(spec.ConfigKey{Kind: ref.Kind, Namespace: p.Namespace, Name: ref.Name}, ref.Optional)
	if err != nil {
		return "", false, err
	}
	value, ok := values[ref.Key]
	if !ok && !ref.Optional {
		return "", false, fmt.Errorf("couldn't find key %s in %s %s/%s", ref.Key, ref.Kind, p.Namespace, ref.Name)
	}
	return string(value), ok, nil
}

// envFrom adds the container's envFrom variables to env. It skips keys that are reserved or cannot be used as environment
// variables, and returns the skipped keys.
func (r *Runner) envFrom(p *spec.Pod, sc *spec.Container, env *environment) (skipped []string, err error) {
	for _, from := range sc.EnvFrom {
		values, err := r.values(spec.ConfigKey{Kind: from.Kind, Namespace: p.Namespace, Name: from.Name}, from.Optional)
		if err != nil {
			return nil, err
		}
		for _, k := range slices.Sorted(maps.Keys(values)) {
			name := from.Prefix + k
			if strings.Contains(name, "=") || bytes.IndexByte(values[k], 0) >= 0 || slices.Contains(reserved, name) {
				skipped = append(skipped, k)
				continue
			}
			env.set(name, string(values[k]))
		}
	}
	return skipped, nil
}

// resource returns the value of a resourceFieldRef. The last argument names the container to use if ref names none.
func (r *Runner) resource(p *spec.Pod, ref *spec.ResourceRef, own string) (int64, error) {
	name := cmp.Or(ref.Container, own)
	c := p.Spec.Container(name)
	if c == nil {
		return 0, fmt.Errorf("resourceFieldRef: there is no container %q", name)
	}
	of := func(l spec.ResourceList) int64 {
		if strings.HasSuffix(ref.Resource, ".cpu") {
			return l.MilliCPU
		}
		return l.MemoryBytes
	}
	amount := of(c.Resources.Requests)
	if strings.HasPrefix(ref.Resource, "limits.") {
		// A missing limit defaults to the node's capacity.
		if amount = of(c.Resources.Limits); amount == 0 {
			amount = of(r.cfg.Allocatable)
		}
	}
	divisor := cmp.Or(ref.DivisorMilli, 1000)
	if strings.HasSuffix(ref.Resource, ".cpu") {
		return (amount + divisor - 1) / divisor, nil
	}
	// The divisor is in thousandths of a byte, but the amount is in bytes. Prefer to divide the divisor by 1000, because
	// multiplying the amount could overflow.
	if divisor%1000 == 0 {
		divisor /= 1000
		return (amount + divisor - 1) / divisor, nil
	}
	return int64(float64(amount) * 1000 / float64(divisor)), nil
}

// files returns the content of a ConfigMap, Secret, downward API or projected volume, sorted by path.
func (r *Runner) files(p *spec.Pod, f *spec.Files) ([]container.File, error) {
	byPath := map[string]container.File{}
	mode := func(m *int32) fs.FileMode {
		out := fs.FileMode(spec.DefaultFileMode)
		switch {
		case m != nil:
			out = fs.FileMode(*m)
		case f.DefaultMode != 0:
			out = fs.FileMode(f.DefaultMode)
		}
		if p.Spec.Security.FSGroup != nil {
			out |= 0o440 // readable by fsGroup
		}
		return out.Perm()
	}
	put := func(path string, data []byte, m *int32) {
		byPath[path] = container.File{Path: path, Data: data, Mode: mode(m)}
	}
	for i := range f.Sources {
		s := &f.Sources[i]
		object, ok := s.Object(p.Namespace)
		if !ok {
			for _, item := range s.Items {
				text, err := r.downward(p, &item)
				if err != nil {
					return nil, err
				}
				put(item.Path, []byte(text), item.Mode)
			}
			continue
		}
		values, err := r.values(object, s.Optional)
		if err != nil {
			return nil, err
		}
		if len(s.Items) == 0 {
			for k, v := range values {
				put(k, v, nil)
			}
		}
		for _, item := range s.Items {
			v, ok := values[item.Key]
			switch {
			case ok:
				put(item.Path, v, item.Mode)
			case !s.Optional:
				return nil, fmt.Errorf("references non-existent %s key: %s", strings.ToLower(object.Kind), item.Key)
			}
		}
	}
	return slices.SortedFunc(maps.Values(byPath), func(a, b container.File) int { return strings.Compare(a.Path, b.Path) }), nil
}

// downward returns the content of a downward API file.
func (r *Runner) downward(p *spec.Pod, item *spec.FileItem) (string, error) {
	if item.Resource != nil {
		n, err := r.resource(p, item.Resource, "")
		return fmt.Sprint(n), err
	}
	pairs := func(m map[string]string) string {
		var lines []string
		for _, k := range slices.Sorted(maps.Keys(m)) {
			lines = append(lines, fmt.Sprintf("%s=%q", k, m[k]))
		}
		return strings.Join(lines, "\n")
	}
	switch item.FieldPath {
	case "metadata.labels":
		return pairs(p.Labels), nil
	case "metadata.annotations":
		return pairs(p.Annotations), nil
	}
	return r.field(p, "", item.FieldPath)
}

// project writes the files of a volume if they have changed since the last write.
func (r *Runner) project(ctx context.Context, pe *podEntry, p *spec.Pod, v *spec.Volume) error {
	files, err := r.files(p, v.Files)
	if err != nil {
		return fmt.Errorf("volume %q: %w", v.Name, misconfigured{err})
	}
	r.mu.Lock()
	now := volumeVersion{sandbox: pe.seen.CreatedAt.UnixNano(), sum: sumOf(files)}
	was := pe.written[v.Name]
	r.mu.Unlock()
	if was == now {
		return nil
	}
	if err := r.deps.Runtime.WriteFiles(ctx, pe.ref, v.Name, files); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if pe.written == nil {
		pe.written = map[string]volumeVersion{}
	}
	pe.written[v.Name] = now
	return nil
}

// volumeVersion identifies the content that was last written to a volume.
type volumeVersion struct {
	// sandbox is the creation time of the sandbox. A new sandbox starts with empty volumes, which must be written again.
	sandbox int64
	sum     [sha256.Size]byte
}

func sumOf(files []container.File) [sha256.Size]byte {
	hash := sha256.New()
	for _, f := range files {
		hash.Write(fmt.Appendf(nil, "%q %v %d\n", f.Path, f.Mode, len(f.Data)))
		hash.Write(f.Data)
	}
	return [sha256.Size]byte(hash.Sum(nil))
}

// refreshFiles rewrites the volumes of running pods whenever their sources change, until ctx ends.
func (r *Runner) refreshFiles(ctx context.Context) {
	for wake.Wait(ctx, r.filesChanged) {
		type volumeOf struct {
			pe *podEntry
			p  *spec.Pod
			v  *spec.Volume
		}
		var all []volumeOf
		r.mu.Lock()
		for _, pe := range r.pods {
			if !pe.active() {
				continue
			}
			for i := range pe.pod.Spec.Volumes {
				if v := &pe.pod.Spec.Volumes[i]; v.Files != nil {
					all = append(all, volumeOf{pe, pe.pod, v})
				}
			}
		}
		r.mu.Unlock()
		for _, x := range all {
			err := r.project(ctx, x.pe, x.p, x.v)
			if err == nil || ctx.Err() != nil || errors.Is(err, container.ErrNotFound) || errors.Is(err, errConfigsUnknown) {
				continue
			}
			r.wg.Go(func() { r.warnOfMount(ctx, x.pe, err) }) // the volume keeps its old files
		}
	}
}

// mountWarningDelay is how long to wait before warning that a volume cannot be updated. The delay avoids a false warning during
// "muster delete -f", which may delete a ConfigMap just before the pods that use it.
const mountWarningDelay = 2 * time.Second

// warnOfMount records FailedMount after mountWarningDelay, unless the pod is terminating by then.
func (r *Runner) warnOfMount(ctx context.Context, pe *podEntry, err error) {
	if !wake.Sleep(ctx, mountWarningDelay) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !pe.stop && !pe.removed && !pe.pod.Deleting() {
		r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: "FailedMount", Message: fmt.Sprintf("MountVolume.SetUp failed for %v", err)})
	}
}
