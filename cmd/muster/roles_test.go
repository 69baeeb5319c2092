package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/emptypb"

	api "github.com/musterhq/muster/client"
	"github.com/musterhq/muster/coordinator"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/proto/httpapi"
	"github.com/musterhq/muster/ui"
)

// callers is a set of kinds of callers.
type callers uint

const (
	stranger callers = 1 << iota
	// invalidToken is each bearer token that is not a valid token for the API.
	invalidToken
	viewerToken
	responderToken
	editorToken
	adminToken
	viewerCertificate
	responderCertificate
	editorCertificate
	adminCertificate
	nodeCertificate
	outpostCertificate
	coordinatorCertificate

	admins     = adminCertificate | adminToken
	editors    = editorCertificate | editorToken | admins
	responders = responderCertificate | responderToken | editors
	viewers    = viewerCertificate | viewerToken | responders
	agents     = nodeCertificate | outpostCertificate
	members    = viewers | agents | coordinatorCertificate
	everyone   = members | stranger
	// withoutToken is for the methods that issue certificates. An API token must not be exchanged
	// for one.
	withoutToken = everyone &^ (viewerToken | responderToken | editorToken | adminToken)
)

// caller is one way to call the coordinator.
type caller struct {
	name string
	kind callers
	// credentials is nil for a caller without a certificate.
	credentials *identity.Credentials
	// token is sent as a bearer token, unless it is empty.
	token string
}

// callWait is how long a call may take. No call of the test has a reason to wait.
const callWait = 30 * time.Second

// outpostCalls is the number of calls after which the test takes a new outpost. The coordinator
// delays the calls of a busy one.
const outpostCalls = 12

// pageToken is the token of the shared link.
const pageToken = "the-token-of-the-shared-link"

func TestEachMethodAdmitsExactlyItsCallers(t *testing.T) {
	t.Parallel()
	c := startRolesCluster(t)
	methods := c.methods()
	for name := range whoMayCall {
		if !slices.ContainsFunc(methods, func(m protoreflect.MethodDescriptor) bool { return string(m.FullName()) == name }) {
			t.Errorf("whoMayCall has a row for %s, but the coordinator has no such method", name)
		}
	}
	for _, method := range methods {
		if whoMayCall[string(method.FullName())] == 0 {
			t.Fatalf("decide who may call %s, and add its row to whoMayCall", method.FullName())
		}
	}
	t.Run("gRPC", func(t *testing.T) {
		for i, who := range c.callers {
			conn := c.dial(who.credentials)
			for j, method := range methods {
				if who.kind == outpostCertificate && j%outpostCalls == 0 {
					conn = c.dial(c.join(musterv1.Role_ROLE_OUTPOST))
				}
				isAllowed := whoMayCall[string(method.FullName())]&who.kind != 0
				var err error
				if isAllowed && method.Name() == "StartRotation" {
					// This call restarts the coordinator, so it gets a coordinator of its own.
					own := startRolesCluster(t)
					err = own.call(own.dial(own.callers[i].credentials), own.callers[i].token, method)
				} else {
					err = c.call(conn, who.token, method)
				}
				if !fitsRow(status.Code(err), who, isAllowed) {
					t.Errorf("%s calls %s: got %v, want allowed %v", who.name, method.FullName(), err, isAllowed)
				}
			}
		}
	})
	t.Run("HTTP", func(t *testing.T) {
		page := c.startPage()
		for _, who := range c.callers {
			if who.credentials != nil {
				continue
			}
			for _, route := range httpapi.Routes() {
				isAllowed := whoMayCall[string(route.RPC.FullName())]&who.kind != 0
				if code := request(t, page, who.token, route); !statusFitsRow(code, who, isAllowed) {
					t.Errorf("%s requests %s %s: got %d, want allowed %v", who.name, route.Method, route.Path, code, isAllowed)
				}
			}
		}
	})
}

// beforeHandler lists the codes of calls that may not have reached their handler.
var beforeHandler = []codes.Code{
	codes.PermissionDenied, codes.Unauthenticated, codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted,
}

// fitsRow reports whether the code of a call is right for a caller that the method allows or
// refuses. Most requests are empty, so an allowed call may fail in its handler.
func fitsRow(code codes.Code, who caller, isAllowed bool) bool {
	switch {
	case isAllowed:
		return !slices.Contains(beforeHandler, code)
	case who.kind&members == 0:
		return code == codes.Unauthenticated
	}
	return code == codes.PermissionDenied
}

// statusFitsRow is like fitsRow, for an HTTP status.
func statusFitsRow(code int, who caller, isAllowed bool) bool {
	switch {
	case isAllowed:
		return slices.Contains([]int{http.StatusOK, http.StatusBadRequest, http.StatusNotFound, http.StatusNotImplemented}, code)
	case who.kind&members == 0:
		return code == http.StatusUnauthorized
	}
	return code == http.StatusForbidden
}

