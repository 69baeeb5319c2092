package objects

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/wire"
)

func editCommand(o *command.Options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "edit TYPE/NAME | TYPE NAME", Short: "Edit an object in your editor",
		Long: `Open the manifest of an object in $EDITOR (default: vi), and store it when the editor exits. An unchanged or empty
file cancels the edit. If the result is invalid, or if another client has changed the object, nothing is stored.
The error then names a file with your text.`,
		Example: "  muster edit check/shop\n  EDITOR='code --wait' muster edit deployment site",
		RunE: func(cmd *cobra.Command, args []string) error {
			names, err := command.ParseNames(args)
			switch {
			case err != nil:
				return err
			case len(names) > 1 || names[0].Name == "":
				return cli.Usagef("edit: want one object, such as check/shop")
			case !manifest.IsStoredKind(names[0].Kind.Name):
				return cli.Usagef("%s cannot be edited, because they have no manifest", names[0].Kind.Plural())
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error {
				return runEdit(ctx, o, c, o.Ref(names[0].Kind, names[0].Name))
			})
		},
	}
	o.ConfigFlags(cmd)
	o.NamespaceFlag(cmd)
	cmd.ValidArgsFunction = command.CompleteObjects(o)
	return cmd
}

func runEdit(ctx context.Context, o *command.Options, c *object.Client, ref object.Ref) error {
	live, err := c.Find(ctx, ref.Kind, ref.Namespace, ref.Name)
	if err != nil {
		return err
	}
	// The coordinator computes the Endpoints of most Services itself, and refuses writes to them.
	// Try the write as a dry run first, so that the user sees the refusal before spending time in
	// the editor.
	if ref.Kind == kind.Endpoints {
		if _, err := ref.Kind.Call(ctx, c, kind.Update, kind.Request{Object: live.Object, ValidateOnly: true}); err != nil {
			return err
		}
	}
	original, err := manifestOf(live)
	if err != nil {
		return err
	}
	file, err := os.CreateTemp("", "muster-edit-*.yaml")
	if err != nil {
		return err
	}
	path := file.Name()
	_, err = file.Write(original)
	if err := errors.Join(err, file.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	err = runEditor(o.Env, path)
	edited, readErr := object.ReadFile(path)
	isCanceled := bytes.Equal(edited, original) || len(bytes.TrimSpace(edited)) == 0
	if readErr == nil && isCanceled {
		if err == nil {
			fmt.Fprintf(o.Env.Stdout, "%s unchanged\n", ref)
		}
		return errors.Join(err, os.Remove(path))
	}
	if err == nil {
		err = storeEdit(ctx, o, c, live, path)
	}
	if err == nil {
		return os.Remove(path)
	}
	if !errors.Is(err, cli.ErrReported) {
		fmt.Fprintln(o.Env.Stderr, apicall.Explain(err))
	}
	return fmt.Errorf("the edit has failed, and your text is in %s", path)
}

// manifestOf returns an object as YAML, without the fields that the server sets.
func manifestOf(item object.Item) ([]byte, error) {
	fields, err := object.UserFields(item.Value())
	if err != nil {
		return nil, err
	}
	return output.YAML(fields)
}

// runEditor lets the user edit a file. As in Git, the editor is a shell command.
func runEditor(env cli.Env, path string) error {
	editor := cmp.Or(env.Getenv("EDITOR"), "vi")
	cmd := exec.Command("/bin/sh", "-c", editor+` "$1"`, "sh", path) //nolint:gosec // the user chooses the command
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env = env.Stdin, env.Stdout, env.Stderr, env.Environ()
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("EDITOR=%q: %w", editor, err)
	}
	return nil
}

// storeEdit replaces an object with the manifest in a file. The parameter before is the object as
// it was when the editor started. If another client has changed the object's manifest since then,
// storeEdit fails. A change of only the status is no conflict.
func storeEdit(ctx context.Context, o *command.Options, c *object.Client, before object.Item, path string) error {
	objects, invalid, err := o.ReadManifests(ctx, []string{path}, manifest.Options{})
	if err != nil {
		return err
	}
	if invalid {
		return cli.ErrReported
	}
	ref := object.Ref{Kind: before.Kind, Namespace: before.Namespace, Name: before.Name}
	if len(objects) != 1 || ref != (object.Ref{Kind: objects[0].Kind, Namespace: objects[0].Namespace, Name: objects[0].Name}) {
		return fmt.Errorf("want only %s: kind, metadata.namespace and metadata.name cannot be edited", ref)
	}
	r, err := object.Edit(ctx, c, ref, func(stored kind.Message) error {
		// This cannot fail, because runEdit has already converted the same object.
		was, _ := manifestOf(before)
		if is, _ := manifestOf(object.NewItem(ref.Kind, stored)); !bytes.Equal(is, was) {
			return fmt.Errorf(`another client has changed it during your edit: "muster diff -f %s" shows what you would replace`, path)
		}
		meta := stored.GetMeta()
		proto.Reset(stored)
		proto.Merge(stored, objects[0].Value)
		stored.GetMeta().Uid, stored.GetMeta().Revision = meta.GetUid(), meta.GetRevision()
		return nil
	})
	done := wire.Text(r.Result)
	if done == "configured" {
		done = "edited"
	}
	return cli.ReportedIf(printOutcome(o, &objects[0], applyFlags{}, outcome{done: done, warnings: warningsOf(r), err: err}))
}
