package api

import (
	"cmp"
	"context"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// eventService lists and watches events. Its filters apply to the event's involved object. Lists
// are sorted by time.
type eventService struct{ resource }

func eventMatches(req kind.Request, e *spec.Event) bool {
	kindMatches := req.InvolvedKind == "" || req.InvolvedKind == e.Involved.Kind
	nodeMatches := req.Node == "" || req.Node == e.Node
	return kindMatches && nodeMatches && matchesName(req, spec.ObjectName{Namespace: e.Namespace, Name: e.Involved.Name})
}

func eventSortKey(rec *store.Record) string {
	e := rec.Value.(*spec.Event)
	return sortKey(timeKey(e.LastTime), e.Namespace, e.Name)
}

func (s *eventService) list(_ context.Context, req kind.Request) (kind.Response, error) {
	v := s.deps.Cache.View()
	var records []store.Record
	for rec := range v.All(store.Events) {
		if eventMatches(req, rec.Value.(*spec.Event)) {
			records = append(records, *rec)
		}
	}
	slices.SortFunc(records, func(a, b store.Record) int { return cmp.Compare(eventSortKey(&a), eventSortKey(&b)) })
	records, next, err := page(records, eventSortKey, req.PageSize, req.PageToken)
	resp := kind.Response{Revision: v.Revision()}
	resp.Objects, resp.NextPageToken = convertPage(records, eventSortKey, next, func(i int) kind.Message {
		return s.toProto(v, records[i].Value.(*spec.Event), records[i].Revision)
	})
	return resp, err
}

func (s *eventService) watch(ctx context.Context, req kind.Request, send func(kind.Response) error) error {
	return watcher{
		kind: kind.Event, families: []store.Family{store.Events},
		all: func(v *store.View) []spec.ObjectName { return s.names(v, func(*spec.Meta) bool { return true }) },
		lookup: func(v *store.View, name spec.ObjectName) *version {
			if e, revision, ok := store.Get[*spec.Event](v, s.key(name)); ok && eventMatches(req, e) {
				return s.versions[kind.Event].get(name, v.Revision(), func() kind.Message { return s.toProto(v, e, revision) })
			}
			return nil
		},
	}.run(ctx, s.deps.Cache, kind.Request{Namespace: req.Namespace, Revision: req.Revision}, paced(ctx, s.deps.AgentsReturning, send))
}
