package plan

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/internal/model/spec"
)

// Quorum is the number of outposts on other Nodes that must fail to connect to a kubelet.
const Quorum = 2

// Targets has an entry for each Node whose kubelet is probed, by the Node's name.
type Targets map[string]Target

// Target is the state of the check of one kubelet.
type Target struct {
	// URL is what the outposts have probed.
	URL string
	// Down is the check's verdict, and Since is when the verdict began to hold.
	Down  bool
	Since time.Time
	Votes []Vote
}

// Vote is the vote of one outpost.
type Vote struct {
	Outpost  string
	Evidence Evidence
	// Since is the time of the first attempt in the series that led to the vote.
	Since time.Time
}

// Evidence is what a vote proves about a machine.
type Evidence string

// The kinds of evidence. Each value is a phrase that can follow an outpost's name.
const (
	NoEvidence Evidence = "has no result"
	// Reached includes a refused connection and a slow handshake, because only a running machine
	// causes those.
	Reached       Evidence = "reaches the machine"
	CannotConnect Evidence = "can't connect"
	// Denied means that the outpost's own rules forbid the address.
	Denied Evidence = "may not probe the address"
)

// TargetURL returns the URL at which the outposts probe a Node's kubelet. It returns "" for a Node
// without an IP address or a port.
//
// The kubelet ignores the query. It ties the votes to one Node, because a name or an address can
// pass to another machine.
func TargetURL(node *core.Node) string {
	port := node.Status.DaemonEndpoints.KubeletEndpoint.Port
	if port < 1 || port > 65535 {
		return ""
	}
	for _, kind := range []string{"InternalIP", "ExternalIP"} {
		for _, address := range node.Status.Addresses {
			ip, err := netip.ParseAddr(address.Address)
			if address.Type != kind || err != nil || ip.Zone() != "" {
				continue
			}
			query := url.Values{"node": {node.Metadata.Name}, "uid": {node.Metadata.UID}}
			return "https://" + net.JoinHostPort(ip.String(), strconv.Itoa(port)) + "/healthz?" + query.Encode()
		}
	}
	return ""
}

// MayBeFailing is a quick test before Targets.IsFailing. It needs no list of the Nodes.
func (t Target) MayBeFailing() bool {
	return t.Down || slices.ContainsFunc(t.Votes, func(vote Vote) bool { return vote.Evidence == CannotConnect || vote.Evidence == Denied })
}

// IsFailing reports whether a Node needs a decision. Its target is Down, or outposts of other Nodes
// have tried it and none reaches it.
func (all Targets) IsFailing(node string) bool {
	wasTried := all.hasVote(node, CannotConnect) || all.hasVote(node, Denied)
	return all[node].Down || (wasTried && !all.hasVote(node, Reached))
}

// IsMassLoss reports whether more than one Node, and more than a third of them, may be lost. The
// fault is then probably in the network.
func (all Targets) IsMassLoss() bool { return all.countLost() > max(1, len(all)/3) }

// countLost includes the Nodes whose votes are all missing. In a large outage, many Nodes are lost
// together with their voters.
func (all Targets) countLost() (count int) {
	for node, target := range all {
		isUnreached := len(target.Votes) > 0 && !all.hasVote(node, Reached) && !all.hasVote(node, Denied)
		if target.Down || isUnreached {
			count++
		}
	}
	return count
}

func (all Targets) hasVote(node string, evidence Evidence) bool {
	return len(all.votesOfOthers(node, evidence)) > 0
}

// votesOfOthers returns the votes for a Node that have this evidence, and come from the outposts of
// other Nodes.
func (all Targets) votesOfOthers(node string, evidence Evidence) (votes []Vote) {
	for _, vote := range all[node].Votes {
		_, hasNode := all[vote.Outpost]
		if hasNode && vote.Outpost != node && vote.Evidence == evidence {
			votes = append(votes, vote)
		}
	}
	return votes
}

// IsFailing is like Targets.IsFailing, but ignores the votes for an earlier Node or address.
func (f *Facts) IsFailing() bool { return f.isProbed() && f.Targets.IsFailing(f.Node.Metadata.Name) }

// IsReached reports whether an outpost whose vote counts reaches the Node's machine.
func (f *Facts) IsReached() bool { return len(f.witnesses(Reached)) > 0 }

func (f *Facts) isProbed() bool { return f.target().URL != "" && f.target().URL == TargetURL(&f.Node) }

func (f *Facts) target() Target { return f.Targets[f.Node.Metadata.Name] }

// witnesses returns the votes with this evidence that count for the Node.
func (f *Facts) witnesses(evidence Evidence) []Vote {
	if !f.isProbed() {
		return nil
	}
	return slices.DeleteFunc(f.Targets.votesOfOthers(f.Node.Metadata.Name, evidence), func(vote Vote) bool {
		_, isOurs := f.Outposts[vote.Outpost]
		return !isOurs
	})
}

// failingSince returns when the Node's current failure began. It needs a witness that can't
// connect.
//
// Each source alone can be too early. One outpost may have failed for hours, and a new leader may
// have missed a short recovery. An overloaded kubelet may have failed long before its machine died.
func (f *Facts) failingSince() time.Time {
	first := slices.MinFunc(f.witnesses(CannotConnect), func(a, b Vote) int { return a.Since.Compare(b.Since) })
	return spec.Later(spec.Later(first.Since, f.target().Since), f.ReachedUntil)
}

// DescribeVotes returns a text such as "node-1 can't connect, node-2 reaches the machine (not
// counted)".
func (f *Facts) DescribeVotes() string {
	var parts []string
	for _, vote := range f.target().Votes {
		part := vote.Outpost + " " + string(vote.Evidence)
		if vote.Evidence != NoEvidence && !slices.Contains(f.witnesses(vote.Evidence), vote) {
			part += " (not counted)"
		}
		parts = append(parts, part)
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, ", ")
}
