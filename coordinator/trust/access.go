package trust

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/telemetry"
)

// ErrDenied means that the caller is not authorized.
var ErrDenied = errors.New("denied")

// ErrNoCredentials is a special case of ErrDenied: the call has neither a certificate nor an API
// token.
var ErrNoCredentials = fmt.Errorf(`%w: a client certificate is needed, or a token from "muster token create --api"`, ErrDenied)

// class is the level of access that a method requires. The zero value denies everyone.
type class int

const (
	// public is the class of methods that need no certificate. Clients call these methods to obtain
	// a certificate.
	public class = iota + 1
	// harmless is like public, for methods that reveal and change nothing. They are not audited.
	harmless
	// authenticated is the class of methods that accept any certificate of the cluster.
	authenticated
	// read is the class of methods that need a user with the role "viewer" or higher.
	read
	// respond is the class of methods that need a user with the role "responder" or higher. Package
	// api limits what a responder's requests may contain.
	respond
	// write is the class of methods that need a user with the role "editor" or higher.
	write
	// administer is the class of methods that need a user with the role admin.
	administer
	// nodesOnly is the class of methods that need a node's certificate. Its value must be higher
	// than administer, because a user may call all classes up to the class of the user's role.
	nodesOnly
	// agentsOnly is the class of methods that need the certificate of a node or an outpost. An
	// outpost is an agent that runs no pods, and only probes the targets of checks.
	agentsOnly
	// coordinatorsOnly is the class of methods that need the certificate of a coordinator.
	coordinatorsOnly
	// pings is the class of the method PingCheck, which delivers a job's report (a ping) to a push
	// check. Editors, admins and coordinators may call it. A coordinator's calls are not audited,
	// because anyone can cause them by sending a ping to it.
	pings
)

// methods maps each gRPC method to the level of access that it requires. Standard methods, such as
// GetPod, are in kindMethods instead. A * matches all other methods of a service. A method that is
// missing from both tables is denied.
var methods = map[string]class{
	"/grpc.health.v1.Health/*":                    authenticated,
	"/grpc.reflection.v1.ServerReflection/*":      authenticated,
	"/grpc.reflection.v1alpha.ServerReflection/*": authenticated,

	"/muster.agent.v1.AgentService/Join": public,
	"/muster.agent.v1.AgentService/*":    nodesOnly,

	"/muster.agent.v1.AgentService/RotateCertificate": agentsOnly,
	"/muster.agent.v1.VoterService/*":                 agentsOnly,

	"/muster.agent.v1.FollowerService/*": nodesOnly,
	"/muster.agent.v1.LeaseService/*":    coordinatorsOnly,

	"/muster.peer.v1.PeerService/Join": public,
	"/muster.peer.v1.PeerService/*":    coordinatorsOnly,

	"/muster.v1.CoordinatorService/GetLeader":         authenticated,
	"/muster.v1.CoordinatorService/GetTime":           harmless,
	"/muster.v1.CoordinatorService/ListCoordinators":  read,
	"/muster.v1.CoordinatorService/DeleteCoordinator": administer,

	"/muster.v1.CredentialService/GetCaller":             read,
	"/muster.v1.CredentialService/ReportPageCertificate": read,
	"/muster.v1.CredentialService/*":                     administer,

	"/muster.v1.AlertService/ListAlerts":        read,
	"/muster.v1.AlertService/AcknowledgeAlerts": respond,
	"/muster.v1.AlertService/ListReceivers":     read,
	"/muster.v1.AlertService/TestReceivers":     write,
	"/muster.v1.AlertService/DeleteReceiver":    administer,

	"/muster.v1.CheckService/ListCheckReports":  read,
	"/muster.v1.CheckService/ListCheckTargets":  read,
	"/muster.v1.CheckService/WatchCheckTargets": read,
	"/muster.v1.CheckService/GetCheckHistory":   read,
	"/muster.v1.CheckService/GetCheckSeries":    read,
	"/muster.v1.CheckService/ListOutages":       read,
	"/muster.v1.CheckService/ListCheckResults":  read,
	"/muster.v1.CheckService/WatchCheckResults": read,
	"/muster.v1.CheckService/RunCheck":          respond,
	"/muster.v1.CheckService/PingCheck":         pings,

	"/muster.v1.PodService/ReadPodLogs":     read,
	"/muster.v1.PodService/GetPodDiagnosis": read,
	"/muster.v1.PodService/ListTroubles":    read,
	"/muster.v1.PodService/MovePod":         write,
	"/muster.v1.PodService/ExecPod":         write,
	"/muster.v1.PodService/EvictPod":        write,

	"/muster.v1.PodService/PortForwardPod": write,

	"/muster.v1.NodeService/SetDrainEnd":      write,
	"/muster.v1.NodeService/GetNodeDiagnosis": read,

	"/muster.v1.PlacementService/ExplainPod":                 read,
	"/muster.v1.DeploymentService/ListDeploymentRevisions":   read,
	"/muster.v1.StatefulSetService/ListStatefulSetRevisions": read,
	"/muster.v1.DaemonSetService/ListDaemonSetRevisions":     read,

	"/muster.v1.ImageService/ListImages": read,
	"/muster.v1.ImageService/PullImage":  write, // editors can also cause a pull by creating a pod
	// Importing or removing an image affects the pods of other users.
	"/muster.v1.ImageService/ImportImages": administer,
	"/muster.v1.ImageService/RemoveImage":  administer,

	"/muster.v1.ProbeService/ListProbes":         read,
	"/muster.v1.ProbeService/WatchProbes":        read,
	"/muster.v1.ProbeService/ListProbeResults":   read,
	"/muster.v1.ProbeService/ListVerdictChanges": read,
	"/muster.v1.ProbeService/WatchProbeResults":  read,
	"/muster.v1.ProbeService/RunProbes":          respond,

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
	"/muster.v1.ClusterService/Login":         public,
	"/muster.v1.ClusterService/SaveSnapshot":  administer,
}

