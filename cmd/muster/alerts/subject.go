// Package alerts implements "muster silence" and "muster ack", and finds the alerts about an
// object.
package alerts

import (
	"context"
	"fmt"
	"slices"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// subjects has the kinds of objects that alerts are about.
var subjects = []*kind.Kind{
	kind.Check, kind.Node, kind.Coordinator, kind.Deployment, kind.StatefulSet, kind.DaemonSet, kind.CronJob, kind.Job, kind.Pod,
}

// IsSubject reports whether alerts can be about objects of the kind.
func IsSubject(k *kind.Kind) bool { return slices.Contains(subjects, k) }

// parseOne parses the arguments "TYPE/NAME" and "TYPE NAME".
func parseOne(args []string) (object.Name, error) {
	names, err := command.ParseNames(args)
	if err != nil || len(names) != 1 || names[0].Name == "" {
		return object.Name{}, cli.Usagef("want one TYPE/NAME, such as check/shop, node/node-1 or deployment/web")
	}
	return names[0], nil
}

// matchersFor returns the matchers for the alerts about an object. It fails if the object does not
// exist, because a misspelled name would match nothing.
func matchersFor(ctx context.Context, c *object.Client, ref object.Ref) ([]silence.Matcher, error) {
	top, err := topOwner(ctx, c, ref)
	if err != nil {
		return nil, err
	}
	switch {
	case ref.Kind == kind.Check:
		return silence.ForCheck(spec.ObjectName{Namespace: ref.Namespace, Name: ref.Name}), nil
	case ref.Kind == kind.Node:
		return silence.ForNode(ref.Name), nil
	case ref.Kind == kind.Coordinator:
		return []silence.Matcher{equal("coordinator", ref.Name)}, nil
	case top == ref:
		return silence.ForWorkload(ref.Kind.Name, spec.ObjectName{Namespace: ref.Namespace, Name: ref.Name}), nil
	}
	return nil, fmt.Errorf("%s has no alerts of its own: name its owner, %s", ref, top)
}

func equal(label, value string) silence.Matcher {
	return silence.Matcher{Name: label, MatchType: silence.Equal, Value: value}
}

// maxOwners is the length of the longest chain of owners: a pod belongs to a Job, which belongs to
// a CronJob.
const maxOwners = 2

// topOwner returns the topmost owner of an object, or the object itself if it has none. The alerts
// about pods name that owner.
func topOwner(ctx context.Context, c *object.Client, ref object.Ref) (object.Ref, error) {
	for range maxOwners {
		item, err := c.Find(ctx, ref.Kind, ref.Namespace, ref.Name)
		if err != nil {
			return ref, err
		}
		owner := item.Meta().GetOwner()
		if owner == nil {
			break
		}
		if ref.Kind, err = command.KindOf(owner.GetKind()); err != nil {
			return ref, err
		}
		ref.Name = owner.GetName()
	}
	return ref, nil
}

func listFiring(ctx context.Context, c *object.Client) ([]*musterv1.Alert, error) {
	firing, _, err := object.ListAll[*musterv1.Alert](ctx, c, kind.Alert, kind.Request{})
	return firing, err
}

// SilenceNotes returns a sentence for each silence of the firing alerts about a pod's workload. The
// sentences only add to an explanation, so it returns nil if a request fails.
func SilenceNotes(ctx context.Context, c *object.Client, pod object.Ref) (notes []string) {
	firing, err := listFiring(ctx, c)
	if err != nil || len(firing) == 0 {
		return nil
	}
	top, err := topOwner(ctx, c, pod)
	if err != nil {
		return nil
	}
	ofWorkload, err := silence.Compile(silence.ForWorkload(top.Kind.Name, spec.ObjectName{Namespace: top.Namespace, Name: top.Name}))
	if err != nil {
		return nil
	}
	for _, a := range firing {
		if ofWorkload.Matches(a.GetLabels()) {
			notes = append(notes, display.SilenceNotes(a)...)
		}
	}
	return notes
}
