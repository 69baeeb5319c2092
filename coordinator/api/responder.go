package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/api/plain"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// Package trust lets a responder call the methods that write checks and notices. This file limits
// what those calls may contain.

// These limits keep responders from filling the store, and from using up the room that editors
// need.
const (
	// maxResponderTargets limits the targets of all checks that responders have created. It is 1%
	// of the cluster's limit.
	maxResponderTargets = check.MaxClusterTargets / 100
	// maxResponderCheckBytes limits the encoded size of such a check.
	maxResponderCheckBytes = 64 << 10
	// A responder can post no further Incident if the namespace or the cluster has this many open
	// ones. A quarter of a namespace's notices is left for Maintenances.
	maxNamespaceIncidents, maxClusterIncidents = check.MaxNotices * 3 / 4, 500
	// maxResponderNoticeBytes limits the encoded size of a responder's Incident. It is enough for
	// the longest message and updates.
	maxResponderNoticeBytes = 256 << 10
)

func isResponder(ctx context.Context) bool {
	return trust.Principal(ctx).Role == identity.RoleResponder
}

// needsEditor returns the error for a request that goes beyond the role responder. path names the
// field, and what is the subject of the sentence "… needs the role editor".
func needsEditor(path, what string) error {
	return fmt.Errorf("%s: %w to a responder: %s needs the role editor", path, trust.ErrDenied, what)
}

// authorizeCheck implements resource.authorize. It also records which responder has created the
// check.
func (a *API) authorizeCheck(ctx context.Context, old, object spec.Object) error {
	stored, _ := old.(*check.Check)
	updated, _ := object.(*check.Check)
	if updated != nil {
		updated.Responder = responderOf(ctx, stored)
	}
	if !isResponder(ctx) {
		return nil
	}
	v := a.deps.Cache.View()
	now := a.deps.Now()
	switch {
	case stored == nil:
		return cmp.Or(authorizeContent(v, updated), authorizeAddedTargets(v, len(updated.Spec.Targets)))
	case updated == nil:
		return authorizeStored(v, stored, now)
	}
	return cmp.Or(
		authorizeStored(v, stored, now),
		authorizeContent(v, withoutEndedPause(updated, stored, now)),
		authorizeRegrouping(v, stored, updated, now),
		authorizeAddedTargets(v, len(updated.Spec.Targets)-len(stored.Spec.Targets)),
	)
}

// responderOf returns the field Responder for a check that the caller writes. stored is nil for a
// new check.
func responderOf(ctx context.Context, stored *check.Check) string {
	switch {
	case stored != nil:
		return stored.Responder
	case isResponder(ctx):
		return trust.Principal(ctx).Name
	}
	return ""
}

// authorizeContent returns an error unless the check is plain and small, and no other object refers
// to its name. A check with such a name would choose the endpoints of a Service, or could hide the
// outages of another check.
func authorizeContent(v *store.View, c *check.Check) error {
	if violation := plain.FirstViolation(c); violation != nil {
		return needsEditor(violation.Path, violation.Feature)
	}
	if proto.Size(kind.Check.ToProto(c)) > maxResponderCheckBytes {
		return needsEditor("check", fmt.Sprintf("a check of more than %d KiB", maxResponderCheckBytes>>10))
	}
	if user := userOf(v, c.Key()); user != "" {
		return needsEditor("metadata.name", "a check that "+user+" uses")
	}
	return nil
}

// authorizeStored returns an error unless a responder may change or delete a stored check. A
// responder must have created the check.
// An editor may have changed it since then, so it must also still be a check that a responder could
// create.
func authorizeStored(v *store.View, stored *check.Check, now time.Time) error {
	if stored.Responder == "" {
		return needsEditor("metadata.name", "a check that no responder has created")
	}
	if err := authorizeContent(v, withoutEndedPause(stored, stored, now)); err != nil {
		return fmt.Errorf("the stored check: %w", err)
	}
	return nil
}

