package runner

import (
	"slices"

	"github.com/musterhq/muster/internal/spec"
)

// ExpandProbe is a container's probe of a kind as it is asked: with $(NAME) expanded in an exec command. Nil where there is none.
func ExpandProbe(sc *spec.Container, kind spec.ProbeKind) *spec.Probe {
	if sc.Probe(kind) == nil {
		return nil
	}
	return probe(sc, kind)
}

// LocalEnvironment returns base plus the container's variables, for running a probe outside a pod. field resolves fieldRefs.
// missing lists the variables that were omitted because they are reserved or field cannot resolve them.
func LocalEnvironment(sc *spec.Container, base []string, field func(path string) (string, bool)) (env, missing []string) {
	e := newEnvironment(base...)
	for _, v := range sc.Env {
		if slices.Contains(reserved, v.Name) {
			missing = append(missing, v.Name)
			continue
		}
		value := expand(v.Value, e.get)
		if v.FieldPath != "" {
			var ok bool
			if value, ok = field(v.FieldPath); !ok {
				missing = append(missing, v.Name)
				continue
			}
		}
		e.set(v.Name, value)
	}
	return e.list, missing
}
