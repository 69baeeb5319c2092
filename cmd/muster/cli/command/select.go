package command

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

// Ref returns a reference to an object in the selected namespace.
func (o *Options) Ref(k *kind.Kind, name string) object.Ref {
	return object.Ref{Kind: k, Namespace: o.Namespace, Name: name}
}

// CheckSelection checks that objects are selected in exactly one way: by name, by -l or by --all.
func (o *Options) CheckSelection(verb string, objects []object.Name, all bool) error {
	if all && o.Selector != "" {
		return cli.Usagef("--all and -l cannot be used together")
	}
	for _, obj := range objects {
		searchesAllNamespaces := o.AllNamespaces && obj.Kind.Namespaced
		selectsMany := o.Selector != "" || all || searchesAllNamespaces
		switch {
		case obj.Name == "" && o.Selector == "" && !all:
			return cli.Usagef("%s %s: want a name, -l SELECTOR or --all", verb, obj.Kind.Plural())
		case obj.Name != "" && selectsMany:
			return cli.Usagef("a name cannot be used together with -l, --all or -A")
		}
	}
	return nil
}

// Targets returns the objects that the user has selected by name, selector or manifest. The second
// result is true if an error about a manifest was printed.
func (o *Options) Targets(
	ctx context.Context, c *object.Client, objects []object.Name, files []string, ignoreMissing bool,
) (targets []object.Ref, bad bool, err error) {
	if len(files) > 0 {
		return o.readNames(ctx, files, ignoreMissing)
	}
	for _, obj := range objects {
		if obj.Name != "" {
			targets = append(targets, o.Ref(obj.Kind, obj.Name))
			continue
		}
		items, err := o.list(ctx, c, obj.Kind)
		if err != nil {
			return nil, false, err
		}
		if len(items) == 0 {
			if err := o.PrintNone(obj.Kind, obj.Kind.Plural()); err != nil {
				return nil, false, err
			}
		}
		for _, i := range items {
			targets = append(targets, object.Ref{Kind: obj.Kind, Namespace: i.Namespace, Name: i.Name})
		}
	}
	return targets, false, nil
}

// Query returns the query for the objects of a kind that match -n, -A and -l.
func (o *Options) Query(k *kind.Kind) (object.Query, error) {
	q := object.Query{Request: kind.Request{LabelSelector: o.Selector}}
	if k.Namespaced && !o.AllNamespaces {
		q.Namespace = o.Namespace
	}
	if o.Selector != "" && k.Unlabeled {
		return q, cli.Usagef("-l: %s can't be selected by labels", k.Plural())
	}
	return q, nil
}

// list returns the objects of a kind that match -n, -A and -l.
func (o *Options) list(ctx context.Context, c *object.Client, k *kind.Kind) ([]object.Item, error) {
	q, err := o.Query(k)
	if err != nil {
		return nil, err
	}
	items, _, err := c.List(ctx, k, q)
	return items, err
}

// PrintNone prints a message such as "no pods in namespace …" to stderr. The parameter what is the
// word for the missing objects, such as "pods", and k is their kind.
func (o *Options) PrintNone(k *kind.Kind, what string) error {
	if o.Selector != "" {
		what += fmt.Sprintf(" match %q", o.Selector)
	}
	if k.Namespaced && !o.AllNamespaces {
		what += fmt.Sprintf(" in namespace %q (-A shows all)", o.Namespace)
	}
	_, err := fmt.Fprintln(o.Env.Stderr, "no", what)
	return err
}
