package apply

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// Object is a stored object, or the object of a manifest.
type Object struct {
	Kind  *kind.Kind
	Value kind.Message
	// revision is set only in a result of RolledBack.
	revision int64
}

// Ref returns TYPE/NAME, such as "check/shop".
func (x Object) Ref() string { return x.Kind.Singular() + "/" + x.Value.GetMeta().GetName() }

// id identifies an object. The field name is the result of nameOf.
type id struct{ namespace, name string }

func (x Object) id() id { return id{x.namespace(), nameOf(x.Kind, x.Value.GetMeta())} }

// namespace returns "" for a kind without namespaces, whatever the manifest has.
func (x Object) namespace() string {
	if !x.Kind.Namespaced {
		return ""
	}
	return x.Value.GetMeta().GetNamespace()
}

// Facts has all that pruning depends on.
type Facts struct {
	Selector spec.Selector
	// Selected has the objects of the manifests that match Selector, and Unselected has the others.
	Selected, Unselected []Object
	// Namespaces has the namespaces of all manifests.
	Namespaces []string
	// Live has the stored objects of the whole cluster. In a dry run, it lacks the changes from
	// Selected.
	Live []Object
	// Rollbacks has each workload of MayRollBack, once for each revision; see Object.RolledBack.
	Rollbacks []Object
}

// Plan says what happens to the marked objects that have left the manifests.
type Plan struct {
	// Delete has the objects to delete, in steps. The objects of one step may use those of a later
	// step, so a step may begin only if all earlier ones have succeeded.
	Delete [][]Object
	// Keep has the objects that pruning only names.
	Keep []Kept
}

// Kept is an object that pruning leaves to the user.
type Kept struct {
	Object
	// Users describes the objects that use it, sorted, if it stays because of them.
	Users []string
	// Why is a text for the user, if the object stays for another reason.
	Why string
}

// neverPruned has the kinds whose deletion can destroy data, with the reason for the user.
var neverPruned = map[*kind.Kind]string{
	kind.PersistentVolumeClaim: "deleting a claim deletes its data",
	kind.StatefulSet:           "the pods of a StatefulSet may have data",
	kind.Pod:                   "a bare pod may have data",
}

// Prune decides which objects to delete. It keeps each object that a remaining object uses. Prune
// fails if it can't find out whether an object is in use.
func Prune(f Facts) (Plan, error) {
	var plan Plan
	var configs, others []Object
	for _, x := range f.leftovers() {
		switch why := f.whyOnlyNamed(x); {
		case why != "":
			plan.Keep = append(plan.Keep, Kept{Object: x, Why: why})
		case x.Kind == kind.Secret, x.Kind == kind.ConfigMap:
			configs = append(configs, x)
		default:
			others = append(others, x)
		}
	}
	// Secrets and ConfigMaps go last, so that a run that fails halfway leaves all of them.
	for _, candidates := range [][]Object{others, configs} {
		if err := plan.deleteUnused(f, candidates); err != nil {
			return Plan{}, err
		}
	}
	return plan, nil
}

// whyOnlyNamed returns why an object stays even if nothing uses it, or "".
func (f Facts) whyOnlyNamed(x Object) string {
	// Another directory may use the same labels for another namespace.
	if x.Kind.Namespaced && !slices.Contains(f.Namespaces, x.namespace()) {
		return "the manifests have no object in the namespace " + x.namespace()
	}
	if owner := x.Value.GetMeta().GetOwner(); owner != nil {
		return "it belongs to " + strings.ToLower(owner.GetKind()) + "/" + owner.GetName()
	}
	return neverPruned[x.Kind]
}

// deleteUnused adds a step with the candidates that nothing uses. That can free other candidates,
// so it repeats. It adds the candidates that stay in use to p.Keep.
func (p *Plan) deleteUnused(f Facts, candidates []Object) error {
	for len(candidates) > 0 {
		users, err := usersOf(f.remaining(slices.Concat(p.Delete...)))
		if err != nil {
			return err
		}
		var used, unused []Object
		for _, x := range candidates {
			if len(users[x.id()]) > 0 {
				used = append(used, x)
			} else {
				unused = append(unused, x)
			}
		}
		if len(unused) == 0 {
			for _, x := range used {
				p.Keep = append(p.Keep, Kept{Object: x, Users: slices.Compact(slices.Sorted(slices.Values(users[x.id()])))})
			}
			return nil
		}
		p.Delete = append(p.Delete, unused)
		candidates = used
	}
	return nil
}

