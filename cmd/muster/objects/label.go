package objects

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/validation"
)

// metaField describes the metadata map that a command edits: the labels or the annotations.
type metaField struct {
	verb, noun, plural string
	// done is the word that is printed for a changed object, such as "labeled".
	done string
	of   func(*musterv1.ObjectMeta) *map[string]string
	// check returns the reason why a key or value is invalid, or "". For a removal, value is empty.
	check func(key, value string) string
}

var labelsField = &metaField{
	verb: "label", noun: "label", plural: "labels", done: "labeled",
	of: func(m *musterv1.ObjectMeta) *map[string]string { return &m.Labels },
	check: func(key, value string) string {
		if why := validation.CheckLabelKey(key); why != "" {
			return fmt.Sprintf("%q: %s", key, why)
		}
		if why := validation.CheckLabelValue(value); why != "" {
			return fmt.Sprintf("%q: %s", value, why)
		}
		return ""
	},
}

var annotationsField = &metaField{
	verb: "annotate", noun: "annotation", plural: "annotations", done: "annotated",
	of: func(m *musterv1.ObjectMeta) *map[string]string { return &m.Annotations },
	check: func(key, _ string) string {
		if why := validation.CheckLabelKey(strings.ToLower(key)); why != "" {
			return fmt.Sprintf("%q: %s", key, why)
		}
		return ""
	},
}

type metaFlags struct {
	files                []string
	overwrite, all, list bool
	// many is true if the arguments select more than one object.
	many bool
}

// metaCommand returns "muster label" or "muster annotate".
func metaCommand(o *command.Options, m *metaField) *cobra.Command {
	var f metaFlags
	cmd := &cobra.Command{
		Use:   m.verb + " TYPE NAME… | TYPE/NAME… | TYPE -l SELECTOR | TYPE --all | -f FILE  KEY=VALUE… KEY-…",
		Short: "Update the " + m.plural + " of objects",
		Long: fmt.Sprintf("Add, update or remove %s. KEY=VALUE sets a key, and KEY- removes it. Changing an existing %s\n"+
			"requires --overwrite. The update is retried if the object is modified concurrently.", m.plural, m.noun),
		Example: fmt.Sprintf("  muster %[1]s pod web team=blue\n  muster %[1]s pods -l app=web team-\n"+
			"  muster %[1]s node node-1 example.com/rack=a --overwrite\n  muster %[1]s deployment/site --list", m.verb),
		RunE: func(cmd *cobra.Command, args []string) error { return runMeta(cmd.Context(), o, m, f, args) },
	}
	flags := cmd.Flags()
	command.FilenameFlag(cmd, &f.files)
	flags.BoolVar(&f.overwrite, "overwrite", false, "allow changing existing values")
	flags.BoolVar(&f.all, "all", false, "select all objects of the type in the namespace")
	flags.BoolVar(&f.list, "list", false, "show the "+m.plural+" after the change")
	o.ObjectFlags(cmd, command.CompleteObjects(o))
	o.ListFlags(cmd)
	return cmd
}

// metaChange sets or removes one key.
type metaChange struct {
	key, value string
	remove     bool
}

// maxMetaChanges limits the keys that one command may change.
const maxMetaChanges = 1000

// parse splits args into two parts: the objects to modify, followed by changes of the form
// KEY=VALUE or KEY-.
func (m *metaField) parse(args []string) (objects []string, changes []metaChange, err error) {
	for _, a := range args {
		key, value, sets := strings.Cut(a, "=")
		c := metaChange{key: key, value: value}
		if !sets {
			key, c.remove = strings.CutSuffix(a, "-")
			if !c.remove {
				if len(changes) > 0 {
					return nil, nil, cli.Usagef("%q: want KEY=VALUE or KEY-; objects must come before the changes", a)
				}
				objects = append(objects, a)
				continue
			}
			c.key = key
		}
		if why := m.check(c.key, c.value); why != "" {
			return nil, nil, cli.Usagef("%s %q: %s", m.noun, a, why)
		}
		if slices.ContainsFunc(changes, func(d metaChange) bool { return d.key == c.key }) {
			return nil, nil, cli.Usagef("%s %s is named twice", m.noun, c.key)
		}
		changes = append(changes, c)
	}
	if len(changes) > maxMetaChanges {
		return nil, nil, cli.Usagef("%d changes, at most %d: split them over several commands", len(changes), maxMetaChanges)
	}
	return objects, changes, nil
}