// rank maps each user role to the highest class of methods that the role may call.
var rank = map[identity.Role]class{
	identity.RoleViewer: read, identity.RoleResponder: respond, identity.RoleEditor: write, identity.RoleAdmin: administer,
}

// Outranks reports whether a user with the first role may do more than one with the second role.
// Every role of users outranks "".
func Outranks(role, other identity.Role) bool { return rank[role] > rank[other] }

// audited reports whether each call of this class by p belongs in the audit log. That is so for all
// calls that change something or reveal a secret.
func (c class) audited(p identity.Principal) bool {
	isUsersPing := c == pings && p.Kind == identity.KindUser
	return c == public || c == respond || c == write || c == administer || isUsersPing
}

// kindMethods returns the required level of access for the standard methods, such as Get and List,
// of all object kinds.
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

// Allow checks whether p may call a gRPC method, such as "/muster.v1.PodService/GetPod". It returns
// ErrDenied if the call is not allowed. The zero Principal is a caller without a certificate.
// Handlers must also use Authority.Caller to check that a node acts only on its own behalf.
func Allow(p identity.Principal, method string) error {
	c := classOf(method)
	switch {
	case c == 0:
		return fmt.Errorf("%s: %w: no role may call this method", method, ErrDenied)
	case c == public && p.Token != "":
		return errAPIToken
	case c == public, c == harmless:
		return nil
	case p.Kind == "":
		return fmt.Errorf("%s: %w", method, ErrNoCredentials)
	case c == authenticated,
		c == nodesOnly && p.Kind == identity.KindNode && p.Role != identity.RoleOutpost,
		c == agentsOnly && p.Kind == identity.KindNode,
		c == coordinatorsOnly && p.Kind == identity.KindCoordinator,
		c == pings && p.Kind == identity.KindCoordinator,
		c == pings && p.Kind == identity.KindUser && rank[p.Role] >= write,
		p.Kind == identity.KindUser && rank[p.Role] >= c:
		return nil
	}
	return fmt.Errorf("%s: %w to %s", method, ErrDenied, p)
}

