package discovery

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/targetlist"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
)

func nodesCommand(env cli.Env) *cobra.Command {
	return withSource(env, &cobra.Command{
		Use: "nodes --name NAME", Args: cobra.NoArgs, Short: "Let muster's nodes ping each other",
		Long:    "Keep a check for each node that is no outpost. Five other nodes send it five echo requests in each attempt.",
		Example: "  muster discover nodes --name mesh",
	}, func([]string) (source, error) { return readNodes, nil })
}

func readNodes(ctx context.Context, r *round) error {
	return r.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		nodes, _, err := object.ListAll[*musterv1.Node](ctx, c, kind.Node, kind.Request{})
		r.addNodes(nodes)
		return err
	})
}

// addNodes adds one ICMP check for each node. It skips outposts, which are agents that only probe targets and run no pods.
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
