package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/excerpt"
)

// reason identifies the filter that rejects a node.
type reason int

// These are the reasons for rejecting a node, in the order in which the filters run. Long-term
// reasons come before temporary reasons.
const (
	fits reason = iota
	notNamed
	noPods
	noVolume
	noSharedDir
	otherSharedDir
	notReady
	shuttingDown
	cannotStart
	cordoned
	noNetwork
	networkUnavailable
	noImages
	noMounts
	notRoot
	noPrivilege
	noCommand
	noNodeUsers
	noOwnUsers
	noPodNetwork
	noRight
	noImageSpace
	noHostPath
	noHostPorts
	notSelected
	notMatched
	tainted
	hostRefused
	portReserved
	tooManyVolumes
	excluded
	full
	portTaken
	noCPU
	noMemory
	antiAffinityConflict
	existingAntiAffinity
	affinityUnmet
	noDomain
	skewed
	reasons
)

var texts = [reasons]string{
	noPods:               "only for checks (--no-pods)",
	notReady:             "not ready",
	shuttingDown:         "shutting down",
	networkUnavailable:   "whose pod network is unavailable",
	cordoned:             "cordoned",
	excluded:             "that the pod is leaving",
	noNetwork:            "without a pod CIDR yet",
	noImages:             "refusing images (--images=refuse)",
	noMounts:             "without mount namespaces",
	notRoot:              "whose agent is not root",
	noPrivilege:          "without --allow-privileged-pods",
	noHostPorts:          "without a pod network, so without host ports",
	portTaken:            "with a host port conflict",
	notSelected:          "without the labels of nodeSelector",
	notMatched:           "not matched by node affinity",
	full:                 "at the pod limit",
	noSharedDir:          "without a working --shared-volume-dir",
	otherSharedDir:       "with another --shared-volume-dir than that of the pod's claims",
	tooManyVolumes:       "at the volume limit",
	noCPU:                "insufficient cpu",
	noMemory:             "insufficient memory",
	antiAffinityConflict: "excluded by pod anti-affinity",
	existingAntiAffinity: "excluded by the anti-affinity of existing pods",
	affinityUnmet:        "not matched by pod affinity",
	noCommand:            "ignoring images (--images=ignore) while a container has no command",
	noNodeUsers:          "without a root agent for spec.hostUsers: true",
	noOwnUsers:           "without --images=run for spec.hostUsers: false",
	noPodNetwork:         "without a pod network for spec.securityContext.sysctls",
	noDomain:             "without the labels of topologySpreadConstraints",
	skewed:               "beyond maxSkew of topologySpreadConstraints",
}

// missing lists the reasons for rejecting a node that lacks a feature. The index is the feature's
// bit position in a Need value.
var missing = [...]reason{noImages, noMounts, notRoot, noPrivilege, noPrivilege, noCommand, noNodeUsers, noOwnUsers, noPodNetwork}

// These constants limit the length of the message that explains why a pod does not fit.
const (
	// maxTaint is the maximum number of bytes that are printed for one taint.
	maxTaint = 80
	// maxParts is the maximum number of reasons in the message.
	maxParts = 6
)

// nodeSpecific reports whether the message for r includes details of the rejected node.
func (r reason) nodeSpecific() bool {
	return slices.Contains([]reason{tainted, cannotStart, noImages, noImageSpace, hostRefused, portReserved, noRight, noHostPath}, r)
}

// text describes the reason in a few words. The node n is required only if r.nodeSpecific returns
// true, and may otherwise be nil.
func (r reason) text(n *node, p *Pod) string {
	switch {
	case r == notNamed:
		return "not named " + p.NodeName + " (spec.nodeName)"
	case r == noVolume && p.Shared:
		return "unable to use the pod's volume claims, which are tied to " + p.VolumeNode
	case r == noVolume:
		return "without the data of the pod's volume claims, which is on " + p.VolumeNode
	case r == noPrivilege:
		return texts[r] + " for " + p.Privilege
	case r == noRight:
		return n.Rights.Refusal(p.Rights)
	case r == noHostPath:
		return "without --host-path-allow for " + p.HostPaths[slices.IndexFunc(p.HostPaths, n.forbidsHostPath)]
	case r == cannotStart:
		return "can't start pods: " + n.CannotStart
	case r == noImages && n.NoImages != "":
		return "can't run images (" + n.NoImages + ")"
	case r == noImageSpace:
		return "with no space left for image " + n.noSpaceFor(p)
	case r == hostRefused:
		return "refusing " + n.hostRefusal(p)
	case r == portReserved:
		return "with host " + n.ReservedPorts.Conflict(p.HostPorts...)
	case r != tainted:
		return texts[r]
	}
	return "untolerated taint {" + excerpt.Truncate(n.untolerated(p).String(), maxTaint) + "}"
}

// tally counts rejected nodes by reason.
type tally struct {
	counts [reasons]int
	// byText is used instead of counts if the reason's message differs between nodes, as for an
	// untolerated taint.
	byText map[reasonText]int
}

type reasonText struct {
	reason reason
	text   string
}

func (t *tally) add(r reason, n *node, p *Pod) {
	if !r.nodeSpecific() {
		t.counts[r]++
		return
	}
	if t.byText == nil {
		t.byText = map[reasonText]int{}
	}
	t.byText[reasonText{r, r.text(n, p)}]++
}

// explain returns a message that lists why the nodes were rejected for p, with the most frequent
// reasons first.
func (t *tally) explain(nodes int, p *Pod) string {
	if nodes == 0 {
		return "0/0 nodes fit: there are no nodes"
	}
	type part struct {
		nodes int
		reasonText
	}
	var parts []part
	for r, n := range t.counts {
		// If spec.nodeName names an existing node, all other nodes are rejected with the reason
		// notNamed. Leave them out of the message, because the user only needs to know why the
		// named node does not fit.
		if reason(r) == notNamed && n == nodes-1 {
			nodes = 1
		} else if n > 0 {
			parts = append(parts, part{n, reasonText{reason(r), reason(r).text(nil, p)}})
		}
	}
	for what, n := range t.byText {
		parts = append(parts, part{n, what})
	}
	slices.SortFunc(parts, func(a, b part) int {
		return cmp.Or(cmp.Compare(b.nodes, a.nodes), cmp.Compare(a.reason, b.reason), cmp.Compare(a.text, b.text))
	})
	var b strings.Builder
	fmt.Fprintf(&b, "0/%d nodes fit", nodes)
	separator, rest := ": ", 0
	for i, p := range parts {
		if i >= maxParts {
			rest += p.nodes
			continue
		}
		fmt.Fprintf(&b, "%s%d %s", separator, p.nodes, p.text)
		separator = ", "
	}
	if rest > 0 {
		fmt.Fprintf(&b, ", %d for other reasons", rest)
	}
	return b.String()
}
