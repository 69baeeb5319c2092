package podconfig

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// reserved lists the environment variables that pods may not set. muster sets them itself, and the
// node's guard process uses them to find the processes of a pod.
var reserved = []string{"MUSTER_EPOCH", "MUSTER_POD_UID", "MUSTER_POD_DIR", "MUSTER_SANDBOX"}

// variables adds the environment variables that $(NAME) can refer to, and returns the envFrom keys
// that it skipped. Later sources override earlier ones, in this order: Service links, envFrom, the
// MUSTER_ variables, and the container's env.
func (b *Builder) variables(p Pod, sc *spec.Container, env *environment) ([]string, error) {
	env.add(p.ServiceLinks...)
	skipped, err := b.envFrom(p.Pod, sc, env)
	if err != nil {
		return nil, err
	}
	env.set("MUSTER_EPOCH", strconv.FormatInt(p.Ref.Epoch, 10))
	env.set("MUSTER_POD_UID", p.Ref.UID)
	if b.Node.DNS != nil {
		if at := b.Node.DNS(); at != "" {
			env.set("MUSTER_DNS", at)
		}
	}
	for _, v := range sc.Env {
		if slices.Contains(reserved, v.Name) {
			return nil, fmt.Errorf("env %s: reserved, because muster sets this variable", v.Name)
		}
		value, ok, err := b.variable(p, sc, &v, env.get)
		if err != nil {
			return nil, fmt.Errorf("env %s: %w", v.Name, err)
		}
		if strings.ContainsRune(value, 0) {
			return nil, fmt.Errorf("env %s: has a zero byte", v.Name)
		}
		if ok {
			env.set(v.Name, value)
		}
	}
	return skipped, nil
}

// variable returns the value of an environment variable, or false if its source is optional and
// missing.
func (b *Builder) variable(p Pod, sc *spec.Container, v *spec.EnvVar, get func(string) (string, bool)) (string, bool, error) {
	switch {
	case v.FieldPath != "":
		value, err := b.field(p.Pod, p.IP, v.FieldPath)
		return value, true, err
	case v.Key != nil:
		return b.key(p.Pod, v.Key)
	case v.Resource != nil:
		n, err := b.resource(p.Pod, v.Resource, sc.Name)
		return strconv.FormatInt(n, 10), true, err
	}
	return expand(v.Value, get), true, nil
}

// environment is an ordered list of NAME=value pairs. Setting a name again replaces its value.
type environment struct {
	list  []string
	index map[string]int
}

func newEnvironment(pairs ...string) *environment {
	e := &environment{index: map[string]int{}}
	e.add(pairs...)
	return e
}

// add sets variables that are written as NAME=value. It skips malformed ones.
func (e *environment) add(pairs ...string) {
	for _, pair := range pairs {
		if name, value, ok := strings.Cut(pair, "="); ok && name != "" {
			e.set(name, value)
		}
	}
}

func (e *environment) set(name, value string) {
	if i, ok := e.index[name]; ok {
		e.list[i] = name + "=" + value
		return
	}
	e.index[name] = len(e.list)
	e.list = append(e.list, name+"="+value)
}

func (e *environment) get(name string) (string, bool) {
	i, ok := e.index[name]
	if !ok {
		return "", false
	}
	return e.list[i][len(name)+1:], true
}

// expand replaces $(NAME) with the variable's value and $$ with $. References to unknown variables
// are left unchanged.
func expand(s string, get func(string) (string, bool)) string {
	if !strings.Contains(s, "$") {
		return s
	}
	var b strings.Builder
	for i := 0; i < len(s); i++ {
		if s[i] != '$' || i+1 == len(s) {
			b.WriteByte(s[i])
			continue
		}
		switch s[i+1] {
		case '$':
			b.WriteByte('$')
			i++
		case '(':
			end := strings.IndexByte(s[i:], ')')
			if end < 0 {
				b.WriteByte('$')
				continue
			}
			if v, ok := get(s[i+2 : i+end]); ok {
				b.WriteString(v)
			} else {
				b.WriteString(s[i : i+end+1])
			}
			i += end
		default:
			b.WriteByte('$')
		}
	}
	return b.String()
}

// field returns the value of a fieldRef.
func (b *Builder) field(p *spec.Pod, ip, path string) (string, error) {
	switch path {
	case "metadata.name":
		return p.Name, nil
	case "metadata.namespace":
		return p.Namespace, nil
	case "metadata.uid":
		return p.UID, nil
	case "spec.nodeName":
		return b.Node.Name, nil
	case "status.podIP", "status.podIPs":
		return ip, nil
	case "spec.serviceAccountName":
		return p.Spec.ServiceAccount(), nil
	case "status.hostIP", "status.hostIPs":
		return b.HostIP(), nil
	}
	for prefix, values := range map[string]map[string]string{"metadata.labels": p.Labels, "metadata.annotations": p.Annotations} {
		if rest, ok := strings.CutPrefix(path, prefix+"['"); ok {
			if name, ok := strings.CutSuffix(rest, "']"); ok {
				return values[name], nil
			}
		}
	}
	return "", fmt.Errorf("fieldPath %q is not supported", path)
}

// ExpandProbe returns the container's probe of the given kind, or nil if there is no such probe. In
// an exec command, it replaces $(NAME) with the value of that environment variable. As in the
// kubelet (ExpandContainerCommandOnlyStatic), a variable with valueFrom counts as empty.
func ExpandProbe(sc *spec.Container, kind spec.ProbeKind) *spec.Probe {
	p := sc.Probe(kind)
	if p == nil || p.Exec == nil || !slices.ContainsFunc(p.Exec.Command, func(s string) bool { return strings.Contains(s, "$") }) {
		return p
	}
	get := func(name string) (string, bool) {
		for _, v := range slices.Backward(sc.Env) {
			if v.Name == name {
				return v.Value, true
			}
		}
		return "", false
	}
	expanded := *p
	exec := spec.ExecAction{}
	for _, a := range p.Exec.Command {
		exec.Command = append(exec.Command, expand(a, get))
	}
	expanded.Exec = &exec
	return &expanded
}

// LocalEnvironment returns the environment for running a probe outside a pod. It adds the
// container's variables to the base environment, and uses the callback to resolve each fieldRef. It
// skips variables that only a node can resolve, such as those from a Secret, and returns their
// names as the second result.
func LocalEnvironment(sc *spec.Container, base []string, field func(path string) (string, bool)) (env, missing []string) {
	e := newEnvironment(base...)
	for _, v := range sc.Env {
		if slices.Contains(reserved, v.Name) || v.Key != nil || v.Resource != nil {
			missing = append(missing, v.Name)
			continue
		}
		value := expand(v.Value, e.get)
		if v.FieldPath != "" {
			var ok bool
			value, ok = field(v.FieldPath)
			if !ok {
				missing = append(missing, v.Name)
				continue
			}
		}
		e.set(v.Name, value)
	}
	return e.list, missing
}
