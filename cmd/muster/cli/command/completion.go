package command

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// CompleteObjects returns a shell completion function for the arguments "TYPE NAME...", as in "pods
// web".
func CompleteObjects(o *Options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective) {
		if len(args) == 0 {
			return TypeNames(), cobra.ShellCompDirectiveNoFileComp
		}
		k, err := KindOf(args[0])
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.completeNames(cmd.Context(), k), cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteRefs returns a shell completion function for one argument TYPE/NAME, of one of the given
// kinds.
func CompleteRefs(o *Options, kinds ...*kind.Kind) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		word, _, hasType := strings.Cut(toComplete, "/")
		if !hasType {
			types := output.Map(kinds, func(k *kind.Kind) string { return k.Singular() + "/" })
			return types, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveNoSpace
		}
		k, err := KindOf(word)
		if err != nil || !slices.Contains(kinds, k) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		// Several alerts can have one name.
		names := slices.Compact(o.completeNames(cmd.Context(), k))
		return output.Map(names, func(name string) string { return word + "/" + name }), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeNames returns the names of the objects of one kind, for shell completion. It returns nil
// if the request fails or takes more than two seconds.
func (o *Options) completeNames(ctx context.Context, k *kind.Kind) []string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var items []object.Item
	// Ignore the error, because a shell completion has no way to show it.
	_ = o.WithClient(ctx, func(ctx context.Context, c *object.Client) (err error) {
		items, err = o.list(ctx, c, k)
		return err
	})
	return output.Map(items, func(i object.Item) string { return i.Name })
}

// CompletePod returns a shell completion function for a first argument that is a pod.
func CompletePod(o *Options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.completeNames(cmd.Context(), kind.Pod), cobra.ShellCompDirectiveNoFileComp
	}
}

// CompleteNodes returns a shell completion function for names of nodes.
func CompleteNodes(o *Options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return o.completeNames(cmd.Context(), kind.Node), cobra.ShellCompDirectiveNoFileComp
	}
}
