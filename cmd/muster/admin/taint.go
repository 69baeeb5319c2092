package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

func taintCommand(o *command.Options) *cobra.Command {
	overwrite := false
	cmd := &cobra.Command{
		Use: "taint nodes NODE… KEY=VALUE:EFFECT… | KEY[:EFFECT]-…", Short: "Update the taints of nodes",
		Long: `Add taints to nodes, or remove them with a trailing "-". The value is optional.

For pods that do not tolerate the taint, NoSchedule excludes the node and PreferNoSchedule makes it the last choice.
NoExecute also moves running pods away, after their tolerationSeconds if set.`,
		Example: "  muster taint nodes node-1 gpu=yes:NoSchedule\n  muster taint node/node-1 gpu-",
		RunE: func(cmd *cobra.Command, args []string) error {
			nodes, changes, err := parseTaints(args)
			if err != nil {
				return err
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				for _, name := range nodes {
					if err := setTaints(ctx, o, c, name, changes, overwrite); err != nil {
						return err
					}
				}
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&overwrite, "overwrite", false, "replace the value of a taint with the same key and effect")
	o.ConnectFlags(cmd)
	cmd.ValidArgsFunction = command.CompleteObjects(o)
	return cmd
}

// taintChange is a request to add or remove one taint. If a removal has an empty Effect, it removes
// all taints with the given key.
type taintChange struct {
	spec.Taint
	remove bool
}

// removesAllEffects reports whether the change removes all taints with its key.
func (c taintChange) removesAllEffects() bool { return c.remove && c.Effect == "" }

// appliesTo reports whether the change replaces or removes a taint.
func (c taintChange) appliesTo(t spec.Taint) bool {
	matchesEffect := t.Effect == c.Effect || c.removesAllEffects()
	return t.Key == c.Key && matchesEffect
}

// parseTaints splits args into node names and taint changes.
func parseTaints(args []string) (nodes []string, changes []taintChange, err error) {
	// Find the first argument that is a taint. A taint contains "=" or ":", or ends in "-". A node
	// name never does.
	first := slices.IndexFunc(args, func(a string) bool { return strings.ContainsAny(a, "=:") || strings.HasSuffix(a, "-") })
	if first < 0 {
		return nil, nil, cli.Usagef("a taint is missing: KEY=VALUE:EFFECT, or KEY- to remove one")
	}
	objects, err := command.ParseNames(args[:first])
	if err != nil {
		return nil, nil, err
	}
	for _, obj := range objects {
		if obj.Kind != kind.Node || obj.Name == "" {
			return nil, nil, cli.Usagef("taint: want nodes NAME or node/NAME")
		}
		nodes = append(nodes, obj.Name)
	}
	for _, a := range args[first:] {
		change, err := parseTaint(a)
		if err != nil {
			return nil, nil, err
		}
		for _, other := range changes {
			if change.appliesTo(other.Taint) || other.appliesTo(change.Taint) {
				return nil, nil, cli.Usagef("%s: conflicts with another argument for the same taint", a)
			}
		}
		changes = append(changes, change)
	}
	return nodes, changes, nil
}

func parseTaint(word string) (taintChange, error) {
	text, remove := strings.CutSuffix(word, "-")
	head, effect, hasEffect := strings.Cut(text, ":")
	key, value, _ := strings.Cut(head, "=")
	change := taintChange{Taint: spec.Taint{Key: key, Value: value, Effect: spec.TaintEffect(effect)}, remove: remove}
	switch change.Effect {
	case spec.NoSchedule, spec.PreferNoSchedule, spec.NoExecute:
	case "":
		if hasEffect || !remove {
			return change, cli.Usagef("%s: an effect is missing: KEY=VALUE:EFFECT with NoSchedule, PreferNoSchedule or NoExecute", word)
		}
	default:
		return change, cli.Usagef("%s: want the effect NoSchedule, PreferNoSchedule or NoExecute", word)
	}
	if key == "" {
		return change, cli.Usagef("%s: a key is missing: KEY=VALUE:EFFECT", word)
	}
	return change, nil
}

func setTaints(ctx context.Context, o *command.Options, c *object.Client, name string, changes []taintChange, overwrite bool) error {
	var done string
	_, err := object.Edit(ctx, c, object.Ref{Kind: kind.Node, Namespace: "", Name: name}, func(n *musterv1.Node) error {
		taints, err := wire.TaintsFromProto(n.GetTaints())
		if err == nil {
			taints, done, err = changeTaints(taints, changes, overwrite)
		}
		if err != nil {
			return fmt.Errorf("node/%s: %w", name, err)
		}
		n.Taints = wire.TaintsToProto(taints)
		return nil
	})
	if err == nil {
		fmt.Fprintf(o.Env.Stdout, "node/%s %s\n", name, done)
	}
	return err
}

// changeTaints applies the changes to a copy of taints. It returns the copy and a word for the
// output, such as "tainted". After an error, the copy must not be used.
func changeTaints(taints []spec.Taint, changes []taintChange, overwrite bool) (out []spec.Taint, done string, err error) {
	out = slices.Clone(taints)
	added, removed := false, false
	var wrong []error
	for _, c := range changes {
		at := slices.IndexFunc(out, c.appliesTo)
		switch {
		case c.remove && at < 0:
			what := c.Key
			if c.Effect != "" {
				what += ":" + string(c.Effect)
			}
			wrong = append(wrong, fmt.Errorf("taint %q not found", what))
		case c.remove:
			out = slices.DeleteFunc(out, c.appliesTo)
			removed = true
		case at < 0:
			out = append(out, c.Taint)
			added = true
		case out[at] == c.Taint:
			added = true
		case !overwrite:
			wrong = append(wrong, fmt.Errorf("has the taint %s already: pass --overwrite to change its value", out[at]))
		default:
			out[at] = c.Taint
			added = true
		}
	}
	switch {
	case added && removed:
		done = "modified"
	case removed:
		done = "untainted"
	default:
		done = "tainted"
	}
	return out, done, errors.Join(wrong...)
}
