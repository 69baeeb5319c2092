package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// notices returns the standard methods of Notices.
func (a *API) notices() *resource {
	return &resource{
		API: a, kind: kind.Notice, warn: a.noticeProblems, keepsSpec: a.keepsNoticeSpec, beforeWrite: a.prepareNotice, statusInMemory: true,
		withStatus: func(v *store.View, object spec.Object) kind.Message {
			n := object.(*check.Notice)
			status := n.Status(a.deps.Now())
			status.Checks = countSelected(v, n)
			pb := wire.NoticeToProto(n)
			pb.Status = wire.NoticeStatusToProto(&status)
			return pb
		},
		authorize: a.authorizeNotice, makeRoom: a.makeRoomForNotice,
	}
}

// keepsNoticeSpec implements resource.keepsSpec. An older version of muster may have stored a spec
// that this version refuses.
// Users can still resume and annotate such a notice.
func (a *API) keepsNoticeSpec(object spec.Object) bool {
	n := object.(*check.Notice)
	old, _, exists := store.Get[*check.Notice](a.deps.Cache.View(), a.notices().key(n.Key()))
	return exists && proto.Equal(wire.NoticeToProto(old).GetSpec(), wire.NoticeToProto(n).GetSpec())
}

// prepareNotice implements resource.beforeWrite.
func (a *API) prepareNotice(req kind.Request, old, object spec.Object, _ *kind.Response) {
	// A manifest lacks the annotations that commands have set. Keep them when the manifest is
	// applied again. Otherwise a window that a user has ended would reopen.
	if old != nil && req.AllowMissing {
		keepAnnotations(old, object, spec.AnnotationResumed)
	}
	n := object.(*check.Notice)
	var stored check.NoticeSpec
	if old != nil {
		stored = old.(*check.Notice).Spec
	}
	n.Spec.Updates = check.DateUpdates(n.Spec.Updates, stored.Updates, a.deps.Now())
}

// noticeLimit limits the number of some notices.
type noticeLimit struct {
	most   int
	counts func(*check.Notice) bool
	// refusal is the error for a notice that finds no room.
	refusal error
}

// noticeLimits returns the limits for a new notice of the caller, the narrowest first.
func noticeLimits(ctx context.Context, added *check.Notice) []noticeLimit {
	inNamespace := func(n *check.Notice) bool { return n.Namespace == added.Namespace }
	forAll := noticeLimit{check.MaxNotices, inNamespace, &InvalidError{Object: "notice/" + added.Name, Fields: []validation.FieldError{{
		Path: "metadata.namespace", Kind: validation.Forbidden,
		Message: fmt.Sprintf("a namespace has at most %d notices, and none has ended; end or delete one", check.MaxNotices),
	}}}}
	if !isResponder(ctx) {
		return []noticeLimit{forAll}
	}
	isIncident := func(n *check.Notice) bool { return n.Spec.Type == check.NoticeIncident }
	denied := needsEditor("metadata.namespace",
		fmt.Sprintf("going beyond %d open Incidents in a namespace or %d in the cluster", maxNamespaceIncidents, maxClusterIncidents))
	return []noticeLimit{
		{maxNamespaceIncidents, func(n *check.Notice) bool { return isIncident(n) && inNamespace(n) }, denied},
		forAll,
		{maxClusterIncidents, isIncident, denied},
	}
}

// makeRoomForNotice implements resource.makeRoom. At a limit, the notice that has ended first goes.
//
// A directory may have more ended notices than fit. Each apply would then bring back the deleted
// ones, and delete others. So an applied notice can itself be the one that goes.
func (a *API) makeRoomForNotice(ctx context.Context, req kind.Request, object spec.Object) (deleted []spec.ObjectName, err error) {
	added := object.(*check.Notice)
	now := a.deps.Now()
	hasEnded := func(n *check.Notice) bool { return !n.Spec.EndTime.IsZero() && !n.Spec.EndTime.After(now) }
	for _, limit := range noticeLimits(ctx, added) {
		var counted []*check.Notice
		for n := range store.AllOf[*check.Notice](a.deps.Cache.View(), store.Notices) {
			if n.Key() == added.Key() {
				return nil, nil // the write fails, because the name is taken
			}
			if limit.counts(n) && !slices.Contains(deleted, n.Key()) {
				counted = append(counted, n)
			}
		}
		if len(counted) < limit.most {
			continue
		}
		if req.AllowMissing {
			counted = append(counted, added)
		}
		ended := slices.DeleteFunc(counted, func(n *check.Notice) bool { return !hasEnded(n) })
		if len(ended) == 0 {
			return nil, limit.refusal
		}
		oldest := slices.MinFunc(ended, func(a, b *check.Notice) int {
			return cmp.Or(a.Spec.EndTime.Compare(b.Spec.EndTime), a.Key().Compare(b.Key()))
		})
		if oldest == added {
			return nil, errObsolete
		}
		deleted = append(deleted, oldest.Key())
	}
	return deleted, nil
}

func countSelected(v *store.View, n *check.Notice) (count int32) {
	for c := range store.AllOf[*check.Check](v, store.Checks) {
		if n.Selects(c) {
			count++
		}
	}
	return count
}

// noticeProblems validates a notice against the other objects and the current time, and returns
// errors and warnings.
func (a *API) noticeProblems(object spec.Object) (problems []validation.FieldError) {
	n := object.(*check.Notice)
	v := a.deps.Cache.View()
	problems = missingChecks(v, n)
	if end := n.Spec.EndTime; n.Spec.Type == check.NoticeMaintenance && !end.IsZero() && end.Before(a.deps.Now()) {
		problems = append(problems, validation.FieldError{
			Path: "spec.endTime", Warning: true, Message: "has passed; past uptime does not change",
		})
	}
	return problems
}

// missingChecks warns of each check that a notice names and that does not exist. For a notice
// without names, it warns if no check is selected.
func missingChecks(v *store.View, n *check.Notice) (warnings validation.List) {
	for i, name := range n.Spec.Checks {
		if v.Lookup(store.Key{Family: store.Checks, Namespace: n.Namespace, Name: name}) == nil {
			warnings = append(warnings, validation.FieldError{
				Path: fmt.Sprintf("spec.checks[%d]", i), Warning: true, Message: fmt.Sprintf("the check %q does not exist yet", name),
				MissingKind: kind.Check.Name, MissingName: name,
			})
		}
	}
	if len(n.Spec.Checks) > 0 || countSelected(v, n) > 0 {
		return warnings
	}
	path := "spec.selector"
	if n.Spec.AllChecks {
		path = "spec.allChecks"
	}
	warnings.Warn(path, "selects no check yet")
	return warnings
}
