// Package claims has the rules for volume claims. It does no I/O: package leader collects the
// facts, and writes the results.
//
// claims.go decides on which nodes a pod's claims let it run, or why the pod must wait. bind.go
// decides what the pod's binding records about its claims. release.go decides which node deletes
// the data of a deleted claim.
package claims

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// Claim is a volume claim with the facts about its data.
type Claim struct {
	*spec.PersistentVolumeClaim
	// Volume is nil until a pod with the claim is bound.
	Volume *spec.PersistentVolume
	// Lost is true if the node of Volume no longer has the data.
	Lost bool
	// Rivals has the other bound pods that can still use the claim. It is empty if many nodes may
	// use the claim.
	Rivals []Rival
	// Users has all other bound pods that refer to the claim, including finished ones. They delay
	// the claim's deletion. The caller may leave the field empty while the claim is not being
	// deleted.
	Users []Rival
	// NodeLost is true if the node that has the claim's data (see DataNode) is Lost.
	// NodeCordoned is true if that node is cordoned.
	NodeLost, NodeCordoned bool
	// Earlier is the data that a node still has of an earlier claim with the same name, or zero.
	// The store has no record of that claim, for example because it was created after the snapshot
	// that was restored.
	Earlier struct{ Node, UID string }

	// The remaining fields matter only without a Volume.

	// Restored is true if the claim may come from a snapshot. A pod may have used it after the
	// snapshot was taken.
	Restored bool
	// FoundOn is a node that reports the claim's data, or "".
	FoundOn string
}

// DataNode returns the node that has the data of a local claim, or "".
func (c *Claim) DataNode() string {
	if c.Volume != nil {
		return c.Volume.Node
	}
	return c.FoundOn
}

// Warning returns a message if the claim has got a new volume, although a node still has the data
// of an earlier claim with the same name. Otherwise it returns "".
func (c *Claim) Warning() string {
	if c.Volume == nil || c.Earlier.Node == "" {
		return ""
	}
	return fmt.Sprintf("Node %s has data of an earlier claim with the name %q, which no pod uses. It is in volumes/%s below the agent's "+
		"data directory: copy what you need, delete that directory, and restart the agent", c.Earlier.Node, c.Name, c.Earlier.UID)
}

// Rival is a pod that uses a claim.
type Rival struct {
	Name, Node string
	// Withheld is set if the pod was bound to a previous agent of its node, and is kept from the
	// current one. It explains why the pod waits. See fleet.Pod.Withheld.
	Withheld string
	// Stuck is true if the pod can't stop without a user's command.
	Stuck bool
}

// Node is a node that may store the data of claims.
type Node struct {
	Name string
	// Info is nil until an agent registers the node. Input.Nodes and similar sequences never
	// contain such a node.
	Info  *spec.NodeInfo
	Ready bool
	// Restored is true if Info comes from a snapshot.
	Restored bool
}

// Input is what the placement of one pod's claims depends on.
type Input struct {
	Pod *spec.Pod
	// Claims has the pod's claims that exist, by name.
	Claims map[string]*Claim
	// Nodes is sorted by name.
	Nodes iter.Seq[Node]
	// MayStartEmpty is true if a user has accepted the risk that Set.InDoubt describes.
	MayStartEmpty bool
}

// Set has a pod's claims, and the constraints that they put on its placement.
type Set struct {
	All []*Claim
	// Node is the only node that can provide the claims, or "".
	Node string
	// Shared is true if a claim needs a shared directory. SharedID identifies that directory, if
	// there is one.
	Shared   bool
	SharedID string
	// NewVolumes counts the local claims without a Volume.
	NewVolumes int
	// Missing explains that the pod can't be bound because one of its claims does not exist.
	// Blocked explains any other reason why a claim keeps the pod from being bound. Both may be
	// empty.
	Missing, Blocked string
	// Remedy is the end of the message for a pod that does not fit on Node. It may be empty.
	Remedy string
	// InDoubt is true if a new claim may have data on a node that has not connected since a
	// restore. The pod then waits, unless a user accepts the risk of starting without that data.
	InDoubt bool
}

// WaitReason explains why the pod can't be bound now, or returns "" if its claims allow that.
func (s *Set) WaitReason() string {
	if s.Blocked != "" {
		return s.Blocked
	}
	return s.Missing
}

// Resolve combines the constraints of a pod's claims.
func Resolve(in Input) (s Set) {
	for _, name := range in.Pod.Spec.Claims() {
		c := in.Claims[name]
		if c == nil {
			s.Missing = fmt.Sprintf(`persistentvolumeclaim %q not found: create it with "muster apply -f FILE"`, name)
			continue
		}
		if why := s.add(c, in); why != "" {
			s.Blocked = fmt.Sprintf("persistentvolumeclaim %q %s", name, why)
		}
	}
	if s.Shared && s.SharedID == "" {
		s.SharedID = commonSharedID(in.Nodes)
	}
	return s
}