type principalKey struct{}

// Principal returns the caller's identity, or the zero value if the caller has no certificate or
// token. The interceptors returned by Access store this identity in ctx.
func Principal(ctx context.Context) identity.Principal {
	p, _ := ctx.Value(principalKey{}).(identity.Principal)
	return p
}

// WithPrincipal returns a context in which p is the caller.
func WithPrincipal(ctx context.Context, p identity.Principal) context.Context {
	return context.WithValue(ctx, principalKey{}, p)
}

// Caller returns the name of the calling node, or ErrDenied if the caller is not a node. It returns
// ErrRevoked if the certificate is revoked, even if that happened during the call. It does not
// depend on the interceptors.
func (a *Authority) Caller(ctx context.Context) (node string, err error) {
	p := principal(ctx)
	if p.Kind != identity.KindNode {
		return "", fmt.Errorf("%w: only nodes may do this", ErrDenied)
	}
	return p.Name, a.users.CheckRevoked(p)
}

// principal returns the caller from ctx, or else from the connection's client certificate.
func principal(ctx context.Context) identity.Principal {
	if p, ok := ctx.Value(principalKey{}).(identity.Principal); ok {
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

// When a coordinator forwards a call, it names the original caller under these keys of the gRPC
// metadata. callerKey has the caller's URI or "anonymous", and callerAddressKey has its network
// address.
const callerKey, callerAddressKey = "muster-caller", "muster-caller-address"

// OnBehalf returns a context for forwarding a call to another coordinator. The receiver treats the
// call as if it came from the original caller in ctx. The receiver accepts a forwarded call only
// from a coordinator.
func OnBehalf(ctx context.Context) context.Context {
	caller, address := "anonymous", ""
	if p := principal(ctx); p.Kind != "" {
		caller = p.URI().String()
	}
	if remote, ok := peer.FromContext(ctx); ok {
		address = remote.Addr.String()
	}
	return metadata.AppendToOutgoingContext(ctx, callerKey, caller, callerAddressKey, address)
}

type forwardedKey struct{}

// Forwarded reports whether another coordinator has forwarded the call.
func Forwarded(ctx context.Context) bool { return ctx.Value(forwardedKey{}) != nil }

// CallerIP returns the IP address from which the call came, also if another coordinator has
// forwarded it. It is "" if that is unknown.
func CallerIP(ctx context.Context) string {
	address, forwarded := ctx.Value(forwardedKey{}).(string)
	if remote, ok := peer.FromContext(ctx); ok && !forwarded {
		address = remote.Addr.String()
	}
	host, _, _ := net.SplitHostPort(address)
	return host
}

// authenticate returns the sender of a call. If the call has an API token, that token alone
// decides. A user's certificate then adds no rights, and can't make up for a wrong token. The
// certificate of a server has other limits than a user, so it must not carry a token.
func authenticate(ctx context.Context, users *Users) (identity.Principal, error) {
	holder := principal(ctx)
	headers := metadata.ValueFromIncomingContext(ctx, identity.APITokenHeader)
	if len(headers) == 0 {
		return holder, nil
	}
	if holder.Kind != "" && holder.Kind != identity.KindUser {
		return holder, fmt.Errorf("%w: the certificate of a server can't be used with a token", ErrDenied)
	}
	if err := users.check(holder); err != nil {
		return holder, err
	}
	return users.bearer(headers)
}

// authorize checks that the caller may call method, and returns a context with its principal.
func authorize(ctx context.Context, method string, users *Users) (context.Context, error) {
	p, err := authenticate(ctx, users)
	if err != nil {
		return ctx, err
	}
	if p.Kind == identity.KindUser && p.Name == AdminName && p.Token == "" {
		users.renewals.noteAdmin(ctx)
	}
	if named := metadata.ValueFromIncomingContext(ctx, callerKey); len(named) > 0 {
		if p.Kind != identity.KindCoordinator {
			return ctx, fmt.Errorf("%s: %w: only a coordinator may name another caller", method, ErrDenied)
		}
		p = identity.Principal{}
		if uri, err := url.Parse(named[0]); err == nil {
			// An invalid URI gives the zero value, which is a caller without a certificate.
			p, _ = identity.FromURI(uri)
		}
		ctx = context.WithValue(ctx, forwardedKey{}, strings.Join(metadata.ValueFromIncomingContext(ctx, callerAddressKey), ","))
	}
	ctx = WithPrincipal(ctx, p)
	if err := users.check(p); err != nil {
		return ctx, err
	}
	return ctx, Allow(p, method)
}

// Screen returns a function that checks a call before gRPC reads its first message, and returns the
// sender. The function refuses revoked certificates, invalid API tokens, and the calls that a node
// or a stranger may not make. The forbidden calls of users pass this check, and [Access] refuses
// them later. The reason is that the audit log needs the name of the object, which is in the first
// message.
func Screen(log *slog.Logger, users *Users) func(ctx context.Context, method string) (identity.Principal, error) {
	refused := &telemetry.LineLimiter{}
	return func(ctx context.Context, method string) (identity.Principal, error) {
		p, err := authenticate(ctx, users)
		if err == nil {
			err = screen(ctx, p, method, users)
		}
		if err != nil {
			refused.Write(func(leftOut int) { Audit(WithPrincipal(ctx, p), log.With("left_out", leftOut), method, nil, err) })
		}
		return p, err
	}
}

func screen(ctx context.Context, p identity.Principal, method string, users *Users) error {
	// An agent first calls GetLeader, and then connects to the leader. Only the error of that
	// second call tells the agent that its node was deleted. So GetLeader must also work with a
	// revoked certificate.
	if p.Kind == identity.KindNode && method == "/muster.v1.CoordinatorService/GetLeader" {
		return nil
	}
	err := users.CheckRevoked(p)
	isNodeOrStranger := p.Kind == identity.KindNode || p.Kind == ""
	if err == nil && isNodeOrStranger {
		_, err = authorize(ctx, method, users)
	}
	return err
}

// Access returns interceptors that authorize every call. They write joins, logins and denied calls
// to the audit log. They also log calls that need more than the role viewer. A stream ends when its
// user is revoked, or its token expires.
//
// They return ErrDenied as a plain Go error. Chain them after the interceptors that convert errors
// to gRPC statuses.
func Access(log *slog.Logger, users *Users) (grpc.UnaryServerInterceptor, grpc.StreamServerInterceptor) {
	refused := &telemetry.LineLimiter{}
	failed := func(ctx context.Context, method string, req any, err error) {
		refused.Write(func(leftOut int) { Audit(ctx, log.With("left_out", leftOut), method, req, err) })
	}
	unary := func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		ctx, err := authorize(ctx, info.FullMethod, users)
		if err != nil {
			failed(ctx, info.FullMethod, req, err)
			return nil, err
		}
		resp, err := handler(ctx, req)
		switch c := classOf(info.FullMethod); {
		case c == public && err != nil:
			failed(ctx, info.FullMethod, req, err)
		case c.audited(Principal(ctx)):
			Audit(ctx, log, info.FullMethod, req, err)
		}
		return resp, err
	}
	streams := func(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		ctx, err := authorize(ss.Context(), info.FullMethod, users)
		if err != nil {
			failed(ctx, info.FullMethod, nil, err)
			return err
		}
		// For a client stream, the handler calls Audit itself. The target of the call is known only
		// after the first message has arrived.
		if !info.IsClientStream && classOf(info.FullMethod).audited(Principal(ctx)) {
			Audit(ctx, log, info.FullMethod, nil, nil)
		}
		handle := func(ctx context.Context) error { return handler(srv, &stream{ss, ctx}) }
		if Principal(ctx).Kind == identity.KindUser {
			return users.serveStream(ctx, handle)
		}
		return handle(ctx)
	}
	return unary, streams
}

type stream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *stream) Context() context.Context { return s.ctx }
