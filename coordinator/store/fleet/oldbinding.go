package fleet

import (
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// Stuck returns a message if a pod can neither leave its node nor be removed until a user acts. The
// message gives the reason and the command to run. For any other pod, Stuck returns "".
func Stuck(v *store.View, p *Pod) string {
	switch n, _ := LookupNode(v, p.Node()); {
	case Withheld(v, p):
		return p.WithheldReason()
	case n.Verdict() != spec.VerdictLost || p.Phase().Final():
	case !p.Deleting():
		return p.StayReason()
	case p.Binding.LateWrites, p.Binding.Class == spec.Stay && !p.EndsWithNode():
		return "it may still run, or have cached writes, on the lost node " + p.Node() + p.giveUp()
	}
	return ""
}

// giveUp returns the end of a message, with the command that removes a pod from its lost node.
func (p *Pod) giveUp() string {
	return fmt.Sprintf(": start that node, or run \"muster delete pod %s --allow-second-copy -n %s\" once you know that it is switched off",
		p.Name, p.Namespace)
}

// StayReason explains why a bound pod waits on a lost node, or returns "" if it does not wait. The
// pod waits if it needs the user's consent (see ConsentReason), or if the node may still send
// cached writes to a shared volume.
func (p *Pod) StayReason() string {
	if why := p.ConsentReason(); why != "" || !p.Binding.LateWrites {
		return why
	}
	return fmt.Sprintf("node %s may still send cached writes to the pod's shared volume, so the pod waits for the coordinator's "+
		"--storage-fence-command: without one, run \"muster move %s --accept-risk -n %s\" once the node is switched off or has lost its "+
		"access to the storage", p.Node(), p.Name, p.Namespace)
}

// ConsentReason explains why a bound pod needs the user's consent to leave a lost node. It returns
// "" if no consent is needed.
//
// A pod needs consent if its failover class is "stay". It also needs consent if it must not run
// twice, but was not started with the class "fenced". Only pods of that class are killed when the
// node's lease expires. A pod that is tied to its node (see Pinned) can't leave at all.
func (p *Pod) ConsentReason() string {
	why := ""
	switch class, current := p.FailoverClass(), p.Binding.Class; {
	case p.RunsOnce() && (current != spec.Fenced || class == spec.Stay):
		return fmt.Sprintf("the pod has restartPolicy Never and may still run: \"muster move %s --accept-risk -n %s\" marks it as Failed, "+
			"once you know that it no longer runs", p.Name, p.Namespace)
	case p.OwnerRules().PerNode:
		return "the pod belongs to a " + p.Owner.Kind + ", so it waits for node " + p.Node() + " and never moves" + p.giveUp()
	case p.HasLocalClaim() && !p.RunsOnce():
		return "the pod has a local volume claim (" + strings.Join(p.Spec.Claims(), ", ") + "), so it waits for node " + p.Node() + p.giveUp() +
			`; "muster why" then says how its replacement can begin without data`
	case p.Pinned() && !p.RunsOnce():
		return "the pod has spec.nodeName, so it waits for node " + p.Node() + " and never moves" + p.giveUp()
	case len(p.LocalData()) > 0:
		why = "the pod's failover class is stay, and a move leaves its data in " + strings.Join(p.LocalData(), ", ") + " behind"
	case class == spec.Stay:
		why = "the pod's failover class is stay"
	case class == spec.Fenced && current != spec.Fenced:
		why = fmt.Sprintf("the pod was started with the failover class %s, so it may still run on node %s", current, p.Node())
	default:
		return ""
	}
	return fmt.Sprintf("%s: run \"muster move %s --accept-risk -n %s\" once you know that the old instance is dead", why, p.Name, p.Namespace)
}

// OldBinding is a binding that was replaced, or whose pod was deleted. Its processes may still be
// running.
type OldBinding struct {
	Key   store.Key
	Epoch int64
	*spec.Binding
}

// updateOldBindings updates s.OldBindings and s.oldByOwner with the store's changes between the
// earlier view and v.
func (s *Index) updateOldBindings(v, earlier *store.View) {
	for k := range v.Since(earlier, store.Bindings) {
		name, epoch, ok := k.OldBinding()
		if !ok {
			continue
		}
		if b, _, ok := store.Get[*spec.Binding](earlier, k); ok {
			s.OldBindings[name] = slices.DeleteFunc(s.OldBindings[name], func(o OldBinding) bool { return o.Epoch == epoch })
			if len(s.OldBindings[name]) == 0 {
				delete(s.OldBindings, name)
			}
			delete(s.oldByOwner[b.Owner], k)
			if len(s.oldByOwner[b.Owner]) == 0 {
				delete(s.oldByOwner, b.Owner)
			}
		}
		if b, _, ok := store.Get[*spec.Binding](v, k); ok {
			o := OldBinding{k, epoch, b}
			s.OldBindings[name] = append(s.OldBindings[name], o)
			if b.Owner != "" {
				if s.oldByOwner[b.Owner] == nil {
					s.oldByOwner[b.Owner] = map[store.Key]OldBinding{}
				}
				s.oldByOwner[b.Owner][k] = o
			}
		}
	}
}

// BlockingBindings returns the old bindings whose processes must stop before p can be bound. It
// returns nil unless p.SingleInstance.
// The result has the old bindings with p's name. If p's Deployment uses the Recreate strategy, the
// result also has the old bindings of the Deployment's other pods.
func (s *Index) BlockingBindings(p *spec.Pod) []OldBinding {
	if len(s.OldBindings) == 0 || !p.SingleInstance() {
		return nil
	}
	all := slices.Clone(s.OldBindings[p.Key()])
	if d, ok := Owner(s.View, p).(*spec.Deployment); !ok || d.Spec.Strategy.Type != spec.Recreate {
		return all
	}
	for k, o := range s.oldByOwner[p.Owner.UID] {
		if name, _, _ := k.OldBinding(); name != p.Key() {
			all = append(all, o)
		}
	}
	return all
}

// WaitReason returns a message for the user if p cannot be bound yet because an earlier instance
// may still be running. Otherwise, it returns "".
func (s *Index) WaitReason(p *spec.Pod) string {
	before := s.BlockingBindings(p)
	if len(before) == 0 {
		return ""
	}
	var nodes []string
	for _, o := range before {
		nodes = append(nodes, o.Node)
	}
	slices.Sort(nodes)
	return fmt.Sprintf("an earlier instance may still run on %s: wait until the agent there has stopped it, or run "+
		"\"muster move %s --accept-risk -n %s\" once you know that it is dead",
		strings.Join(slices.Compact(nodes), ", "), p.Name, p.Namespace)
}
