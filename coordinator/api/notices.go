package api

import (
	"fmt"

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
		authorize: a.authorizeNotice,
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
	count := 0
	for range v.ByNamespace(store.Notices, n.Namespace) {
		count++
	}
	if count >= check.MaxNotices && v.Lookup(a.notices().key(n.Key())) == nil {
		message := fmt.Sprintf("a namespace has at most %d notices; delete those that have ended", check.MaxNotices)
		problems = append(problems, validation.FieldError{Path: "metadata.namespace", Kind: validation.Forbidden, Message: message})
	}
	problems = append(problems, missingChecks(v, n)...)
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
