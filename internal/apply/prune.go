package apply

import (
	"fmt"
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// Object is a stored object, or the object of a manifest.
type Object struct {
	Kind  *kind.Kind
	Value kind.Message
}

// Ref returns TYPE/NAME, such as "check/shop".
func (x Object) Ref() string { return x.Kind.Singular() + "/" + x.Value.GetMeta().GetName() }

// id identifies an object. The field name is the result of nameOf.
type id struct{ namespace, name string }

func (x Object) id() id {
	return id{x.Value.GetMeta().GetNamespace(), nameOf(x.Kind, x.Value.GetMeta())}
}

// Facts has all that pruning depends on.
type Facts struct {
	Selector spec.Selector
	// Selected has the objects of the manifests that match Selector, and Unselected has the others.
	Selected, Unselected []Object
	// Live has the stored objects in the namespaces of the manifests. In a dry run, it lacks the
	// changes from Selected.
	Live []Object
}

// Plan says what happens to the marked objects that have left the manifests.
type Plan struct {
	// Delete has the objects to delete first. DeleteLast has the Secrets and ConfigMaps, which
	// those objects may still use.
	Delete, DeleteLast []Object
	// Keep has the objects that pruning only names.
	Keep []Kept
}

// Kept is an object that pruning leaves to the user.
type Kept struct {
	Object
	// Why is a text for the user, such as "check/shop uses it".
	Why string
}

// neverPruned has the kinds whose deletion can destroy data, with the reason for the user.
var neverPruned = map[*kind.Kind]string{
	kind.PersistentVolumeClaim: "deleting a claim deletes its data",
	kind.StatefulSet:           "the pods of a StatefulSet may have data",
	kind.Pod:                   "a bare pod may have data",
}

// Prune decides which objects to delete. It keeps each ConfigMap and Secret that a remaining object
// uses, and each ServiceAccount that gives pull secrets to one. Prune fails if it can't find out
// whether such an object is in use.
func Prune(f Facts) (Plan, error) {
	var plan Plan
	var accounts, configs []Object
	for _, x := range f.leftovers() {
		account, _ := x.Value.(*musterv1.ServiceAccount)
		switch why := neverPruned[x.Kind]; {
		case why != "":
			plan.Keep = append(plan.Keep, Kept{x, why})
		case x.Kind == kind.Secret, x.Kind == kind.ConfigMap:
			configs = append(configs, x)
		case len(account.GetImagePullSecrets()) > 0:
			accounts = append(accounts, x)
		default:
			plan.Delete = append(plan.Delete, x)
		}
	}
	// A ServiceAccount that stays keeps its Secrets, so decide about the accounts first.
	unusedAccounts, err := plan.keepUsed(f, accounts)
	if err != nil {
		return Plan{}, err
	}
	plan.Delete = append(plan.Delete, unusedAccounts...)
	if plan.DeleteLast, err = plan.keepUsed(f, configs); err != nil {
		return Plan{}, err
	}
	return plan, nil
}

// keepUsed adds to p.Keep the candidates that are still in use after the deletions in p.Delete. It
// returns the others.
func (p *Plan) keepUsed(f Facts, candidates []Object) (unused []Object, err error) {
	if len(candidates) == 0 {
		return nil, nil
	}
	users, err := firstUsers(f.remaining(p.Delete))
	if err != nil {
		return nil, err
	}
	for _, x := range candidates {
		if user := users[x.id()]; user != "" {
			p.Keep = append(p.Keep, Kept{x, user + " uses it"})
		} else {
			unused = append(unused, x)
		}
	}
	return unused, nil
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
		isGiven := given[x.id()] || given[id{meta.GetNamespace(), r.Object}]
		if isMarked && f.Selector.Matches(r.Labels) && !isGiven && meta.GetOwner() == nil && meta.GetDeleteTime() == nil {
			found = append(found, x)
		}
	}
	return found
}

// remaining returns the objects that exist after the writes and the given deletions.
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
		if !ends && !written[x.id()] {
			objects = append(objects, x)
		}
	}
	return objects
}

// firstUsers maps each object that the given objects use to TYPE/NAME of its first user.
func firstUsers(objects []Object) (map[id]string, error) {
	users := map[id]string{}
	for _, x := range slices.Backward(objects) {
		value, err := x.Kind.FromProto(x.Value)
		if err != nil {
			return nil, fmt.Errorf("find the objects that %s uses: %w", x.Ref(), err)
		}
		for _, name := range usedBy(value) {
			users[id{x.id().namespace, name}] = x.Ref()
		}
	}
	return users, nil
}

// usedBy returns KIND/NAME of the ConfigMaps and Secrets that an object uses, and of the
// ServiceAccount whose pull secrets it inherits.
func usedBy(object spec.Object) (used []string) {
	add := func(kindName string, names ...string) {
		for _, name := range names {
			used = append(used, kindName+"/"+name)
		}
	}
	switch object := object.(type) {
	case *check.Check:
		add(spec.KindSecret, object.Spec.Probe.Secrets()...)
	case *spec.ServiceAccount:
		add(spec.KindSecret, object.ImagePullSecrets...)
	case spec.Workload:
		return usedBy(&spec.Pod{Spec: &object.Template().Spec})
	case *spec.Pod:
		for _, config := range object.Configs() {
			add(config.Kind, config.Name)
		}
		if len(object.Spec.ImagePullSecrets) == 0 {
			add(kind.ServiceAccount.Name, object.Spec.ServiceAccount())
		}
	}
	return used
}
