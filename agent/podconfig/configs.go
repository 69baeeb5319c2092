package podconfig

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

// ConfigUpdate is an update of the ConfigMaps and Secrets that the node's pods use.
type ConfigUpdate struct {
	// Full means that Values is complete. If a pod refers to an object that is not in Values, that
	// object does not exist.
	Full bool
	// Values has the data of new and changed objects. The sender must not modify it afterwards.
	Values map[spec.ConfigKey]map[string][]byte
	// Removed lists objects that were deleted or are no longer used.
	Removed []spec.ConfigKey
}

// configs caches ConfigMaps and Secrets. The cache is never written to disk.
type configs struct {
	mu sync.Mutex
	// known is true once the coordinator has sent the complete set of objects. Before that, an
	// object that is not cached may still exist.
	known   bool
	objects map[spec.ConfigKey]map[string][]byte
}

// ErrConfigsUnknown means that a ConfigMap or Secret is needed before the first full ConfigUpdate.
var ErrConfigsUnknown = errors.New("not yet received from the coordinator")

// Configure updates the cache of ConfigMaps and Secrets. Later calls of the Builder's methods use
// the new data. Configure does not block.
func (b *Builder) Configure(c ConfigUpdate) {
	b.configs.mu.Lock()
	defer b.configs.mu.Unlock()
	if c.Full || b.configs.objects == nil {
		b.configs.objects = map[spec.ConfigKey]map[string][]byte{}
		b.configs.known = c.Full
	}
	for _, k := range c.Removed {
		delete(b.configs.objects, k)
	}
	maps.Copy(b.configs.objects, c.Values)
}

// values returns the data of a referenced ConfigMap or Secret, or nil if it is optional and
// missing.
func (c *configs) values(k spec.ConfigKey, optional bool) (map[string][]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch values, ok := c.objects[k]; {
	case !ok && !c.known:
		return nil, fmt.Errorf("%s %q: %w", strings.ToLower(k.Kind), k.Name, ErrConfigsUnknown)
	case values == nil && !optional:
		return nil, fmt.Errorf("%s %q not found", strings.ToLower(k.Kind), k.Name)
	default:
		return values, nil
	}
}

// key returns the value of a configMapKeyRef or secretKeyRef, or false if it is optional and
// missing.
func (b *Builder) key(p *spec.Pod, ref *spec.KeyRef) (string, bool, error) {
	values, err := b.configs.values(spec.ConfigKey{Kind: ref.Kind, Namespace: p.Namespace, Name: ref.Name}, ref.Optional)
	if err != nil {
		return "", false, err
	}
	value, ok := values[ref.Key]
	if !ok && !ref.Optional {
		return "", false, fmt.Errorf("couldn't find key %s in %s %s/%s", ref.Key, ref.Kind, p.Namespace, ref.Name)
	}
	return string(value), ok, nil
}

// envFrom adds the container's envFrom variables to env. It skips keys that are reserved or cannot
// be used as environment variables, and returns the skipped keys.
func (b *Builder) envFrom(p *spec.Pod, sc *spec.Container, env *environment) (skipped []string, err error) {
	for _, from := range sc.EnvFrom {
		values, err := b.configs.values(spec.ConfigKey{Kind: from.Kind, Namespace: p.Namespace, Name: from.Name}, from.Optional)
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

// resource returns the value of a resourceFieldRef. The last argument names the container to use if
// ref names none.
func (b *Builder) resource(p *spec.Pod, ref *spec.ResourceRef, own string) (int64, error) {
	name := cmp.Or(ref.Container, own)
	c := p.Spec.Container(name)
	if c == nil {
		return 0, fmt.Errorf("resourceFieldRef: there is no container %q", name)
	}
	// If the container has no limit for a resource, use the node's allocatable amount as the limit.
	// muster does not store requests for ephemeral storage. For that request, use the container's
	// limit, which is the default in Kubernetes.
	r := &c.Resources
	node := &b.Node
	amount := map[string]int64{
		"requests.cpu": r.Requests.MilliCPU, "limits.cpu": cmp.Or(r.Limits.MilliCPU, node.Allocatable.MilliCPU),
		"requests.memory": r.Requests.MemoryBytes, "limits.memory": cmp.Or(r.Limits.MemoryBytes, node.Allocatable.MemoryBytes),
		"requests.ephemeral-storage": r.EphemeralStorageLimit, "limits.ephemeral-storage": cmp.Or(r.EphemeralStorageLimit, node.Storage),
	}[ref.Resource]
	divisor := cmp.Or(ref.DivisorMilli, 1000)
	if strings.HasSuffix(ref.Resource, ".cpu") {
		return (amount + divisor - 1) / divisor, nil
	}
	// The divisor is in thousandths of a byte, but the amount is in bytes. Prefer to divide the
	// divisor by 1000, because multiplying the amount could overflow.
	if divisor%1000 == 0 {
		divisor /= 1000
		return (amount + divisor - 1) / divisor, nil
	}
	return int64(float64(amount) * 1000 / float64(divisor)), nil
}

// Files returns the content of a ConfigMap, Secret, downward API or projected volume, sorted by
// path. It fails if a required object or key is missing. If the coordinator has not sent the
// ConfigMaps and Secrets yet, the error wraps ErrConfigsUnknown.
func (b *Builder) Files(p *spec.Pod, f *spec.Files) ([]container.File, error) {
	byPath := map[string]container.File{}
	mode := func(m *int32) fs.FileMode {
		out := fs.FileMode(spec.DefaultFileMode)
		switch {
		case m != nil:
			out = fs.FileMode(*m)
		case f.DefaultMode != 0 || f.ZeroMode:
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
				text, err := b.downward(p, &item)
				if err != nil {
					return nil, err
				}
				put(item.Path, []byte(text), item.Mode)
			}
			continue
		}
		values, err := b.configs.values(object, s.Optional)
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
func (b *Builder) downward(p *spec.Pod, item *spec.FileItem) (string, error) {
	if item.Resource != nil {
		n, err := b.resource(p, item.Resource, "")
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
	return b.field(p, "", item.FieldPath)
}

// PullSecrets returns a pod's registry credentials, and the names of pull secrets that are missing
// or contain no credentials.
func (b *Builder) PullSecrets(p *spec.Pod) (auth []container.DockerConfig, missing []string) {
	for _, name := range p.Spec.ImagePullSecrets {
		// A Secret that has not arrived yet counts as missing.
		values, _ := b.configs.values(spec.ConfigKey{Kind: spec.KindSecret, Namespace: p.Namespace, Name: name}, true)
		if config := spec.DockerConfig(values); config != nil {
			auth = append(auth, config)
		} else if name != "" {
			missing = append(missing, name)
		}
	}
	return auth, missing
}
