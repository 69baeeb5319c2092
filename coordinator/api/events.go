package api

import (
	"context"
	"time"

	"github.com/musterhq/muster/coordinator/ordered"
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
	return ordered.Key(timeKey(e.LastTime), e.Namespace, e.Name)
}

func (s *eventService) list(_ context.Context, req kind.Request) (resp kind.Response, err error) {
	p, err := parsePaging(req.PageSize, req.PageToken)
	if err != nil {
		return resp, err
	}
	records, v := s.orders.events.scan(p.remaining(), func(rec *store.Record) bool { return eventMatches(req, rec.Value.(*spec.Event)) })
	resp.Revision = v.Revision()
	resp.Objects, resp.NextPageToken = page(p, records, func(rec *store.Record) kind.Message {
		return s.toProto(v, rec.Value.(*spec.Event), rec.Revision)
	})
	return resp, nil
}

func (s *eventService) watch(ctx context.Context, req kind.Request, send func(kind.Response) error) error {
	return watcher{
		kind: kind.Event, families: []store.Family{store.Events},
		all: func() []spec.ObjectName { return s.names(req.Namespace, func(*spec.Meta) bool { return true }) },
		lookup: func(v *store.View, name spec.ObjectName, _ time.Time) *version {
			if e, revision, ok := store.Get[*spec.Event](v, s.key(name)); ok && eventMatches(req, e) {
				return s.versions[kind.Event].get(name, freshness{revision: v.Revision()}, func() kind.Message { return s.toProto(v, e, revision) })
			}
			return nil
		},
	}.run(ctx, s.deps.Cache, kind.Request{Namespace: req.Namespace, Revision: req.Revision}, paced(ctx, s.deps.AgentsReturning, send))
}
