package trust

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/telemetry"
)

// ErrDenied means that a caller may not do what it asks for.
var ErrDenied = errors.New("denied")

// class is what a method needs.
type class int

const (
	// open methods need no certificate: they are how one is got.
	open class = iota + 1
	// known methods need any certificate of the cluster.
	known
	// read, write and administer need a person of at least that role.
	read
	write
	administer
	// nodes need a node's certificate: no person's role reaches so far.
	nodes
)

// methods says what each method needs; a service with a * stands for all of its methods. What is not here nobody may
// call.
var methods = map[string]class{
	"/grpc.health.v1.Health/*":                    known,
	"/grpc.reflection.v1.ServerReflection/*":      known,
	"/grpc.reflection.v1alpha.ServerReflection/*": known,

	"/muster.agent.v1.AgentService/Join": open,
	"/muster.agent.v1.AgentService/*":    nodes,

	"/muster.v1.PodService/ReadPodLogs": read,
	"/muster.v1.PodService/GetPodStory": read,
	"/muster.v1.PodService/MovePod":     write,
	"/muster.v1.PodService/ExecPod":     write,
	"/muster.v1.PodService/EvictPod":    write,

	"/muster.v1.PodService/PortForwardPod": write,

	"/muster.v1.PlacementService/ExplainPod":               read,
	"/muster.v1.DeploymentService/ListDeploymentRevisions": read,

	"/muster.v1.ImageService/ListImages": read,
	"/muster.v1.ImageService/PullImage":  write, // a pod can do the same
	// These two change what the pods of other people run.
	"/muster.v1.ImageService/ImportImages": administer,
	"/muster.v1.ImageService/RemoveImage":  administer,

	"/muster.v1.ProbeService/ListProbes":       read,
	"/muster.v1.ProbeService/WatchProbes":      read,
	"/muster.v1.ProbeService/ListProbeResults": read,

	"/muster.v1.ProbeService/WatchProbeResults": read,

	"/muster.v1.UsageService/ListPodUsages":   read,
	"/muster.v1.UsageService/ListNodeUsages":  read,
	"/muster.v1.UsageService/ListProbeUsages": read,

	"/muster.v1.ClusterService/GetStatus":     read,
	"/muster.v1.ClusterService/ListMembers":   read,
	"/muster.v1.ClusterService/ListFailovers": read,
	"/muster.v1.ClusterService/Resume":        administer,
	"/muster.v1.ClusterService/CreateToken":   administer,
	"/muster.v1.ClusterService/ListTokens":    administer,
	"/muster.v1.ClusterService/RevokeToken":   administer,
	"/muster.v1.ClusterService/Login":         open,
	"/muster.v1.ClusterService/SaveSnapshot":  administer,
}

// rank orders the roles of people.
var rank = map[identity.Role]class{identity.RoleViewer: read, identity.RoleEditor: write, identity.RoleAdmin: administer}

// kindMethods returns the class of each standard method of the declared kinds.
var kindMethods = sync.OnceValue(func() map[string]class {
	classes := map[string]class{}
	for _, k := range kind.All() {
		for _, verb := range kind.Verbs {
			if method := k.FullMethod(verb); method != "" {
				classes[method] = rank[k.Roles.For(verb)]
			}
		}
	}
	return classes
})

func classOf(method string) class {
	if c, ok := kindMethods()[method]; ok {
		return c
	}
	if c, ok := methods[method]; ok {
		return c
	}
	service, _, _ := strings.Cut(strings.TrimPrefix(method, "/"), "/")
	return methods["/"+service+"/*"]
}

// Allow says whether p may call a method, given as gRPC names it (/muster.v1.PodService/GetPod); ErrDenied when not. The
// zero Principal is a caller without a certificate. That a node speaks only for itself is for the handlers to hold, who
// read the message: see Caller.
func Allow(p identity.Principal, method string) error {
	c := classOf(method)
	switch {
	case c == 0:
		return fmt.Errorf("%s: %w: nobody may call this method", method, ErrDenied)
	case c == open:
		return nil
	case p.Kind == "":
		return fmt.Errorf("%s: %w: a client certificate is needed", method, ErrDenied)
	case c == known,
		c == nodes && p.Kind == identity.KindNode,
		p.Kind == identity.KindUser && rank[p.Role] >= c:
		return nil
	}
	return fmt.Errorf("%s: %w to %s", method, ErrDenied, p)
}

type principalKey struct{}

// Principal is who makes a call; the zero value where it has shown no certificate. Only behind UnaryAccess and
// StreamAccess.
func Principal(ctx context.Context) identity.Principal {
	p, _ := ctx.Value(principalKey{}).(identity.Principal)
	return p
}

// Caller is the node that makes a call; ErrDenied when it is none, ErrRevoked when its certificate was revoked, be it during the call.
// It works with and without the interceptors.
func (a *Authority) Caller(ctx context.Context) (node string, err error) {
	p := principal(ctx)
	if p.Kind != identity.KindNode {
		return "", fmt.Errorf("%w: only nodes may do this", ErrDenied)
	}
	return p.Name, a.valid(p)
}

// principal reads who is at the other end of the connection.
func principal(ctx context.Context) identity.Principal {
	if p := Principal(ctx); p.Kind != "" {
		return p
	}
	remote, ok := peer.FromContext(ctx)
	if !ok {
		return identity.Principal{}
	}
	info, ok := remote.AuthInfo.(credentials.TLSInfo)
	if !ok {
		return identity.Principal{}
	}
	p, err := identity.FromTLS(&info.State)
	if err != nil {
		return identity.Principal{}
	}
	return p
}

// enter lets a call in, with its principal in the context.
func enter(ctx context.Context, method string) (context.Context, error) {
	p := principal(ctx)
	if err := Allow(p, method); err != nil {
		return ctx, err
	}
	return context.WithValue(ctx, principalKey{}, p), nil
}

// Access returns the interceptors that allow each call only what its caller may do. They log calls that change something, and
// calls that are refused: see Audit. They return ErrDenied as it is: put them inside the interceptors that map errors.
func Access(log *slog.Logger) (grpc.UnaryServerInterceptor, grpc.StreamServerInterceptor) {
	refused := &telemetry.LineLimiter{}
	failed := func(ctx context.Context, method string, req any, err error) {
		refused.Write(func(leftOut int) { Audit(ctx, log.With("left_out", leftOut), method, req, err) })
	}
	unary := func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		ctx, err := enter(ctx, info.FullMethod)
		if err != nil {
			failed(ctx, info.FullMethod, req, err)
			return nil, err
		}
		resp, err := handler(ctx, req)
		switch c := classOf(info.FullMethod); {
		case c == open && err != nil:
			failed(ctx, info.FullMethod, req, err)
		case c == open || c == write || c == administer:
			Audit(ctx, log, info.FullMethod, req, err)
		}
		return resp, err
	}
	// The handler of a stream that changes something calls Audit.
	streams := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, err := enter(ss.Context(), info.FullMethod)
		if err != nil {
			failed(ctx, info.FullMethod, nil, err)
			return err
		}
		return handler(srv, &stream{ss, ctx})
	}
	return unary, streams
}

type stream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *stream) Context() context.Context { return s.ctx }
