package client

import (
	"context"
	"fmt"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/manifest"
)

// decodeFiles reads what files ask for, in their order. A file that cannot be read at all is told on stderr, and bad is
// true; the others are read all the same.
func (o *options) decodeFiles(ctx context.Context, files []string, opts manifest.Options) (found []manifest.Object, bad bool, err error) {
	sources, err := o.readSources(ctx, files)
	if err != nil {
		return nil, false, err
	}
	for _, s := range sources {
		objects, err := manifest.Decode(s.text, s.name, opts)
		if err != nil {
			fmt.Fprintln(o.world.Stderr, err)
			bad = true
			continue
		}
		found = append(found, objects...)
	}
	return found, bad, nil
}

// readManifests reads the objects to store. bad is true when some of them cannot be stored, which has been told.
func (o *options) readManifests(ctx context.Context, files []string, opts manifest.Options) (objects []object, bad bool, err error) {
	found, bad, err := o.decodeFiles(ctx, files, opts)
	if err != nil {
		return nil, false, err
	}
	for _, f := range found {
		ref := f.Source
		if f.Name != "" {
			ref += ": " + strings.ToLower(f.Kind) + "/" + f.Name
		}
		for i := range f.Findings {
			line := f.Findings[i].String()
			if f.Findings[i].Warning {
				line = "warning: " + strings.TrimPrefix(f.Findings[i].Path+": ", ": ") + f.Findings[i].Message
			}
			fmt.Fprintf(o.world.Stderr, "%s: %s\n", ref, oneLine(line))
		}
		namespace, err := o.inNamespace(f.Namespace)
		if err != nil {
			fmt.Fprintf(o.world.Stderr, "%s: %v\n", ref, err)
		}
		if f.Failed() || err != nil {
			bad = true
			continue
		}
		x := object{source: f.Source, namespace: namespace, name: f.Name, claims: f.Claims, lenient: opts.IgnoreUnsupported}
		if f.Value == nil {
			continue // the kind is ignored, with a warning
		}
		if x.kind, err = kindOf(f.Kind); err != nil {
			return nil, false, err
		}
		f.Value.ObjectMeta().Namespace = namespace
		if x.value = x.kind.declared.ToProto(f.Value); f.AnyReplicas {
			x.value.(*musterv1.Deployment).Spec.Replicas = nil
		}
		objects = append(objects, x)
	}
	return objects, bad, nil
}

// readNames reads which objects manifests name, whether they could be stored or not. bad is true when a name could not
// be read, which has been told. So it is for a refused kind, unless ignoreMissing is set.
func (o *options) readNames(ctx context.Context, files []string, ignoreMissing bool) (targets []objectRef, bad bool, err error) {
	found, bad, err := o.decodeFiles(ctx, files, manifest.Options{IgnoreUnsupported: true})
	if err != nil {
		return nil, false, err
	}
	for _, f := range found {
		namespace, nerr := o.inNamespace(f.Namespace)
		k, kerr := kindOf(f.Kind)
		switch {
		case f.Kind == "Namespace" && f.Name != "":
			continue // namespaces come and go with their objects
		case f.Kind == "List" && !f.Failed():
			continue // a warning about the whole List: its objects stand for themselves
		case f.Name != "" && f.Kind != "" && !f.StoredKind:
			ref := oneLine(strings.ToLower(f.Kind) + "/" + f.Name)
			fmt.Fprintf(o.world.Stderr, "%s: %s: not found: muster stores no objects of this kind and apiVersion\n", f.Source, ref)
			bad = bad || f.Failed() && !ignoreMissing
		case f.Name == "" || kerr != nil:
			fmt.Fprintf(o.world.Stderr, "%s: no object of a known kind with a name: nothing to delete\n", f.Source)
			bad = true
		case nerr != nil:
			fmt.Fprintf(o.world.Stderr, "%s: %s/%s: %v\n", f.Source, k.singular, f.Name, nerr)
			bad = true
		default:
			targets = append(targets, objectRef{k, namespace, f.Name})
		}
	}
	return targets, bad, nil
}
