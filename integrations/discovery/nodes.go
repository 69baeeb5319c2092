package discovery

import (
	"cmp"
	"context"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/discovery/targetlist"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
)

// Nodes is a [Source] that gives an ICMP check for each of muster's nodes that is no outpost.
type Nodes struct{}

func (Nodes) open() (reader, error) { return readNodes, nil }

func readNodes(ctx context.Context, r *round) error {
	return r.withClient(func(c *object.Client) error {
		nodes, _, err := object.ListAll[*musterv1.Node](ctx, c, kind.Node, kind.Request{})
		r.addNodes(nodes)
		return err
	})
}

// addNodes adds one ICMP check for each node. It skips outposts, which are agents that only probe
// targets and run no pods.
func (r *round) addNodes(nodes []*musterv1.Node) {
	r.listed("nodes", len(nodes))
	mesh := r.template.Spec
	if !mesh.From.EachNode {
		mesh.From.Nodes = cmp.Or(mesh.From.Nodes, 5)
	}
	mesh.Probe.ICMP = cmp.Or(mesh.Probe.ICMP, &check.ICMP{Count: 5})
	for _, node := range nodes {
		address := node.GetInfo().GetAddress()
		o := origin{name: r.checkName(node.Meta.Name), title: "node/" + node.Meta.Name, labels: node.Meta.Labels, spec: mesh}
		o.targets = []string{targetlist.URL("icmp", address)}
		switch {
		case node.GetInfo().GetOutpost():
		case address == "":
			r.keep(o, "it has not reported its address")
		default:
			r.add(o)
		}
	}
}
