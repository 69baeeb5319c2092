package client

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/kind"
)

// ref returns a reference to an object in the selected namespace.
func (o *options) ref(k *kind.Kind, name string) objectRef {
	return objectRef{kind: k, namespace: o.namespace, name: name}
}

// checkSelection checks that objects are selected in exactly one way: by name, by -l or by --all.
func (o *options) checkSelection(verb string, objects []objectName, all bool) error {
	if all && o.selector != "" {
		return cli.Usagef("--all and -l cannot be used together")
	}
	for _, obj := range objects {
		switch {
		case obj.name == "" && o.selector == "" && !all:
			return cli.Usagef("%s %s: want a name, -l SELECTOR or --all", verb, obj.kind.Plural())
		case obj.name != "" && (o.selector != "" || all || o.allNamespaces && obj.kind.Namespaced):
			return cli.Usagef("a name cannot be used together with -l, --all or -A")
		}
	}
	return nil
}

// targets returns the objects that the user has selected by name, selector or manifest. The second result is true if an error
// about a manifest was printed.
func (o *options) targets(
	ctx context.Context, c *client, objects []objectName, files []string, ignoreMissing bool,
) (targets []objectRef, bad bool, err error) {
	if len(files) > 0 {
		return o.readNames(ctx, files, ignoreMissing)
	}
	for _, obj := range objects {
		if obj.name != "" {
			targets = append(targets, o.ref(obj.kind, obj.name))
			continue
		}
		items, err := o.list(ctx, c, obj.kind)
		if err != nil {
			return nil, false, err
		}
		if len(items) == 0 {
			if err := o.printNone(obj.kind, obj.kind.Plural()); err != nil {
				return nil, false, err
			}
		}
		for _, i := range items {
			targets = append(targets, objectRef{obj.kind, i.namespace, i.name})
		}
	}
	return targets, false, nil
}

// query returns the query for the objects of a kind that match -n, -A and -l.
func (o *options) query(k *kind.Kind) (query, error) {
	q := query{Request: kind.Request{LabelSelector: o.selector}}
	if k.Namespaced && !o.allNamespaces {
		q.Namespace = o.namespace
	}
	if o.selector != "" && k.Unlabeled {
		return q, cli.Usagef("-l: %s have no labels", k.Plural())
	}
	return q, nil
}

// list returns the objects of a kind that match -n, -A and -l.
func (o *options) list(ctx context.Context, c *client, k *kind.Kind) ([]item, error) {
	q, err := o.query(k)
	if err != nil {
		return nil, err
	}
	items, _, err := c.list(ctx, k, q)
	return items, err
}

// printNone prints a message such as "no pods in namespace …" to stderr. what names the missing objects, which are of kind k.
func (o *options) printNone(k *kind.Kind, what string) error {
	if k.Namespaced && !o.allNamespaces {
		what += fmt.Sprintf(" in namespace %q (-A shows all)", o.namespace)
	}
	_, err := fmt.Fprintln(o.env.Stderr, "no", what)
	return err
}