// add adds the constraints of one claim. It returns why the pod can't use the claim now, or "".
func (s *Set) add(c *Claim, in Input) (why string) {
	var node string
	if c.Spec.Shared() {
		node, why = s.addShared(c)
	} else {
		node, why = s.addLocal(c, in)
	}
	s.All = append(s.All, c)
	s.Node = cmp.Or(s.Node, node)
	switch {
	case c.Deleting():
		return "is being deleted" + c.usedBy(c.Users)
	case node != "" && node != s.Node:
		return "is on node " + node + ", but another claim of the pod is on node " + s.Node + changeClaims
	case why == "" && c.onePod() && len(c.Rivals) > 0:
		return "has the access mode ReadWriteOncePod" + c.usedBy(c.Rivals)
	}
	return why
}

// addShared returns the node on which other pods use a shared claim, and why the pod must wait.
// Both may be empty.
func (s *Set) addShared(c *Claim) (node, why string) {
	s.Shared = true
	if c.Volume != nil {
		if s.SharedID != "" && s.SharedID != c.Volume.SharedID {
			why = "is in another shared directory than another claim of the pod" + changeClaims
		}
		s.SharedID = c.Volume.SharedID
	}
	for _, rival := range c.Rivals {
		// If Withheld is set, the other pod was bound to a previous agent of its node. The node's
		// name may now belong to another machine. So the new pod must wait, and must not follow the
		// other pod to that node.
		if rival.Withheld != "" {
			why = "is in use by pod " + rival.Name + ": " + rival.Withheld
		} else if !c.onePod() {
			node = rival.Node
		}
	}
	return node, why
}

// addLocal returns the node that has a local claim's data, and why the pod must wait. Both may be
// empty.
func (s *Set) addLocal(c *Claim, in Input) (node, why string) {
	node = c.DataNode()
	if c.NodeLost {
		s.Remedy = "; start node " + node + c.orGiveUp()
	} else if c.NodeCordoned {
		s.Remedy = `; run "muster uncordon ` + node + `"`
	}
	if c.Volume != nil {
		if c.Lost {
			why = "has lost its data on node " + node + ": bring the data back" + c.orGiveUp()
		}
		return node, why
	}
	s.NewVolumes++
	switch {
	case c.FoundOn != "":
		return c.FoundOn, ""
	case c.Restored:
		return "", "may have data from before the restore, but no node reports it: start that node" + c.orGiveUp()
	case c.Earlier.Node != "":
		return "", fmt.Sprintf("is new, but node %s has data of an earlier claim with this name: rename volumes/%s to volumes/%s "+
			"or delete it, and restart the agent", c.Earlier.Node, c.Earlier.UID, c.UID)
	}
	absent := firstNode(in.Nodes, func(n Node) bool { return n.Restored })
	s.InDoubt = absent != ""
	if !s.InDoubt || in.MayStartEmpty {
		return "", ""
	}
	return "", fmt.Sprintf("is new, but node %s has not connected since the restore, and may have data with that name: start or delete "+
		"that node, or run \"muster move %s --accept-risk -n %s\" to begin without data", absent, in.Pod.Name, in.Pod.Namespace)
}

// changeClaims is the remedy for claims that no node can provide together.
const changeClaims = `: remove one of them from the manifest, and run "muster apply -f FILE"`

// orGiveUp returns the end of a message, with the command that gives up the claim's data.
func (c *Claim) orGiveUp() string {
	return fmt.Sprintf(`, or run "muster delete pvc %s --wait=false -n %s" to begin without data`, c.Name, c.Namespace)
}

// usedBy returns the end of a message, with the command that deletes the given users of the claim.
func (c *Claim) usedBy(pods []Rival) string {
	if len(pods) == 0 {
		return ""
	}
	var names []string
	var flag, condition string
	for _, p := range pods {
		names = append(names, p.Name)
		if p.Stuck {
			flag = " --allow-second-copy"
			condition = " once you know that the old instance on node " + p.Node + " is dead"
		}
	}
	return fmt.Sprintf(`, and another pod still uses it: run "muster delete pod %s%s -n %s"%s`,
		strings.Join(names, " "), flag, c.Namespace, condition)
}

func (c *Claim) onePod() bool { return slices.Contains(c.Spec.AccessModes, spec.ReadWriteOncePod) }

// firstNode returns the name of the first node that matches, or "".
func firstNode(nodes iter.Seq[Node], matches func(Node) bool) string {
	for n := range nodes {
		if matches(n) {
			return n.Name
		}
	}
	return ""
}

// commonSharedID returns the ID of the shared directory that most nodes report, or "". New claims
// are created there. If a few nodes report another ID, the shared file system is probably not
// mounted on them.
func commonSharedID(nodes iter.Seq[Node]) (common string) {
	counts := map[string]int{}
	for n := range nodes {
		id := n.Info.Shared.ID
		if id == "" {
			continue
		}
		counts[id]++
		if counts[id] > counts[common] {
			common = id
		}
	}
	return common
}
