package objects

import (
	"context"
	"errors"
	"fmt"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
)

func watchObjects(ctx context.Context, o *command.Options, g getFlags, c *object.Client, p *output.Printer, objects []object.Name) error {
	k := objects[0].Kind
	if len(objects) > 1 {
		return cli.Usagef("-w watches one type, or one object")
	}
	if k.FullMethod(kind.Watch) == "" {
		return cli.Usagef("-w: %s cannot be watched; run the command again", k.Plural())
	}
	q, err := g.query(o, k)
	if err != nil {
		return err
	}
	q.Name = objects[0].Name
	if k == kind.Event && q.Name != "" {
		return cli.Usagef("-w: one event cannot be watched: pass --for TYPE/NAME")
	}
	if g.order != nil {
		fmt.Fprintln(o.Env.Stderr, "--sort-by orders only the initial list, not later changes")
	}
	w := &watcher{flags: g, printer: p, known: map[kind.ID]bool{}}
	err = object.Follow(ctx, c, k, q, func(ch object.Change) (bool, error) { return false, w.handle(ch) })
	if errors.Is(err, context.DeadlineExceeded) {
		// For a watch, the end of --timeout is not a failure.
		return nil
	}
	return err
}

// watcher prints the output of "get --watch": the initial list, then each change.
type watcher struct {
	flags   getFlags
	printer *output.Printer
	first   []object.Item
	synced  bool
	// known has the IDs of the objects that currently match --field-selector.
	known map[kind.ID]bool
}

func (w *watcher) handle(ch object.Change) error {
	if ch.Type == api.Synced {
		w.synced = true
		return w.printInitial()
	}
	ok, err := matchFields(&ch.Item, w.flags.terms)
	if err != nil {
		return err
	}
	id := ch.Item.ID
	had := w.known[id]
	if ch.Type == api.Deleted || !ok {
		delete(w.known, id)
	} else {
		w.known[id] = true
	}
	switch {
	case !ok && !had:
		// The object does not match --field-selector, and it did not match before this change
		// either.
		return nil
	case !w.synced:
		w.first = append(w.first, ch.Item)
		return nil
	}
	return w.printer.One(ch.Item)
}

// printInitial prints the initial list of objects. A table is printed as a whole, so that all its
// rows determine the column widths.
func (w *watcher) printInitial() error {
	if len(w.first) == 0 || w.flags.watchOnly {
		return nil
	}
	if w.flags.order != nil {
		if err := sortItems(w.first, w.flags.order); err != nil {
			return err
		}
	}
	if w.printer.IsTable() {
		return w.printer.List(w.first, 0, false)
	}
	for _, i := range w.first {
		if err := w.printer.One(i); err != nil {
			return err
		}
	}
	return nil
}