func runMeta(ctx context.Context, o *command.Options, m *metaField, f metaFlags, args []string) error {
	words, changes, err := m.parse(args)
	if err != nil {
		return err
	}
	if len(changes) == 0 && !f.list {
		return cli.Usagef("at least one KEY=VALUE or KEY- is required, or --list")
	}
	selectsObjects := len(words) > 0 || o.Selector != "" || f.all
	if len(f.files) > 0 && selectsObjects {
		return cli.Usagef("-f cannot be used together with names, -l or --all")
	}
	var objects []object.Name
	if len(f.files) == 0 {
		if objects, err = command.ParseNames(words); err != nil {
			return err
		}
		if err := o.CheckSelection(m.verb, objects, f.all); err != nil {
			return err
		}
	}
	for _, obj := range objects {
		if obj.Kind.FullMethod(kind.Update) == "" || obj.Kind == kind.Endpoints {
			return cli.Usagef("%s cannot be %s", obj.Kind.Plural(), m.done)
		}
	}
	return o.WithClient(ctx, func(ctx context.Context, c *object.Client) error {
		targets, bad, err := o.Targets(ctx, c, objects, f.files, false)
		if err != nil {
			return err
		}
		f.many = len(targets) > 1
		texts := make([]strings.Builder, len(targets))
		var writeErr error
		complete := command.WriteAll(ctx, o.Env.Stderr, len(targets), func(i int) error {
			return editMeta(ctx, &texts[i], c, m, f, changes, targets[i])
		}, func(i int, err error) {
			if err != nil {
				fmt.Fprintln(o.Env.Stderr, apicall.Explain(targets[i].WrapNotFound(err)))
				bad = true
				return
			}
			if _, err := io.WriteString(o.Env.Stdout, texts[i].String()); err != nil {
				writeErr = err
			}
		})
		if writeErr != nil {
			return writeErr
		}
		return cli.ReportedIf(bad || !complete)
	})
}

// editMeta applies the changes to one object and prints the result.
func editMeta(ctx context.Context, out io.Writer, c *object.Client, m *metaField, f metaFlags, changes []metaChange, t object.Ref) error {
	ref := t.Kind.Singular() + "/" + t.Name
	var after map[string]string
	var missing []string
	set := false
	r, err := object.Edit(ctx, c, t, func(stored kind.Message) error {
		have := m.of(stored.GetMeta())
		missing, set = nil, false
		after = map[string]string{}
		maps.Copy(after, *have)
		for _, ch := range changes {
			old, ok := after[ch.key]
			switch {
			case ch.remove && !ok:
				missing = append(missing, ch.key)
			case ch.remove:
				delete(after, ch.key)
			case ok && old != ch.value && !f.overwrite:
				return fmt.Errorf("%s: %s %s already has a value (%s): pass --overwrite to change it", ref, m.noun, ch.key, old)
			case !ok || old != ch.value:
				after[ch.key] = ch.value
				set = true
			}
		}
		if maps.Equal(after, *have) {
			return object.ErrUnchanged
		}
		*have = after
		return nil
	})
	same := errors.Is(err, object.ErrUnchanged)
	if err != nil && !same {
		return err
	}
	stored := after
	if !same {
		stored = *m.of(r.Object.GetMeta())
	}
	// Check that each change was stored. The coordinator ignores changes to keys that an agent or
	// controller owns.
	for _, ch := range changes {
		v, ok := stored[ch.key]
		if ok == !ch.remove && v == ch.value {
			continue
		}
		hint := "its owner sets it"
		if t.Kind == kind.Node {
			hint = "change the agent's --labels"
		}
		return fmt.Errorf("%s: %s %s stays %q: %s", ref, m.noun, ch.key, v, hint)
	}
	for _, key := range missing {
		fmt.Fprintf(out, "%s %q not found.\n", m.noun, key)
	}
	if len(changes) > 0 {
		done := m.done
		switch {
		case m == annotationsField:
			// As in kubectl, the word is "annotated" even if nothing has changed.
		case same:
			done = "not " + m.done
		case !set:
			done = "un" + m.done
		}
		fmt.Fprintf(out, "%s %s\n", ref, done)
	}
	if f.list {
		indent := ""
		if f.many {
			fmt.Fprintf(out, "Listing %s for %s:\n", m.plural, ref)
			indent = " "
		}
		for _, key := range slices.Sorted(maps.Keys(after)) {
			fmt.Fprintf(out, "%s%s=%s\n", indent, key, excerpt.OneLine(after[key]))
		}
	}
	return nil
}