func idsOf(objects []Object) map[id]bool {
	ids := map[id]bool{}
	for _, x := range objects {
		ids[x.id()] = true
	}
	return ids
}

// leftovers returns the marked objects whose applied labels match, and which no manifest has.
func (f Facts) leftovers() (found []Object) {
	given := idsOf(slices.Concat(f.Selected, f.Unselected))
	for _, x := range f.Live {
		meta := x.Value.GetMeta()
		r, isMarked := recordOf(x.Kind, meta)
		// The second case is an object from a manifest with a generateName. It stays as long as
		// that manifest does.
		isGiven := given[x.id()] || given[id{x.namespace(), r.Object}]
		if isMarked && f.Selector.Matches(r.Labels) && !isGiven && meta.GetDeleteTime() == nil {
			found = append(found, x)
		}
	}
	return found
}

// remaining returns the objects that exist in f.Namespaces after the writes and the given
// deletions, followed by their rollbacks.
func (f Facts) remaining(deleted []Object) []Object {
	// ending has the UIDs of the objects that are about to go. An object goes with its owner.
	ending := map[string]bool{}
	for _, x := range deleted {
		ending[x.Value.GetMeta().GetUid()] = true
	}
	owners := map[string]string{}
	for _, x := range f.Live {
		meta := x.Value.GetMeta()
		owners[meta.GetUid()] = meta.GetOwner().GetUid()
		// The writes may have just begun a rollout. Its terminating pods still count, so that the
		// result does not depend on its speed.
		if meta.GetDeleteTime() != nil && x.Kind != kind.Pod {
			ending[meta.GetUid()] = true
		}
	}
	written := idsOf(f.Selected)
	objects := slices.Clone(f.Selected)
	for _, x := range f.Live {
		uid := x.Value.GetMeta().GetUid()
		// The longest chain of owners is from a pod to its Job, and from there to a CronJob.
		owner := owners[uid]
		ends := ending[uid] || ending[owner] || ending[owners[owner]]
		if !ends && !written[x.id()] && slices.Contains(f.Namespaces, x.namespace()) {
			objects = append(objects, x)
		}
	}
	for _, x := range f.Rollbacks {
		if !ending[x.Value.GetMeta().GetUid()] {
			objects = append(objects, x)
		}
	}
	return objects
}

// usersOf maps each object that the given objects use to descriptions of its users, once per use.
// A rollback is listed only if it is the first user.
func usersOf(objects []Object) (map[id][]string, error) {
	users := map[id][]string{}
	for _, x := range objects {
		value, err := x.Kind.FromProto(x.Value)
		if err != nil {
			return nil, fmt.Errorf("find the objects that %s uses: %w", x.Ref(), err)
		}
		user := x.Ref()
		if x.revision != 0 {
			user += fmt.Sprint(" has no ready pod, and its revision ", x.revision)
		}
		for _, name := range usedBy(value) {
			used := id{x.namespace(), name}
			if x.revision == 0 || len(users[used]) == 0 {
				users[used] = append(users[used], user)
			}
		}
	}
	return users, nil
}

// usedBy returns KIND/NAME of the objects that an object needs in its namespace. NAME is empty for
// an unset field. A notice or a silence only describes checks, and needs none.
func usedBy(object spec.Object) (used []string) {
	add := func(kindName string, names ...string) {
		for _, name := range names {
			used = append(used, kindName+"/"+name)
		}
	}
	switch object := object.(type) {
	case *check.Check:
		add(spec.KindSecret, object.Spec.Probe.Secrets()...)
		add(kind.Check.Name, object.Spec.DependsOn)
	case *spec.Service:
		if name := object.Annotations[spec.AnnotationCheck]; name != "" {
			add(kind.Check.Name, name)
		} else if !object.Spec.SelectsPods() {
			add(kind.Endpoints.Name, object.Name)
		}
	case *spec.ServiceAccount:
		add(spec.KindSecret, object.ImagePullSecrets...)
	case spec.Workload:
		used = usedBy(&spec.Pod{Spec: &object.Template().Spec})
		if set, ok := object.(*spec.StatefulSet); ok {
			add(kind.Service.Name, set.Spec.ServiceName)
		}
	case *spec.Pod:
		for _, config := range object.Configs() {
			add(config.Kind, config.Name)
		}
		add(kind.ServiceAccount.Name, object.Spec.ServiceAccount())
		// This Service gives the pod its name in DNS.
		add(kind.Service.Name, object.Spec.Subdomain)
	}
	return used
}
