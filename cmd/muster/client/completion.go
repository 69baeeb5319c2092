package client

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/kind"
)

// completeObjects returns a shell completion function for the arguments "TYPE NAME...", as in "pods web".
func completeObjects(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, toComplete string) ([]string, cobra.ShellCompDirective) {
		if len(args) == 0 {
			return typeNames(), cobra.ShellCompDirectiveNoFileComp
		}
		k, err := kindOf(args[0])
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.completeNames(cmd.Context(), k), cobra.ShellCompDirectiveNoFileComp
	}
}

// completeNames returns the names of the objects of one kind, for shell completion. It returns nil if the request fails or takes
// more than two seconds.
func (o *options) completeNames(ctx context.Context, k *kind.Kind) []string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var items []item
	_ = o.withClient(ctx, func(ctx context.Context, c *client) (err error) { // a completion cannot show errors
		items, err = o.list(ctx, c, k)
		return err
	})
	return each(items, func(i item) string { return i.name })
}

func completePod(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return o.completeNames(cmd.Context(), kind.Pod), cobra.ShellCompDirectiveNoFileComp
	}
}

func completeNodes(o *options) cobra.CompletionFunc {
	return func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return o.completeNames(cmd.Context(), kind.Node), cobra.ShellCompDirectiveNoFileComp
	}
}
