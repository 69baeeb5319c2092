package objects

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// inputFlags are the flags with which apply and diff select their objects.
type inputFlags struct {
	files []string
	// selectors has each value of -l. There may be only one.
	selectors                []string
	prune, ignoreUnsupported bool
}

func (f *inputFlags) declare(cmd *cobra.Command, o *command.Options) {
	command.FilenameFlag(cmd, &f.files)
	cmd.Flags().BoolVarP(&o.Recursive, "recursive", "R", false, "also read subdirectories, except hidden ones and links")
	cmd.Flags().StringArrayVarP(&f.selectors, "selector", "l", nil, "use only the objects that match this label `selector`, such as a=b")
	cmd.Flags().BoolVar(&f.prune, "prune", false, "also delete the applied objects that match -l and are no longer in the manifests")
	command.IgnoreUnsupportedFlag(cmd, &f.ignoreUnsupported)
}

// validate checks the flags, and returns the selector of -l. Without that flag, the selector
// matches everything.
func (f *inputFlags) validate() (spec.Selector, error) {
	if len(f.files) == 0 {
		return spec.Selector{}, cli.Usagef("-f is required: a file, a directory, or - for stdin")
	}
	// If only the last -l counted, pruning would take more objects than the user has meant.
	if len(f.selectors) > 1 {
		return spec.Selector{}, cli.Usagef("-l is given %d times: join the requirements with commas", len(f.selectors))
	}
	selector, err := spec.ParseSelector(strings.Join(f.selectors, ""))
	if err != nil {
		return spec.Selector{}, cli.Usagef("-l: %v", err)
	}
	if f.prune && selector.Empty() {
		return spec.Selector{}, cli.Usagef("--prune needs -l with a label that the objects of these manifests have, such as -l team=shop")
	}
	return selector, nil
}

// input is what apply and diff have read.
type input struct {
	// Input.Objects has only the objects that match the selector, and unselected has the others.
	command.Input
	unselected []object.Manifest
	selector   spec.Selector
}

// read reads the manifests, and prints their problems. It leaves out the objects that are invalid
// or given twice.
func (f *inputFlags) read(ctx context.Context, o *command.Options, selector spec.Selector) (input, error) {
	all, err := o.ReadInput(ctx, f.files, manifest.Options{IgnoreUnsupported: f.ignoreUnsupported, KeepServerFields: true})
	if errors.Is(err, command.ErrNoManifests) && f.prune {
		return input{}, fmt.Errorf(`%w, so --prune deletes nothing: use "muster delete" for the last objects`, err)
	}
	if err != nil {
		return input{}, err
	}
	unique := dropDuplicates(o, all.Objects)
	in := input{Input: command.Input{Invalid: all.Invalid || len(unique) < len(all.Objects), Gap: all.Gap}, selector: selector}
	var skipped []string
	for _, x := range unique {
		if selector.Matches(x.Value.GetMeta().GetLabels()) {
			in.Objects = append(in.Objects, x)
		} else {
			in.unselected = append(in.unselected, x)
			skipped = append(skipped, x.Ref())
		}
	}
	if len(in.Objects) == 0 && !selector.Empty() {
		return input{}, fmt.Errorf("no valid object of the manifests has labels that match -l %s", f.selectors[0])
	}
	if len(skipped) > 0 {
		fmt.Fprintf(o.Env.Stderr, "warning: skipped %s: the labels do not match -l %s\n", firstFew(skipped), f.selectors[0])
	}
	return in, nil
}

// dropDuplicates prints an error for each object that is given twice. It drops all copies, because
// it can't know which one is meant.
func dropDuplicates(o *command.Options, objects []object.Manifest) []object.Manifest {
	refOf := func(x object.Manifest) object.Ref {
		return object.Ref{Kind: x.Kind, Namespace: x.Namespace, Name: x.Name}
	}
	firstSource := map[object.Ref]string{}
	twice := map[object.Ref]bool{}
	for _, x := range objects {
		switch first, seen := firstSource[refOf(x)]; {
		case x.Name == "":
			// Each object with only a generateName gets its own name.
		case seen:
			twice[refOf(x)] = true
			o.Report(x, fmt.Errorf("given twice, first in %s: remove or rename one of them", first))
		default:
			firstSource[refOf(x)] = x.Source
		}
	}
	return slices.DeleteFunc(slices.Clone(objects), func(x object.Manifest) bool { return twice[refOf(x)] })
}

// firstFew joins up to three names. If there are more, it appends "and N more".
func firstFew(names []string) string {
	const shown = 3
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
