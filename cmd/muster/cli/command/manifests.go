package command

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
)

// source is the content of one manifest file.
type source struct {
	name string
	text []byte
}

// maxInput limits the bytes of all manifests of one command, which are in memory together.
const maxInput = 16 * manifest.MaxFile

// readSources reads files, URLs, and "-" for stdin.
func (o *Options) readSources(ctx context.Context, names []string) (sources []source, err error) {
	size := 0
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
		size += len(s.text)
		if size > maxInput {
			return nil, fmt.Errorf("%s: the manifests have more than %d bytes together: split them over several commands", s.name, maxInput)
		}
		sources = append(sources, s)
	}
	return sources, nil
}

func isURL(name string) bool {
	return strings.HasPrefix(name, "https://") || strings.HasPrefix(name, "http://")
}

// Input has the objects of the arguments of -f.
type Input struct {
	// Objects has the valid objects.
	Objects []object.Manifest
	// Invalid is true if an error was printed.
	Invalid bool
	// Gap is empty, or says why objects may be missing although no manifest is invalid. An example
	// is "a subdirectory was skipped".
	Gap string
}

// decodeFiles decodes the manifests in order. If a file cannot be parsed, decodeFiles prints the
// error and continues with the next file. It also warns about skipped subdirectories. The second
// result describes these problems, and has no objects.
func (o *Options) decodeFiles(ctx context.Context, files []string, opts manifest.Options) (found []manifest.Object, in Input, err error) {
	var l listing
	for _, f := range files {
		err = errors.Join(err, l.add(f, o.Recursive))
	}
	// The warnings come before the error, because they may explain why a directory has no
	// manifests.
	for _, warning := range l.skipped() {
		fmt.Fprintln(o.Env.Stderr, warning)
		in.Gap = "a subdirectory was skipped"
	}
	if err != nil {
		return nil, Input{}, err
	}
	sources, err := o.readSources(ctx, l.names)
	if err != nil {
		return nil, Input{}, err
	}
	for _, s := range sources {
		objects, err := manifest.Decode(s.text, s.name, opts)
		if err != nil {
			fmt.Fprintln(o.Env.Stderr, err)
			in.Invalid = true
			continue
		}
		if !slices.ContainsFunc(objects, func(x manifest.Object) bool { return x.Kind != "List" }) {
			in.Gap = s.name + " has only an empty list"
		}
		found = append(found, objects...)
	}
	return found, in, nil
}

// ReadManifests is like ReadInput, and returns Input.Objects and Input.Invalid.
func (o *Options) ReadManifests(
	ctx context.Context, files []string, opts manifest.Options,
) (objects []object.Manifest, bad bool, err error) {
	in, err := o.ReadInput(ctx, files, opts)
	return in.Objects, in.Invalid, err
}

// ReadInput reads the arguments of -f: files, directories, URLs, and "-" for stdin. It prints all
// warnings and field errors.
func (o *Options) ReadInput(ctx context.Context, files []string, opts manifest.Options) (Input, error) {
	found, in, err := o.decodeFiles(ctx, files, opts)
	if err != nil {
		return Input{}, err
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
			in.Invalid = true
			continue
		}
		x := object.Manifest{Source: f.Source, Namespace: namespace, Name: f.Name, ServerFields: f.ServerFields, Lenient: opts.IgnoreUnsupported}
		if f.Value == nil {
			// muster ignores this kind of object. The loop above has already printed a warning
			// about it.
			continue
		}
		if x.Kind, err = KindOf(f.Kind); err != nil {
			return Input{}, err
		}
		f.Value.ObjectMeta().Namespace = namespace
		x.Value = x.Kind.ToProto(f.Value)
		if f.ReplicasOmitted {
			kind.WorkloadOf(x.Value).ClearReplicas()
		}
		in.Objects = append(in.Objects, x)
	}
	return in, nil
}

// readNames returns references to the objects in the manifests, including invalid objects. It
// prints an error for each document that has no usable name or has an unsupported kind. The second
// result reports whether there were errors. With ignoreMissing, an unsupported kind does not count
// as an error.
func (o *Options) readNames(ctx context.Context, files []string, ignoreMissing bool) (targets []object.Ref, bad bool, err error) {
	found, in, err := o.decodeFiles(ctx, files, manifest.Options{IgnoreUnsupported: true})
	if err != nil {
		return nil, false, err
	}
	bad = in.Invalid
	for _, f := range found {
		namespace, nerr := o.namespaceOf(&f)
		k, kerr := KindOf(f.Kind)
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

// namespaceOf returns the namespace of a decoded object, or "" if its kind is cluster-wide. It
// fails if the manifest conflicts with -n.
func (o *Options) namespaceOf(f *manifest.Object) (string, error) {
	if k, err := KindOf(f.Kind); err == nil && !k.Namespaced {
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
	for line := range strings.SplitSeq(apicall.Explain(err), "\n") {
		fmt.Fprintf(o.Env.Stderr, "%s: %s: %s\n", obj.Source, obj.Ref(), line)
	}
}