// authorizeRegrouping returns an error if an update pauses or resumes a check. That happens if an
// open Maintenance selects checks by their group.
func authorizeRegrouping(v *store.View, stored, updated *check.Check, now time.Time) error {
	for n := range store.AllOf[*check.Notice](v, store.Notices) {
		changesSelection := n.Spec.Type == check.NoticeMaintenance && n.Selects(stored) != n.Selects(updated)
		if changesSelection && n.Status(now).Active {
			return needsEditor("metadata.labels[group]", "entering or leaving the open Maintenance "+n.Name)
		}
	}
	return nil
}

// withoutEndedPause returns a copy of c without the annotations of a pause that the stored check
// has had. These annotations stay after the pause has ended, and must not lock responders out
// forever.
func withoutEndedPause(c, stored *check.Check, now time.Time) *check.Check {
	if stored.PausedUntil().After(now) {
		return c
	}
	result := *c
	result.Annotations = maps.Clone(c.Annotations)
	for _, key := range []string{spec.AnnotationPauseUntil, spec.AnnotationPauseReason} {
		if value, ok := stored.Annotations[key]; ok && value == c.Annotations[key] {
			delete(result.Annotations, key)
		}
	}
	return &result
}

// userOf describes an object that refers to the name of a check, or returns "" if there is none.
// The check need not exist.
func userOf(v *store.View, name spec.ObjectName) string {
	for service := range store.AllOf[*spec.Service](v, store.Services) {
		if service.Namespace == name.Namespace && service.Annotations[spec.AnnotationCheck] == name.Name {
			return "the Service " + service.Name
		}
	}
	for other := range store.AllOf[*check.Check](v, store.Checks) {
		if other.Namespace == name.Namespace && other.Spec.DependsOn == name.Name {
			return "the dependsOn of the check " + other.Name
		}
	}
	return ""
}

// authorizeAddedTargets returns an error if a write adds targets, and the checks of responders then
// have too many.
func authorizeAddedTargets(v *store.View, added int) error {
	total := added
	for c := range store.AllOf[*check.Check](v, store.Checks) {
		if c.Responder != "" {
			total += len(c.Spec.Targets)
		}
	}
	if added > 0 && total > maxResponderTargets {
		return needsEditor("spec.targets", fmt.Sprintf("going beyond %d targets in all checks of responders", maxResponderTargets))
	}
	return nil
}

// authorizeRun returns an error unless the caller may run c, which is the stored or inline check of
// the request.
func (a *API) authorizeRun(ctx context.Context, req *musterv1.RunCheckRequest, c *check.Check) error {
	if !isResponder(ctx) {
		return nil
	}
	if req.GetCheck() != nil {
		return authorizeContent(a.deps.Cache.View(), c)
	}
	// Only the nodes that probe a check have its credentials. all_nodes would send them to further
	// nodes.
	addsNodes := req.GetAllNodes() && !c.Spec.From.EachNode
	if addsNodes && c.Spec.Probe.CarriesCredential() {
		return needsEditor("all_nodes", "sending the check's credentials to all nodes")
	}
	return nil
}

// authorizeNotice implements resource.authorize. A responder may write only Incidents, because a
// Maintenance pauses checks.
func (a *API) authorizeNotice(ctx context.Context, old, object spec.Object) error {
	if !isResponder(ctx) {
		return nil
	}
	stored, _ := old.(*check.Notice)
	updated, _ := object.(*check.Notice)
	for _, n := range []*check.Notice{stored, updated} {
		if n != nil && n.Spec.Type != check.NoticeIncident {
			return needsEditor("spec.type", "a "+string(n.Spec.Type))
		}
	}
	if updated != nil && proto.Size(kind.Notice.ToProto(updated)) > maxResponderNoticeBytes {
		return needsEditor("notice", fmt.Sprintf("a notice of more than %d KiB", maxResponderNoticeBytes>>10))
	}
	return nil
}
