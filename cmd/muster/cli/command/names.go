package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// allKinds lists the types that "muster get all" shows.
var allKinds = []*kind.Kind{kind.Pod, kind.Service, kind.Deployment, kind.StatefulSet, kind.DaemonSet, kind.CronJob, kind.Job}

// unbuiltKinds lists the Kubernetes types that muster does not support yet. It maps each name of
// such a type to its plural name.
var unbuiltKinds = map[string]string{
	"replicasets": "replicasets", "replicaset": "replicasets", "rs": "replicasets",
	"namespaces": "namespaces", "namespace": "namespaces", "ns": "namespaces",
}

// KindOf looks up a type by its singular, plural or short name. It ignores case and a group suffix,
// as in "deployments.apps".
func KindOf(word string) (*kind.Kind, error) {
	name, _, _ := strings.Cut(strings.ToLower(word), ".")
	for _, k := range kind.Listable() {
		if name == k.Singular() || name == k.Plural() || slices.Contains(k.ShortNames, name) {
			return k, nil
		}
	}
	if plural, ok := unbuiltKinds[name]; ok {
		return nil, fmt.Errorf("type %s: not built yet", plural)
	}
	return nil, cli.Usagef("unknown type %q: want one of %s", word, strings.Join(TypeNames(), ", "))
}

// TypeNames returns the plural names of all kinds.
func TypeNames() (names []string) {
	for _, k := range kind.Listable() {
		names = append(names, k.Plural())
	}
	return names
}

// ParseNames parses the argument forms "TYPE[,TYPE…] [NAME…]", "TYPE/NAME…" and "all".
func ParseNames(args []string) ([]object.Name, error) {
	if len(args) == 0 {
		return nil, cli.Usagef("a type is missing")
	}
	var objects []object.Name
	if strings.Contains(args[0], "/") {
		for _, a := range args {
			word, name, ok := strings.Cut(a, "/")
			if !ok || word == "" || name == "" {
				return nil, cli.Usagef("%q: want TYPE/NAME for every argument", a)
			}
			k, err := KindOf(word)
			if err != nil {
				return nil, err
			}
			objects = append(objects, object.Name{Kind: k, Name: name})
		}
		return objects, nil
	}
	for word := range strings.SplitSeq(args[0], ",") {
		if strings.EqualFold(word, "all") {
			if len(args) > 1 {
				return nil, cli.Usagef(`"all" cannot be used with a name: want TYPE NAME or TYPE/NAME`)
			}
			for _, k := range allKinds {
				objects = append(objects, object.Name{Kind: k, Name: ""})
			}
			continue
		}
		k, err := KindOf(word)
		if err != nil {
			return nil, err
		}
		if len(args) == 1 {
			objects = append(objects, object.Name{Kind: k, Name: ""})
		}
		for _, name := range args[1:] {
			// The outages of a workload have a name such as "deployment/web".
			hasWrongSlash := strings.Contains(name, "/") && k != kind.Outage
			if name == "" || hasWrongSlash {
				return nil, cli.Usagef("%q: a name has no slash: want TYPE NAME or TYPE/NAME", name)
			}
			objects = append(objects, object.Name{Kind: k, Name: name})
		}
	}
	return objects, nil
}

// PodName parses NAME or pod/NAME.
func PodName(word string) (string, error) {
	obj, err := ParsePodOrObject(word)
	if err == nil && obj.Kind != kind.Pod {
		err = cli.Usagef("%s: want a pod", word)
	}
	return obj.Name, err
}

// ParsePodOrObject parses TYPE/NAME, or NAME for a pod.
func ParsePodOrObject(word string) (object.Name, error) {
	if !strings.Contains(word, "/") {
		return object.Name{Kind: kind.Pod, Name: word}, nil
	}
	objects, err := ParseNames([]string{word})
	if err != nil {
		return object.Name{}, err
	}
	return objects[0], nil
}
