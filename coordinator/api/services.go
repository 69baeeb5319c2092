package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

type serviceService struct {
	musterv1.UnimplementedServiceServiceServer
	objects[spec.Service, *musterv1.Service]
}

func newServiceService(a *API) *serviceService {
	return &serviceService{objects: objects[spec.Service, *musterv1.Service]{
		API: a, kind: "service", family: store.Services,
		meta: func(s *spec.Service) *spec.Meta { return &s.Meta }, toPB: wire.ServiceToProto, fromPB: wire.ServiceFromProto,
		check: func(s *spec.Service) []spec.FieldError {
			spec.DefaultService(s)
			return append(spec.ValidateService(s), a.proxyWarning(s)...)
		},
		checkUpdate: spec.InheritAllocations, reserve: a.reserveAddresses,
	}}
}

// uncertainFor is how long the values of a write with an unknown outcome stay reserved. It far exceeds the store's time-outs.
const uncertainFor = 5 * time.Minute

func (a *API) reserveAddresses(s *spec.Service) (done func(error), err error) {
	release, refused := a.allocator.Reserve(s)
	if refused != nil {
		return nil, &InvalidError{Object: "service/" + s.Name, Findings: []spec.FieldError{*refused}}
	}
	return func(err error) {
		if err == nil || errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrFull) || errors.Is(err, store.ErrTooLarge) {
			release()
		} else {
			time.AfterFunc(uncertainFor, release)
		}
	}, nil
}

// proxyWarning warns if the Service's virtual address does not work on some nodes.
func (a *API) proxyWarning(s *spec.Service) []spec.FieldError {
	v, count, example := a.deps.Cache.View(), 0, ""
	for rec := range v.All(store.NodeFacts) {
		if why := rec.Value.(*spec.NodeInfo).ServiceProxy; why != spec.ServiceProxyReady {
			this := rec.Key.Name + ": " + cmp.Or(why, "its agent needs an upgrade")
			count, example = count+1, min(cmp.Or(example, this), this)
		}
	}
	if count == 0 || !s.Spec.NeedsAddress() {
		return nil
	}
	const format = "virtual addresses and node ports do not work on %d of %d nodes (%s); " +
		"there the name resolves to the pods, and clients have to dial the targetPort"
	return []spec.FieldError{{Path: "spec.clusterIP", Warning: true, Message: fmt.Sprintf(format, count, v.Len(store.NodeFacts), example)}}
}

// UpgradeServices gives defaults and cluster IPs to the Services that a version without virtual addresses stored.
func (a *API) UpgradeServices(ctx context.Context) {
	services := newServiceService(a)
	for rec := range a.deps.Cache.View().All(store.Services) {
		if s := rec.Value.(*spec.Service); s.Spec.Type == "" && ctx.Err() == nil {
			s = s.Clone()
			spec.DefaultService(s)
			// After a conflict, a user's write has done the same.
			if _, err := services.write(ctx, s, rec.Revision, false); err != nil && !errors.Is(err, store.ErrConflict) {
				a.deps.Log.Warn("service has no cluster IP until it is applied again", "service", s.Key(), "err", err)
			}
		}
	}
}

func (s *serviceService) GetService(_ context.Context, req *musterv1.GetServiceRequest) (*musterv1.GetServiceResponse, error) {
	pb, err := s.get(req.GetNamespace(), req.GetName())
	return &musterv1.GetServiceResponse{Service: pb}, err
}

func (s *serviceService) ListServices(_ context.Context, req *musterv1.ListServicesRequest) (*musterv1.ListServicesResponse, error) {
	all, next, revision, err := s.list(req.GetFilter(), req.GetPageSize(), req.GetPageToken())
	return &musterv1.ListServicesResponse{Services: all, NextPageToken: next, Revision: revision}, err
}

func (s *serviceService) WatchServices(req *musterv1.WatchServicesRequest, stream musterv1.ServiceService_WatchServicesServer) error {
	return s.watch(stream.Context(), req.GetFilter(), req.GetRevision(), func(t musterv1.ChangeType, pb *musterv1.Service, revision int64) error {
		return stream.Send(&musterv1.WatchServicesResponse{Type: t, Service: pb, Revision: revision})
	})
}

func (s *serviceService) CreateService(ctx context.Context, req *musterv1.CreateServiceRequest) (*musterv1.CreateServiceResponse, error) {
	pb, warnings, err := s.create(ctx, req.GetService(), req.Service != nil, req.GetValidateOnly())
	return &musterv1.CreateServiceResponse{Service: pb, Warnings: warnings}, err
}

func (s *serviceService) UpdateService(ctx context.Context, req *musterv1.UpdateServiceRequest) (*musterv1.UpdateServiceResponse, error) {
	pb, result, warnings, err := s.update(ctx, req.GetService(), req.Service != nil, req.GetAllowMissing(), req.GetValidateOnly())
	return &musterv1.UpdateServiceResponse{Service: pb, Result: result, Warnings: warnings}, err
}

func (s *serviceService) DeleteService(ctx context.Context, req *musterv1.DeleteServiceRequest) (*musterv1.DeleteServiceResponse, error) {
	pb, err := s.remove(ctx, req.GetNamespace(), req.GetName(), req.GetUid())
	return &musterv1.DeleteServiceResponse{Service: pb}, err
}
