package api

import (
	"fmt"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// notices returns the standard methods of Notices.
func (a *API) notices() *resource {
	return &resource{
		API: a, kind: kind.Notice, warn: a.noticeProblems, statusInMemory: true,
		beforeWrite: func(req kind.Request, old, object spec.Object, _ *kind.Response) {
			if old != nil && req.AllowMissing { // applying a schedule again must not reopen its window
				keepAnnotations(old, object, spec.AnnotationResumed)
			}
		},
		withStatus: func(v *store.View, object spec.Object) kind.Message {
			n := object.(*spec.Notice)
			status := n.Status(a.deps.Now())
			status.Checks = countSelected(v, n)
			pb := wire.NoticeToProto(n)
			pb.Status = wire.NoticeStatusToProto(&status)
			return pb
		},
	}
}

func countSelected(v *store.View, n *spec.Notice) (count int32) {
	for check := range store.AllOf[*spec.Check](v, store.Checks) {
		if n.Selects(check) {
			count++
		}
	}
	return count
}

// noticeProblems returns the errors and warnings about a notice that depend on other objects or on the time.
func (a *API) noticeProblems(object spec.Object) (problems []spec.FieldError) {
	n := object.(*spec.Notice)
	v := a.deps.Cache.View()
	count := 0
	for range v.ByNamespace(store.Notices, n.Namespace) {
		count++
	}
	if count >= spec.MaxNotices && v.Lookup(a.notices().key(n.Key())) == nil {
		message := fmt.Sprintf("a namespace has at most %d notices; delete those that have ended", spec.MaxNotices)
		problems = append(problems, spec.FieldError{Path: "metadata.namespace", Kind: spec.Forbidden, Message: message})
	}
	if countSelected(v, n) == 0 {
		problems = append(problems, spec.FieldError{Path: "spec.selector", Warning: true, Message: "selects no check yet"})
	}
	if end := n.Spec.EndTime; n.Spec.Type == spec.NoticeMaintenance && !end.IsZero() && end.Before(a.deps.Now()) {
		problems = append(problems, spec.FieldError{Path: "spec.endTime", Warning: true, Message: "has passed; past uptime does not change"})
	}
	return problems
}
