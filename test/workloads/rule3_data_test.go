package workloads

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

var (
	claimHasData       = newSituation("rule 3: a pod starts, and its claim has data")
	earlierDataAbsent  = newSituation("rule 3: a pod starts on an empty claim, and a forgotten claim with that name has data")
	earlierDataReturns = newSituation("rule 3: a node is back with the data of a forgotten claim")
	replicaLeavesData  = newSituation("rule 3: the pod of a StatefulSet starts away from its hostPath")
	podLeavesData      = newSituation("rule 3: a pod starts away from the hostPath of an earlier pod")
)

// dataRule compares the place where a pod starts with the places that really have its data.
type dataRule struct {
	*world
	// hostData has the last writer of each hostPath. The key is the pod's name in a StatefulSet,
	// and otherwise empty.
	hostData map[string]hostWrite
}

type hostWrite struct {
	machine *machine
	// restores is the number of restores before the write.
	restores int
}

// warned reports whether one warning has all the given words.
func (r *dataRule) warned(words ...string) bool {
	return slices.ContainsFunc(r.messages, func(m message) bool {
		return m.warning && !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(m.text, word) })
	})
}

func (r *dataRule) podStarts(p *pod) {
	if r.storage == inHostPath && r.kind != spec.KindDaemonSet {
		r.startsOnHostPath(p)
	}
	for _, name := range p.Spec.Claims() {
		c := named(r.claims, name)
		for _, m := range r.machines {
			if m.volumes[c.UID] != "" {
				r.require(claimHasData, m == p.machine, "%s is on %s, and its data on %s", p.Name, p.machine.name, m.name)
			}
		}
	}
}

// claimPlaced judges the choice of a node for a claim without data. Only an absent node can hide
// earlier data, and muster must wait for such a node if it knows it.
func (r *dataRule) claimPlaced(c *claim, p *pod) {
	for _, m := range r.machines {
		if p.machine.volumes[c.UID] == "" && len(r.earlierData(c, m)) > 0 {
			excused := r.node(m.name) == nil || !m.on && p.riskAccepted
			r.require(earlierDataAbsent, excused, "%s does not wait for the data on %s", p.Name, m.name)
		}
	}
}

func (r *dataRule) startsOnHostPath(p *pod) {
	key := p.Labels[spec.LabelPodName]
	last, exists := r.hostData[key]
	r.hostData[key] = hostWrite{p.machine, r.restores}
	if !exists || last.machine == p.machine {
		return
	}
	// Other pods have no identity, and a restore forgets the last node. The warning of apply can
	// name only the path.
	r.require(podLeavesData, r.warned(hostPath, "another node"), "no warning names %s", hostPath)
	if r.kind == spec.KindStatefulSet && last.restores == r.restores {
		names := func(m message) bool {
			return m.warning && m.about == p.Name && strings.Contains(m.text, hostPath+" stays on node "+last.machine.name)
		}
		r.require(replicaLeavesData, slices.ContainsFunc(r.messages, names), "no warning about %s names %s", p.Name, last.machine.name)
	}
}

// earlierData returns the UIDs of the other claims with the same name that have data on a machine,
// and that the user has not deleted.
func (r *dataRule) earlierData(c *claim, m *machine) (uids []string) {
	for uid, name := range m.volumes {
		if uid != c.UID && name == c.Key().String() && !slices.Contains(r.released, uid) {
			uids = append(uids, uid)
		}
	}
	return uids
}

// check requires a warning for each claim that is in use although a connected node has earlier
// data. If there are several such directories, muster names one at a time.
func (r *dataRule) check() {
	for _, c := range r.claims {
		var visible, warned bool
		for _, m := range r.machines {
			for _, uid := range r.earlierData(c, m) {
				visible = visible || m.on
				warned = warned || r.warned(m.name, "volumes/"+uid+" ")
			}
		}
		if visible && c.volume != nil {
			r.require(earlierDataReturns, warned, "no warning names the node and the directory for %s", c.Name)
		}
	}
}