// rolesCluster is a real coordinator in the test's process, with credentials for each kind of
// caller.
type rolesCluster struct {
	t       *testing.T
	config  clientconfig.Context
	admin   *api.Client
	callers []caller
	// joined counts the nodes that have joined. Each needs a new name.
	joined int
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// serveUntilCleanup runs a server until the end of the test.
func serveUntilCleanup(t *testing.T, run func(context.Context) error) {
	result := make(chan error, 1)
	go func() { result <- run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-result; err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

func startRolesCluster(t *testing.T) *rolesCluster {
	const anyPort = "127.0.0.1:0"
	dir := t.TempDir()
	serveUntilCleanup(t, must(coordinator.New(coordinator.Config{
		DataDir: dir, Name: "c", Listen: anyPort, HTTPListen: anyPort, GossipListen: anyPort, Settings: coordinator.DefaultSettings(),
		Log: slog.New(slog.DiscardHandler),
	})).Run)
	awaitFile(t, filepath.Join(dir, "addresses.json"))
	config := filepath.Join(dir, "client.yaml")
	c := &rolesCluster{t: t, config: must(clientconfig.Load(config)).Contexts[0], admin: must(api.FromConfig(config, ""))}
	t.Cleanup(func() { c.admin.Close() })

	revoked := c.apiToken("revoked", musterv1.Role_ROLE_ADMIN)
	must(c.admin.Credentials.RevokeUser(t.Context(), &musterv1.RevokeUserRequest{Name: "revoked"}))
	c.callers = []caller{
		{name: "a stranger", kind: stranger},
		{name: "a revoked token", kind: invalidToken, token: revoked},
		{name: "a wrong token", kind: invalidToken, token: withWrongSecret(c.apiToken("wrong", musterv1.Role_ROLE_ADMIN))},
		{name: "an admin's token for Login", kind: invalidToken, token: c.joinToken(musterv1.Role_ROLE_ADMIN).String()},
		{name: "the token of the shared link", kind: invalidToken, token: pageToken},
		{name: "a node", kind: nodeCertificate, credentials: c.join(musterv1.Role_ROLE_NODE)},
		{name: "an outpost", kind: outpostCertificate, credentials: c.join(musterv1.Role_ROLE_OUTPOST)},
		{name: "a coordinator", kind: coordinatorCertificate, credentials: must(identity.Load(filepath.Join(dir, "identity.pem")))},
	}
	for _, user := range []struct {
		name               string
		role               musterv1.Role
		certificate, token callers
	}{
		{"viewer", musterv1.Role_ROLE_VIEWER, viewerCertificate, viewerToken},
		{"responder", musterv1.Role_ROLE_RESPONDER, responderCertificate, responderToken},
		{"editor", musterv1.Role_ROLE_EDITOR, editorCertificate, editorToken},
		{"admin", musterv1.Role_ROLE_ADMIN, adminCertificate, adminToken},
	} {
		c.callers = append(c.callers,
			caller{name: user.name + " with a certificate", kind: user.certificate, credentials: c.login(user.name+"-certificate", user.role)},
			caller{name: user.name + " with a token", kind: user.token, token: c.apiToken(user.name+"-token", user.role)})
	}
	return c
}

func awaitFile(t *testing.T, path string) {
	deadline := time.Now().Add(time.Minute)
	for time.Now().Before(deadline) {
		if _, err := os.Stat(path); err == nil {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Fatalf("%s does not appear", path)
}

// withWrongSecret changes the last character of a token.
func withWrongSecret(token string) string {
	if start, endsWith2 := strings.CutSuffix(token, "2"); endsWith2 {
		return start + "3"
	}
	return token[:len(token)-1] + "2"
}

func (c *rolesCluster) apiToken(name string, role musterv1.Role) string {
	return must(c.admin.Credentials.CreateApiToken(c.t.Context(), &musterv1.CreateApiTokenRequest{Name: name, Role: role})).GetToken()
}

func (c *rolesCluster) joinToken(role musterv1.Role) identity.Token {
	return must(identity.ParseToken(must(c.admin.Cluster.CreateToken(c.t.Context(), &musterv1.CreateTokenRequest{Role: role})).GetToken()))
}

func (c *rolesCluster) loginRequest(role musterv1.Role, csr []byte) *musterv1.LoginRequest {
	token := c.joinToken(role)
	return &musterv1.LoginRequest{TokenId: token.ID, Secret: token.Secret, Csr: csr}
}

func (c *rolesCluster) joinRequest(role musterv1.Role, csr []byte) *agentv1.JoinRequest {
	token := c.joinToken(role)
	c.joined++
	return &agentv1.JoinRequest{
		TokenId: token.ID, Secret: token.Secret, Csr: csr, Node: fmt.Sprint("n", c.joined), Outpost: role == musterv1.Role_ROLE_OUTPOST,
		Capability: int32(spec.OwnCapability),
	}
}

func (c *rolesCluster) login(name string, role musterv1.Role) *identity.Credentials {
	key := must(identity.NewKey())
	issued := must(c.admin.Cluster.Login(c.t.Context(), c.loginRequest(role, must(identity.Request(key, name)))))
	return must(identity.NewCredentials(key, issued.GetCertificate(), issued.GetCa()))
}

func (c *rolesCluster) join(role musterv1.Role) *identity.Credentials {
	key := must(identity.NewKey())
	issued := must(agentv1.NewAgentServiceClient(c.admin).Join(c.t.Context(), c.joinRequest(role, must(identity.Request(key, "")))))
	return must(identity.NewCredentials(key, issued.GetCertificate(), issued.GetCa()))
}

// dial returns a plain gRPC connection, which repeats no call. own may be nil.
func (c *rolesCluster) dial(own *identity.Credentials) *grpc.ClientConn {
	var holder *identity.Holder
	if own != nil {
		holder = &identity.Holder{}
		holder.Set(own.TLS())
	}
	ca := must(c.config.ParseCA())
	conn := must(grpc.NewClient(c.config.Server, grpc.WithTransportCredentials(credentials.NewTLS(identity.ClientTLS(holder, ca)))))
	c.t.Cleanup(func() { conn.Close() })
	return conn
}

// methods returns the descriptors of all methods of the services that the coordinator lists.
func (c *rolesCluster) methods() (methods []protoreflect.MethodDescriptor) {
	stream := must(reflectionv1.NewServerReflectionClient(c.admin).ServerReflectionInfo(c.t.Context()))
	list := &reflectionv1.ServerReflectionRequest{MessageRequest: &reflectionv1.ServerReflectionRequest_ListServices{}}
	if err := errors.Join(stream.Send(list), stream.CloseSend()); err != nil {
		c.t.Fatal(err)
	}
	for _, listed := range must(stream.Recv()).GetListServicesResponse().GetService() {
		service := must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(listed.GetName())))
		all := service.(protoreflect.ServiceDescriptor).Methods()
		for i := range all.Len() {
			methods = append(methods, all.Get(i))
		}
	}
	return methods
}

// requestFor returns the request for a method. It is empty, unless the method checks a token in it.
// The refusal of that token would look like a refusal of the caller.
func (c *rolesCluster) requestFor(method protoreflect.MethodDescriptor) proto.Message {
	csr := func() []byte { return must(identity.Request(must(identity.NewKey()), "someone")) }
	switch method.FullName() {
	case "muster.v1.ClusterService.Login":
		return c.loginRequest(musterv1.Role_ROLE_VIEWER, csr())
	case "muster.agent.v1.AgentService.Join":
		return c.joinRequest(musterv1.Role_ROLE_NODE, csr())
	case "muster.agent.v1.AgentService.ReviewToken":
		return &agentv1.ReviewTokenRequest{Token: c.apiToken("scraper", musterv1.Role_ROLE_VIEWER)}
	case "muster.peer.v1.PeerService.Join":
		// The request lacks an address, so no coordinator is added.
		token := c.joinToken(musterv1.Role_ROLE_COORDINATOR)
		return &peerv1.JoinRequest{TokenId: token.ID, Secret: token.Secret, Csr: csr(), Name: "other"}
	}
	return &emptypb.Empty{}
}

// call sends one request, and returns the error of the first response. That works for unary methods
// and for all kinds of streams.
func (c *rolesCluster) call(conn *grpc.ClientConn, token string, method protoreflect.MethodDescriptor) error {
	ctx, cancel := context.WithTimeout(c.t.Context(), callWait)
	defer cancel()
	if token != "" {
		ctx = api.WithToken(ctx, token)
	}
	shape := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	stream, err := conn.NewStream(ctx, shape, fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name()))
	if err != nil {
		return err
	}
	// RecvMsg reports the cause of these errors.
	_ = stream.SendMsg(c.requestFor(method))
	_ = stream.CloseSend()
	if err := stream.RecvMsg(&emptypb.Empty{}); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// startPage starts "muster ui" with an admin's config, and returns its URL. A request must get none
// of the rights of that config.
func (c *rolesCluster) startPage() string {
	listener := must(ui.Listen("127.0.0.1:0"))
	cfg := ui.Config{Cluster: c.config, Token: pageToken, Log: slog.New(slog.DiscardHandler)}
	serveUntilCleanup(c.t, must(ui.New(cfg, listener)).Run)
	return "http://" + listener.Addr().String()
}

var pathParameter = regexp.MustCompile(`\{.*?\}`)

// request sends the simplest request for a route, and returns the status of the response.
func request(t *testing.T, page, token string, route httpapi.Route) int {
	ctx, cancel := context.WithTimeout(t.Context(), callWait)
	defer cancel()
	body := ""
	if route.Body != "" {
		body = "{}"
	}
	r := must(http.NewRequestWithContext(ctx, route.Method, page+pathParameter.ReplaceAllString(route.Path, "none"), strings.NewReader(body)))
	r.Header.Set("Content-Type", "application/json")
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	response := must(http.DefaultClient.Do(r))
	response.Body.Close()
	return response.StatusCode
}
