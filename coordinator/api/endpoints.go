package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

type endpointsService struct {
	musterv1.UnimplementedEndpointsServiceServer
	objects[spec.Endpoints, *musterv1.Endpoints]
}

func newEndpointsService(a *API) *endpointsService {
	return &endpointsService{objects: objects[spec.Endpoints, *musterv1.Endpoints]{
		API: a, kind: "endpoints", family: store.Endpoints,
		meta: func(e *spec.Endpoints) *spec.Meta { return &e.Meta }, toPB: wire.EndpointsToProto, fromPB: wire.EndpointsFromProto,
		check: a.checkEndpoints, checkUpdate: func(_, _ *spec.Endpoints) []spec.FieldError { return nil },
	}}
}

func (a *API) selectsPods(namespace, service string) bool {
	key := store.Key{Family: store.Services, Namespace: cmp.Or(namespace, "default"), Name: service}
	s, _, ok := store.Get[*spec.Service](a.deps.Cache.View(), key)
	return ok && s.Spec.SelectsPods()
}

func (a *API) checkEndpoints(e *spec.Endpoints) []spec.FieldError {
	e.Namespace = cmp.Or(e.Namespace, "default")
	found := spec.ValidateEndpoints(e, func(i int) (address, ports string) {
		return fmt.Sprintf("endpoints[%d]", i), fmt.Sprintf("endpoints[%d].ports", i)
	})
	slices.SortStableFunc(e.Endpoints, func(a, b spec.Endpoint) int { return cmp.Compare(a.IP, b.IP) })
	if a.selectsPods(e.Namespace, e.Name) {
		found = append(found, spec.FieldError{Path: "subsets", Warning: true, Message: "ignored as long as the Service has a selector"})
	}
	return found
}

func (s *endpointsService) UpdateEndpoints(
	ctx context.Context, req *musterv1.UpdateEndpointsRequest,
) (*musterv1.UpdateEndpointsResponse, error) {
	pb, result, warnings, err := s.update(ctx, req.GetEndpoints(), req.Endpoints != nil, req.GetAllowMissing(), req.GetValidateOnly())
	return &musterv1.UpdateEndpointsResponse{Endpoints: pb, Result: result, Warnings: warnings}, err
}

func (s *endpointsService) DeleteEndpoints(
	ctx context.Context, req *musterv1.DeleteEndpointsRequest,
) (*musterv1.DeleteEndpointsResponse, error) {
	pb, err := s.remove(ctx, req.GetNamespace(), req.GetName(), req.GetUid())
	if errors.Is(err, store.ErrNotFound) && s.selectsPods(req.GetNamespace(), req.GetName()) {
		return nil, invalid("name", "these endpoints are computed from pods: delete the Service or remove its selector")
	}
	return &musterv1.DeleteEndpointsResponse{Endpoints: pb}, err
}

func (s *endpointsService) GetEndpoints(ctx context.Context, req *musterv1.GetEndpointsRequest) (*musterv1.GetEndpointsResponse, error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, err
	}
	if err := s.deps.Endpoints.Wait(ctx); err != nil {
		return nil, err
	}
	e, ok := s.deps.Endpoints.Get(name)
	if !ok {
		return nil, notFound("endpoints of service", name)
	}
	return &musterv1.GetEndpointsResponse{Endpoints: wire.EndpointsToProto(&e)}, nil
}

func (s *endpointsService) ListEndpoints(ctx context.Context, req *musterv1.ListEndpointsRequest) (*musterv1.ListEndpointsResponse, error) {
	match, err := metaMatcher(req.GetFilter())
	if err != nil {
		return nil, err
	}
	if err := s.deps.Endpoints.Wait(ctx); err != nil {
		return nil, err
	}
	all, revision := s.deps.Endpoints.List(match)
	all, next, err := page(all, func(e *spec.Endpoints) string { return sortKey(e.Namespace, e.Name) }, req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	resp := &musterv1.ListEndpointsResponse{NextPageToken: next, Revision: revision}
	for i := range all {
		resp.Endpoints = append(resp.Endpoints, wire.EndpointsToProto(&all[i]))
	}
	return resp, nil
}

// WatchEndpoints tells what is there and then what changes. A watcher that is slow is told the newest only, so none is cut.
func (s *endpointsService) WatchEndpoints(req *musterv1.WatchEndpointsRequest, stream musterv1.EndpointsService_WatchEndpointsServer) error {
	match, err := metaMatcher(req.GetFilter())
	if err != nil {
		return err
	}
	if err := s.deps.Endpoints.Wait(stream.Context()); err != nil {
		return err
	}
	w := s.deps.Endpoints.Watch()
	defer w.Close()
	known := map[spec.ObjectName]*musterv1.Endpoints{}
	send := func(t musterv1.ChangeType, pb *musterv1.Endpoints, revision int64) error {
		return stream.Send(&musterv1.WatchEndpointsResponse{Type: t, Endpoints: pb, Revision: revision})
	}
	tell := func(name spec.ObjectName, revision int64) error {
		old, was := known[name]
		e, ok := s.deps.Endpoints.Get(name)
		if !ok || !match(&e.Meta) {
			if !was {
				return nil
			}
			delete(known, name)
			return send(musterv1.ChangeType_CHANGE_TYPE_DELETED, old, revision)
		}
		pb := wire.EndpointsToProto(&e)
		if was && proto.Equal(old, pb) {
			return nil
		}
		known[name] = pb
		if was {
			return send(musterv1.ChangeType_CHANGE_TYPE_MODIFIED, pb, revision)
		}
		return send(musterv1.ChangeType_CHANGE_TYPE_ADDED, pb, revision)
	}
	for first := true; ; first = false {
		names, revision := w.Take()
		for _, name := range names {
			if err := tell(name, revision); err != nil {
				return err
			}
		}
		if first {
			if err := send(musterv1.ChangeType_CHANGE_TYPE_SYNCED, nil, revision); err != nil {
				return err
			}
		}
		select {
		case <-stream.Context().Done():
			return stream.Context().Err()
		case <-w.C():
		}
	}
}
