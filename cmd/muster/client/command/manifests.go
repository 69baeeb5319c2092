package command

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
)

// source is the content of one manifest file.
type source struct {
	name string
	text []byte
}

// readSources reads the arguments of -f: files, directories, URLs, and "-" for stdin.
func (o *Options) readSources(ctx context.Context, files []string) ([]source, error) {
	var sources []source
	for _, f := range files {
		names, err := expandDirectory(f)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			s := source{name: name}
			switch {
			case name == "-":
				s.name = "stdin"
				s.text, err = object.ReadAll(s.name, o.Env.Stdin)
			case isURL(name):
				s, err = download(ctx, http.DefaultTransport, name)
			default:
				s.text, err = object.ReadFile(name)
			}
			if err != nil {
				return nil, err
			}
			sources = append(sources, s)
		}
	}
	return sources, nil
}

func isURL(name string) bool {
	return strings.HasPrefix(name, "https://") || strings.HasPrefix(name, "http://")
}

// expandDirectory returns the manifests in the directory f, sorted by name. Any other argument of -f is returned unchanged.
func expandDirectory(f string) (names []string, err error) {
	if f == "-" || isURL(f) {
		return []string{f}, nil
	}
	if fi, err := os.Stat(f); err != nil {
		return nil, fmt.Errorf("-f %s: %w: want a file, a directory, or - for stdin", f, errors.Unwrap(err))
	} else if !fi.IsDir() {
		return []string{f}, nil
	}
	entries, err := os.ReadDir(f)
	for _, e := range entries {
		if !e.IsDir() && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(e.Name())) {
			names = append(names, filepath.Join(f, e.Name()))
		}
	}
	if err == nil && len(names) == 0 {
		err = fmt.Errorf("%s: the directory has no *.yaml, *.yml or *.json files", f)
	}
	return names, err
}

// decodeFiles decodes the manifests in order. If a file cannot be parsed, decodeFiles prints the error and continues with the
// next file. The second result reports whether that happened.
func (o *Options) decodeFiles(ctx context.Context, files []string, opts manifest.Options) (found []manifest.Object, bad bool, err error) {
	sources, err := o.readSources(ctx, files)
	if err != nil {
		return nil, false, err
	}
	for _, s := range sources {
		objects, err := manifest.Decode(s.text, s.name, opts)
		if err != nil {
			fmt.Fprintln(o.Env.Stderr, err)
			bad = true
			continue
		}
		found = append(found, objects...)
	}
	return found, bad, nil
}

// ReadManifests returns the valid objects of the manifests. It prints all warnings and field errors. The second result is true if
// an error was printed.
func (o *Options) ReadManifests(
	ctx context.Context, files []string, opts manifest.Options,
) (objects []object.Manifest, bad bool, err error) {
	found, bad, err := o.decodeFiles(ctx, files, opts)
	if err != nil {
		return nil, false, err
	}
	for _, f := range found {
		ref := f.Source
		if f.Name != "" {
			ref += ": " + strings.TrimPrefix(strings.ToLower(f.Kind)+"/", "/") + f.Name
		}
		for i := range f.Errors {
			line := f.Errors[i].String()
			if f.Errors[i].Warning {
				line = "warning: " + strings.TrimPrefix(f.Errors[i].Path+": ", ": ") + f.Errors[i].Message
			}
			fmt.Fprintf(o.Env.Stderr, "%s: %s\n", ref, excerpt.OneLine(line))
		}
		namespace, err := o.namespaceOf(&f)
		if err != nil {
			fmt.Fprintf(o.Env.Stderr, "%s: %v\n", ref, err)
		}
		if f.Failed() || err != nil {
			bad = true
			continue
		}
		x := object.Manifest{Source: f.Source, Namespace: namespace, Name: f.Name, ServerFields: f.ServerFields, Lenient: opts.IgnoreUnsupported}
		if f.Value == nil {
			// muster ignores this kind of object. The loop above has already printed a warning about it.
			continue
		}
		if x.Kind, err = object.KindOf(f.Kind); err != nil {
			return nil, false, err
		}
		f.Value.ObjectMeta().Namespace = namespace
		x.Value = x.Kind.ToProto(f.Value)
		if f.ReplicasOmitted {
			kind.WorkloadOf(x.Value).ClearReplicas()
		}
		objects = append(objects, x)
	}
	return objects, bad, nil
}

// readNames returns references to the objects in the manifests, including invalid objects. It prints an error for each document
// that has no usable name or has an unsupported kind. The second result reports whether there were errors. With ignoreMissing, an
// unsupported kind does not count as an error.
func (o *Options) readNames(ctx context.Context, files []string, ignoreMissing bool) (targets []object.Ref, bad bool, err error) {
	found, bad, err := o.decodeFiles(ctx, files, manifest.Options{IgnoreUnsupported: true})
	if err != nil {
		return nil, false, err
	}
	for _, f := range found {
		namespace, nerr := o.namespaceOf(&f)
		k, kerr := object.KindOf(f.Kind)
		switch {
		case f.Kind == "Namespace" && f.Name != "":
			// muster has no Namespace objects, so there is nothing to select.
			continue
		case f.Kind == "List" && !f.Failed():
			// Skip the List itself, because its items are decoded as separate objects.
			continue
		case f.Name != "" && f.Kind != "" && !f.StoredKind:
			ref := excerpt.OneLine(strings.ToLower(f.Kind) + "/" + f.Name)
			fmt.Fprintf(o.Env.Stderr, "%s: %s: not found: muster stores no objects of this kind and apiVersion\n", f.Source, ref)
			if f.Failed() && !ignoreMissing {
				bad = true
			}
		case f.Name == "" || kerr != nil:
			fmt.Fprintf(o.Env.Stderr, "%s: the document needs a known kind and a name\n", f.Source)
			bad = true
		case nerr != nil:
			fmt.Fprintf(o.Env.Stderr, "%s: %s/%s: %v\n", f.Source, k.Singular(), f.Name, nerr)
			bad = true
		default:
			targets = append(targets, object.Ref{Kind: k, Namespace: namespace, Name: f.Name})
		}
	}
	return targets, bad, nil
}

// namespaceOf returns the namespace of a decoded object, or "" if its kind is cluster-wide. It fails if the manifest conflicts with -n.
func (o *Options) namespaceOf(f *manifest.Object) (string, error) {
	if k, err := object.KindOf(f.Kind); err == nil && !k.Namespaced {
		return "", nil
	}
	own := f.Namespace
	switch {
	case own == "":
		return o.Namespace, nil
	case o.Namespace != "" && !o.namespaceDefaulted && own != o.Namespace:
		return "", fmt.Errorf("metadata.namespace: %q does not match -n %q: omit one of them", own, o.Namespace)
	}
	return own, nil
}

// Report prints the error for an object, with one line per field error.
func (o *Options) Report(obj object.Manifest, err error) {
	for line := range strings.SplitSeq(cli.Explain(err), "\n") {
		fmt.Fprintf(o.Env.Stderr, "%s: %s: %s\n", obj.Source, obj.Ref(), line)
	}
}
