package api

import (
	"cmp"
	"context"
	"errors"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

// endpointsService implements the API for Endpoints. Reads return the endpoints that the
// coordinator has computed. Writes go to the store.
type endpointsService struct{ resource }

func (a *API) computesEndpoints(namespace, service string) bool {
	key := store.Key{Family: store.Services, Namespace: cmp.Or(namespace, "default"), Name: service}
	s, _, ok := store.Get[*spec.Service](a.deps.Cache.View(), key)
	return ok && (s.Spec.SelectsPods() || s.Annotations[spec.AnnotationCheck] != "")
}

func (a *API) selectorWarning(object spec.Object) []validation.FieldError {
	if m := object.ObjectMeta(); !a.computesEndpoints(m.Namespace, m.Name) {
		return nil
	}
	return []validation.FieldError{{Path: "subsets", Warning: true, Message: "ignored as long as the Service has a selector or a check"}}
}

// explainMissing improves the error of a write. Endpoints that the coordinator computes are not in
// the store, so a write fails with store.ErrNotFound although a user can see them. All other errors
// are returned unchanged.
func (s *endpointsService) explainMissing(err error, namespace, name string) error {
	if errors.Is(err, store.ErrNotFound) && s.computesEndpoints(namespace, name) {
		return invalid("name", "these endpoints are computed from pods or a check: edit or delete the Service instead")
	}
	return err
}

func (s *endpointsService) delete(ctx context.Context, req kind.Request) (kind.Response, error) {
	resp, err := s.resource.delete(ctx, req)
	return resp, s.explainMissing(err, req.Namespace, req.Name)
}

func (s *endpointsService) update(ctx context.Context, req kind.Request) (kind.Response, error) {
	resp, err := s.resource.update(ctx, req)
	if req.Object != nil {
		err = s.explainMissing(err, req.Object.GetMeta().GetNamespace(), req.Object.GetMeta().GetName())
	}
	return resp, err
}

func (s *endpointsService) get(ctx context.Context, req kind.Request) (resp kind.Response, err error) {
	name, err := objectName(req.Namespace, req.Name)
	if err != nil {
		return resp, err
	}
	if err := s.deps.Endpoints.Wait(ctx); err != nil {
		return resp, err
	}
	e, ok := s.deps.Endpoints.Get(name)
	if !ok {
		return resp, notFound("endpoints of service", name)
	}
	return kind.Response{Object: wire.EndpointsToProto(&e)}, nil
}

func (s *endpointsService) list(ctx context.Context, req kind.Request) (resp kind.Response, err error) {
	match, err := metaMatcher(req)
	if err != nil {
		return resp, err
	}
	if err := s.deps.Endpoints.Wait(ctx); err != nil {
		return resp, err
	}
	p, err := parsePaging(req.PageSize, req.PageToken)
	if err != nil {
		return resp, err
	}
	all, revision := s.deps.Endpoints.Scan(p.remaining(req.Namespace, req.Name), match)
	resp.Revision = revision
	resp.Objects, resp.NextPageToken = page(p, all, func(e spec.Endpoints) kind.Message { return wire.EndpointsToProto(&e) })
	return resp, nil
}

// current returns the endpoints of a Service for watches, or nil.
func (s *endpointsService) current(name spec.ObjectName) *version {
	changed, known := s.deps.Endpoints.ChangeTime(name)
	if !known {
		return nil
	}
	return s.versions[kind.Endpoints].get(name, freshness{time: changed}, func() kind.Message {
		if e, exists := s.deps.Endpoints.Get(name); exists {
			return wire.EndpointsToProto(&e)
		}
		return nil
	})
}

// watch sends the existing endpoints and then their changes. A slow client is never disconnected,
// but it may miss intermediate states.
func (s *endpointsService) watch(ctx context.Context, req kind.Request, send func(kind.Response) error) error {
	sel, err := selector(req.LabelSelector)
	if err != nil {
		return err
	}
	if err := s.deps.Endpoints.Wait(ctx); err != nil {
		return err
	}
	w := s.deps.Endpoints.Watch(ordered.Range{Prefix: ordered.Prefix(req.Namespace, req.Name)})
	defer w.Close()
	sent := sentObjects{}
	for first := true; ; first = false {
		names, revision := w.Take()
		for _, name := range names {
			if !matchesName(req, name) {
				continue
			}
			current := s.current(name)
			if current != nil && !sel.Matches(current.object.GetMeta().GetLabels()) {
				current = nil
			}
			if change := sent.update(name, current); change.Object != nil {
				change.Revision = revision
				if err := send(change); err != nil {
					return err
				}
			}
		}
		if first {
			if err := send(kind.Response{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED, Revision: revision}); err != nil {
				return err
			}
		}
		if !wake.Wait(ctx, w.C()) {
			return ctx.Err()
		}
	}
}
