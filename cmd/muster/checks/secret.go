package checks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

type secretFlags struct {
	secret          spec.Secret
	literals, files []string
	dryRun          cli.DryRun
	// size is the number of bytes in the values of secret.Data.
	size int
}

// CreateSecretCommand returns "muster create secret".
func CreateSecretCommand(o *command.Options) *cobra.Command {
	var r secretFlags
	cmd := &cobra.Command{
		Use: "generic NAME", Args: cobra.ExactArgs(1), Short: "Create a Secret from literal values, files or directories",
		Long: `Create a Secret, as kubectl does. Checks and pods can use its values, and viewers can't read them.

A file's key is its base name, unless you give one. A directory gives one key for each regular file in it.
A value is exactly the file's content, so write a password without a final newline.`,
		Example: `  muster create secret generic db --from-literal password='s3cr3t'
  printf %s "$PASSWORD" | muster create secret generic db --from-file password=/dev/stdin
  muster create secret generic db --from-file password=new.txt --dry-run -o yaml | muster apply -f -   # change it`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.secret.Name = args[0]
			r.secret.Namespace = o.Namespace
			if err := r.readValues(); err != nil {
				return err
			}
			r.warnOfNewlines(o.Env.Stderr)
			if r.dryRun == cli.ClientDryRun {
				return r.print(o, kind.Response{Object: kind.Secret.ToProto(&r.secret)})
			}
			return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return r.send(ctx, o, c) })
		},
	}
	f := cmd.Flags()
	f.StringArrayVar(&r.literals, "from-literal", nil, "a value, as `KEY=VALUE` (may be repeated)")
	f.StringSliceVar(&r.files, "from-file", nil, "a file as `[KEY=]FILE`, or a directory (may be repeated)")
	f.StringToStringVar(&r.secret.Labels, "label", nil, "label of the Secret, as `KEY=VALUE` (may be repeated)")
	f.StringVar(&r.secret.Type, "type", "Opaque", "type of the Secret")
	cli.DryRunFlag(f, &r.dryRun, dryRunUsage)
	o.OutputFlag(cmd, "json", "yaml", "name")
	o.ConnectFlags(cmd)
	o.NamespaceFlag(cmd)
	return cli.Parent("secret", "Create a Secret", cmd)
}

// readValues adds the values of the flags to the Secret, and validates it. No error repeats a
// value.
func (r *secretFlags) readValues() (err error) {
	r.secret.Data = map[string][]byte{}
	for _, literal := range r.literals {
		key, value, hasValue := strings.Cut(literal, "=")
		if key == "" || !hasValue {
			return cli.Usagef("--from-literal: want KEY=VALUE")
		}
		if err := r.add(key, []byte(value)); err != nil {
			return fmt.Errorf("--from-literal: %w", err)
		}
	}
	for _, source := range r.files {
		if err := r.addSource(source); err != nil {
			return fmt.Errorf("--from-file %s: %w", source, err)
		}
	}
	// Admit adds the defaults. It gets a copy, so that a printed manifest has no namespace without
	// -n.
	_, err = admitLocally(kind.Secret, new(r.secret), strings.NewReplacer())
	return err
}

// addSource adds the values for one --from-file.
func (r *secretFlags) addSource(source string) error {
	key, path, hasKey := strings.Cut(source, "=")
	if !hasKey {
		key = filepath.Base(source)
		path = source
	}
	if key == "" || path == "" {
		return errors.New("want FILE, KEY=FILE or a directory")
	}
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return errors.Unwrap(err)
	case !info.IsDir():
		return r.addFile(key, path)
	case hasKey:
		return errors.New("a directory can't have a key, because each of its files gives one")
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		// As in kubectl, subdirectories and symbolic links are left out.
		if !entry.Type().IsRegular() {
			continue
		}
		if err := r.addFile(entry.Name(), filepath.Join(path, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

func (r *secretFlags) addFile(key, path string) error {
	value, err := object.ReadFile(path)
	if err != nil {
		return err
	}
	return r.add(key, value)
}

func (r *secretFlags) add(key string, value []byte) error {
	if _, exists := r.secret.Data[key]; exists {
		return fmt.Errorf("the key %q is given twice", key)
	}
	// Validation applies the exact limit later. This one only keeps a large directory out of the
	// memory.
	r.size += len(value)
	if r.size > manifest.MaxFile {
		return errors.New("the values are too large for a Secret")
	}
	r.secret.Data[key] = value
	return nil
}

// warnOfNewlines warns about each value that is one line with a final newline. echo and editors add
// that newline to a password unseen.
func (r *secretFlags) warnOfNewlines(out io.Writer) {
	for _, key := range slices.Sorted(maps.Keys(r.secret.Data)) {
		if _, rest, hasNewline := bytes.Cut(r.secret.Data[key], []byte("\n")); hasNewline && len(rest) == 0 {
			fmt.Fprintf(out, "secret/%s: warning: the value of %q ends with a newline: write a password with printf %%s\n", r.secret.Name, key)
		}
	}
}

func (r *secretFlags) send(ctx context.Context, o *command.Options, c *object.Client) error {
	r.secret.Namespace = o.Namespace
	request := kind.Request{Object: kind.Secret.ToProto(&r.secret), ValidateOnly: r.dryRun == cli.ServerDryRun}
	created, err := kind.Secret.Call(ctx, c, kind.Create, request)
	if err != nil {
		return err
	}
	return r.print(o, created)
}

func (r *secretFlags) print(o *command.Options, created kind.Response) error {
	if o.Output == "name" {
		item := object.NewItem(kind.Secret, created.Object)
		_, err := fmt.Fprintln(o.Env.Stdout, item.Ref())
		return err
	}
	return printCreated(o, kind.Secret, created, r.dryRun.Suffix)
}
