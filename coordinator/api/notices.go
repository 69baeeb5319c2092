package api

import (
	"fmt"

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
		API: a, kind: kind.Notice, warn: a.noticeProblems, statusInMemory: true,
		beforeWrite: func(req kind.Request, old, object spec.Object, _ *kind.Response) {
			// A user may have ended the current maintenance window early, which sets this annotation. Keep the annotation when the manifest is
			// applied again, or the window would reopen.
			if old != nil && req.AllowMissing {
				keepAnnotations(old, object, spec.AnnotationResumed)
			}
		},
		withStatus: func(v *store.View, object spec.Object) kind.Message {
			n := object.(*check.Notice)
			status := n.Status(a.deps.Now())
			status.Checks = countSelected(v, n)
			pb := wire.NoticeToProto(n)
			pb.Status = wire.NoticeStatusToProto(&status)
			return pb
		},
	}
}

func countSelected(v *store.View, n *check.Notice) (count int32) {
	for c := range store.AllOf[*check.Check](v, store.Checks) {
		if n.Selects(c) {
			count++
		}
	}
	return count
}

// noticeProblems validates a notice against the other objects and the current time, and returns errors and warnings.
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
	if countSelected(v, n) == 0 {
		problems = append(problems, validation.FieldError{Path: "spec.selector", Warning: true, Message: "selects no check yet"})
	}
	if end := n.Spec.EndTime; n.Spec.Type == check.NoticeMaintenance && !end.IsZero() && end.Before(a.deps.Now()) {
		problems = append(problems, validation.FieldError{
			Path: "spec.endTime", Warning: true, Message: "has passed; past uptime does not change",
		})
	}
	return problems
}
