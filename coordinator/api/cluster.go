package api

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

type clusterService struct {
	musterv1.UnimplementedClusterServiceServer
	*API
}

func (s *clusterService) GetStatus(ctx context.Context, _ *musterv1.GetStatusRequest) (*musterv1.GetStatusResponse, error) {
	resp := &musterv1.GetStatusResponse{
		Version: s.cfg.Version, ClusterId: s.cfg.ClusterID, CheckVersion: check.Version,
		LeaseTtl: durationpb.New(s.cfg.LeaseTTL), Addresses: s.cfg.Addresses,
		Nodes: map[string]int32{}, Probes: map[string]int32{}, Receivers: receiversToProto(s.deps.Alerter.Receivers()),
		ProbeResults: s.deps.Probes.TotalAttempts(), Writable: true,
	}
	for _, verdict := range []spec.Result{spec.ResultSuccess, spec.ResultFailure, spec.ResultUnknown} {
		if n := s.deps.Probes.Count(verdict); n > 0 {
			resp.Probes[verdict.String()] = int32(n)
		}
	}
	if s.deps.SnapshotStatus != nil {
		interval, newest := s.deps.SnapshotStatus()
		resp.SnapshotInterval = durationpb.New(interval)
		if !newest.IsZero() {
			resp.SnapshotAge = durationpb.New(max(0, s.deps.Now().Sub(newest)))
		}
	}
	if s.deps.Coordinators != nil {
		list := s.deps.Coordinators()
		resp.Coordinators, resp.FailuresTolerated = list.GetCoordinators(), list.GetFailuresTolerated()
	}
	s.deps.Checks.Do(func(t *verdict.Table, _ time.Time) { resp.CheckTargets = t.Verdicts() })
	resp.TargetsWithoutHistory, _ = s.deps.Checks.HistoryStatus()
	s.deps.Fleet.Read(func(f *fleet.Index) {
		resp.Revision = f.View.Revision()
		if l, _, ok := store.Get[*spec.Leadership](f.View, store.Key{Family: store.Leader, Name: "leader"}); ok {
			resp.Leader = l.Owner
		}
		for _, n := range f.NodesAndOutposts() {
			shown := cmp.Or(string(n.Verdict()), "Unknown")
			if n.Retired() {
				shown = scalein.Status
			}
			resp.Nodes[shown]++
		}
		resp.PodStates, resp.Pods = f.CountPods()
	})
	if why := s.deps.Leader.Frozen(); why != "" {
		resp.Frozen, resp.FrozenReason = true, why
	}
	if s.deps.PodNetwork != nil {
		resp.PodNetwork = string(s.deps.PodNetwork().Mode)
	}
	for _, p := range s.Problems(ctx) {
		addProblem(resp, p)
	}
	return resp, nil
}

func (s *clusterService) ListMembers(context.Context, *musterv1.ListMembersRequest) (*musterv1.ListMembersResponse, error) {
	resp := &musterv1.ListMembersResponse{}
	for _, m := range s.deps.Members() {
		resp.Members = append(resp.Members, &musterv1.Member{
			Name: m.Name, State: wire.Enum[musterv1.MemberState](m.State), Address: m.Address, Role: wire.Enum[musterv1.MemberRole](m.Meta.Role),
			BootId: m.Meta.BootID, Since: timestamppb.New(m.Since),
		})
	}
	return resp, nil
}

func failoverSortKey(rec *store.Record) string {
	return ordered.Key(timeKey(rec.Value.(*spec.Failover).Time), rec.Key.Name)
}

func (s *clusterService) ListFailovers(_ context.Context, req *musterv1.ListFailoversRequest) (*musterv1.ListFailoversResponse, error) {
	// Clients of 0.1.0 read only the first page, so that has all failovers by default.
	p, err := parsePaging(cmp.Or(req.GetPageSize(), maxPage), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	records, _ := s.orders.failovers.scan(p.remaining(), func(rec *store.Record) bool {
		return matchesName(kind.Request{Namespace: req.GetNamespace(), Name: req.GetPod()}, rec.Value.(*spec.Failover).Pod)
	})
	failovers, next := page(p, records, func(rec *store.Record) *musterv1.Failover { return wire.FailoverToProto(rec.Value.(*spec.Failover)) })
	return &musterv1.ListFailoversResponse{Failovers: failovers, NextPageToken: next}, nil
}

func (s *clusterService) Resume(_ context.Context, req *musterv1.ResumeRequest) (*musterv1.ResumeResponse, error) {
	if target := req.GetTarget(); target != "" {
		kind, name, ok := strings.Cut(target, "/")
		switch {
		case !ok || kind != "deployment" || name == "":
			return nil, invalid("target", fmt.Sprintf("%q, must be deployment/NAME", target))
		case req.GetNamespace() == "":
			return nil, invalid("namespace", "required with target")
		}
		key := store.Key{Family: store.Deployments, Namespace: req.GetNamespace(), Name: name}
		d, _, ok := store.Get[*spec.Deployment](s.deps.Cache.View(), key)
		if !ok {
			return nil, fmt.Errorf("deployment %s/%s: %w", req.GetNamespace(), name, store.ErrNotFound)
		}
		if !s.deps.ResumeRestarts(d.UID) {
			return nil, fmt.Errorf("deployment %s: %w", d.Key(), ErrNotDeferred)
		}
		return &musterv1.ResumeResponse{}, nil
	}
	if !s.deps.Leader.Resume() {
		return nil, ErrNotFrozen
	}
	return &musterv1.ResumeResponse{}, nil
}

func (s *clusterService) CreateToken(ctx context.Context, req *musterv1.CreateTokenRequest) (*musterv1.CreateTokenResponse, error) {
	role := cmp.Or(req.GetRole(), musterv1.Role_ROLE_NODE)
	ttl := time.Hour
	uses := int(cmp.Or(req.GetUses(), 1))
	if req.GetTtl() != nil {
		ttl = req.GetTtl().AsDuration()
	}
	if req.GetEphemeral() && role == musterv1.Role_ROLE_NODE && s.deps.Capabilities != nil {
		// An older leader would give away the name of a node that is only Unreachable.
		for _, peer := range s.deps.Capabilities() {
			if peer.Answered && peer.Capability < spec.CapabilityEphemeralNodes {
				return nil, invalid("ephemeral", "the coordinator "+peer.Name+" does not support ephemeral nodes: upgrade it first")
			}
		}
	}
	token, err := s.deps.Tokens.Create(ctx, role, ttl, uses, req.GetLabels(), req.GetEphemeral())
	return &musterv1.CreateTokenResponse{Token: token}, err
}

func (s *clusterService) ListTokens(ctx context.Context, _ *musterv1.ListTokensRequest) (*musterv1.ListTokensResponse, error) {
	tokens, err := s.deps.Tokens.List(ctx)
	return &musterv1.ListTokensResponse{Tokens: tokens}, err
}

func (s *clusterService) RevokeToken(ctx context.Context, req *musterv1.RevokeTokenRequest) (*musterv1.RevokeTokenResponse, error) {
	if err := s.deps.Tokens.Revoke(ctx, req.GetId()); err != nil {
		return nil, err
	}
	return &musterv1.RevokeTokenResponse{}, nil
}

func (s *clusterService) Login(ctx context.Context, req *musterv1.LoginRequest) (*musterv1.LoginResponse, error) {
	cert, ca, err := s.deps.Tokens.Login(ctx, req.GetTokenId(), req.GetSecret(), req.GetCsr())
	return &musterv1.LoginResponse{Certificate: cert, Ca: ca}, err
}
