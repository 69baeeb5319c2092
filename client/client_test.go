package client

import (
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"iter"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/reason"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func reasonError(code codes.Code, r Reason) error {
	return must(status.New(code, "refused").WithDetails(&errdetails.ErrorInfo{Domain: reason.Domain, Reason: string(r)})).Err()
}

func newMessage(d protoreflect.MessageDescriptor) proto.Message {
	return must(protoregistry.GlobalTypes.FindMessageByName(d.FullName())).New().Interface()
}

// selfSigned returns well-formed credentials.
func selfSigned(server string) Config {
	key, template := must(identity.NewKey()), &x509.Certificate{SerialNumber: big.NewInt(1)}
	cert := pem.EncodeToMemory(&pem.Block{
		Type: "CERTIFICATE", Bytes: must(x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)),
	})
	private := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))})
	return Config{Server: server, CA: cert, Certificate: cert, Key: private}
}

// podServer lists the pods "0" to "4" in pages of two. In the namespace "broken", the second page
// fails.
type podServer struct {
	musterv1.UnimplementedPodServiceServer
	lists atomic.Int32
}

func (s *podServer) ListPods(_ context.Context, r *musterv1.ListPodsRequest) (*musterv1.ListPodsResponse, error) {
	s.lists.Add(1)
	from, _ := strconv.Atoi(r.PageToken)
	if from > 0 && r.GetFilter().GetNamespace() == "broken" {
		return nil, reasonError(codes.Unavailable, ErrStopping)
	}
	resp := &musterv1.ListPodsResponse{}
	for i := from; i < min(from+2, 5); i++ {
		resp.Pods = append(resp.Pods, &musterv1.Pod{Meta: &musterv1.ObjectMeta{Name: fmt.Sprint(i)}})
	}
	if from+2 < 5 {
		resp.NextPageToken = fmt.Sprint(from + 2)
	}
	return resp, nil
}

func (*podServer) GetPod(context.Context, *musterv1.GetPodRequest) (*musterv1.GetPodResponse, error) {
	return nil, reasonError(codes.NotFound, ErrNotFound)
}

func (*podServer) ReadPodLogs(r *musterv1.ReadPodLogsRequest, _ musterv1.PodService_ReadPodLogsServer) error {
	if r.Name == "" {
		return reasonError(codes.NotFound, ErrNotFound)
	}
	return nil
}

func serve(t *testing.T) (*Client, *podServer) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	s := grpc.NewServer()
	pods := &podServer{}
	musterv1.RegisterPodServiceServer(s, pods)
	go s.Serve(l)
	t.Cleanup(s.Stop)
	c := must(New(selfSigned(l.Addr().String()), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { c.Close() })
	return c, pods
}

func TestOnlyCallsThatChangedNothingAreRepeated(t *testing.T) {
	broken := status.Error(codes.Unavailable, "error reading from server: EOF")
	for _, c := range []struct {
		method string
		sent   bool
		err    error
		calls  int
		reason Reason
	}{
		{"GetPod", true, broken, 2, ""},
		{"UpdatePod", true, reasonError(codes.Unavailable, ErrNotLeader), 2, ""},
		{"UpdatePod", true, broken, 1, ErrOutcomeUnknown},
		{"UpdatePod", false, broken, 1, ""},
		{"ListPods", true, reasonError(codes.Unavailable, ErrNoQuorum), 1, ErrNoQuorum},
	} {
		calls := 0
		failOnce := func(_ context.Context, _ string, _, _ any, _ *grpc.ClientConn, opts ...grpc.CallOption) error {
			if c.sent {
				opts[0].(grpc.PeerCallOption).PeerAddr.Addr = &net.TCPAddr{}
			}
			calls++
			if calls > 1 {
				return nil
			}
			return c.err
		}
		err := unaryErrors(t.Context(), "/muster.v1.PodService/"+c.method, nil, nil, nil, failOnce)
		if r, _ := errors.AsType[Reason](err); calls != c.calls || r != c.reason || (err == nil) != (calls == 2) {
			t.Errorf("%s after %v: %d calls and %v, want %d and %q", c.method, c.err, calls, err, c.calls, c.reason)
		}
	}
}

func TestErrorsMatchTheirReasonAndKeepTheirStatus(t *testing.T) {
	c, _ := serve(t)
	_, unary := c.Pods.GetPod(t.Context(), &musterv1.GetPodRequest{})
	_, stream := must(c.Pods.ReadPodLogs(t.Context(), &musterv1.ReadPodLogsRequest{})).Recv()
	for _, err := range []error{unary, stream} {
		r, _ := errors.AsType[Reason](fmt.Errorf("wrapped: %w", err))
		if !errors.Is(err, ErrNotFound) || errors.Is(err, ErrDenied) || r != ErrNotFound ||
			!proto.Equal(status.Convert(err).Proto(), status.Convert(reasonError(codes.NotFound, ErrNotFound)).Proto()) {
			t.Errorf("%v has the reason %q", err, r)
		}
	}
	_, err := must(c.Pods.ReadPodLogs(t.Context(), &musterv1.ReadPodLogsRequest{Name: "a"})).Recv()
	if err != io.EOF { //nolint:errorlint // callers of gRPC compare with ==
		t.Errorf("a stream ends with %#v", err)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	for _, ctx := range []context.Context{canceled, expired} {
		if _, err := c.Pods.GetPod(ctx, &musterv1.GetPodRequest{}); !errors.Is(err, ctx.Err()) {
			t.Errorf("%v does not match %v", err, ctx.Err())
		}
	}
}

func TestListFetchesPagesAsNeeded(t *testing.T) {
	c, server := serve(t)
	req := &musterv1.ListPodsRequest{}
	pods := List[*musterv1.Pod](t.Context(), c, req)
	for range pods {
		break
	}
	if n := server.lists.Load(); n != 1 {
		t.Errorf("%d calls for the first pod", n)
	}
	for range 2 { // a sequence starts again each time
		names := ""
		for pod, err := range pods {
			names += must(pod, err).Meta.Name
		}
		if names != "01234" || req.PageToken != "" {
			t.Errorf("listed %q, and left the request as %v", names, req)
		}
	}
	var errs []error
	for _, err := range List[*musterv1.Pod](t.Context(), c, &musterv1.ListPodsRequest{Filter: &musterv1.PodFilter{Namespace: "broken"}}) {
		errs = append(errs, err)
	}
	if len(errs) != 3 || !errors.Is(errs[2], ErrStopping) {
		t.Errorf("errors %v, want two pods and then an error", errs)
	}
}

func lastError[T any](seq iter.Seq2[T, error]) (err error) {
	for _, err = range seq {
	}
	return err
}

func TestWrongArgumentsAreExplained(t *testing.T) {
	ctx := t.Context()
	for want, err := range map[string]error{
		"ListPods returns *musterv1.Pod, not *musterv1.Node": lastError(List[*musterv1.Node](ctx, nil, &musterv1.ListPodsRequest{})),
		"does not support GetPodRequest":                     lastError(List[*musterv1.Pod](ctx, nil, &musterv1.GetPodRequest{})),
		"does not support ListPodsRequest":                   lastError(Watch[*musterv1.Pod](ctx, nil, &musterv1.ListPodsRequest{})),
		"does not support WatchProbeResultsRequest":          lastError(Watch[proto.Message](ctx, nil, &musterv1.WatchProbeResultsRequest{})),
		"client.List: the request is nil":                    lastError(List[*musterv1.Pod](ctx, nil, nil)),
		"client.Watch: the request is nil":                   lastError(Watch[*musterv1.Pod](ctx, nil, (*musterv1.WatchPodsRequest)(nil))),
		"revision: must be 0":                                lastError(Watch[*musterv1.Pod](ctx, nil, &musterv1.WatchPodsRequest{Revision: 1})),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

func TestClosingTheClientEndsItsWatches(t *testing.T) {
	c := must(New(selfSigned("127.0.0.1:1")))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, err := range Watch[*musterv1.Pod](ctx, c, &musterv1.WatchPodsRequest{}) {
		c.Close()
		if err != nil && !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}
}

// With the defaults of grpc-go 1.85, the pause grows to 120 s (doc/connection-backoff.md in the
// gRPC repository).
func TestClientRedialsOftenDuringLongOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last atomic.Int64
		c := must(New(selfSigned("h:1"), grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			last.Store(time.Now().UnixNano())
			return nil, io.EOF
		})))
		defer c.Close()
		c.Connect()
		for range 100 {
			time.Sleep(10 * time.Second)
			if pause := time.Since(time.Unix(0, last.Load())); pause > 3*time.Second {
				t.Fatalf("no attempt for %v", pause)
			}
		}
	})
}

func TestFromConfigSelectsLikeTheCommandLine(t *testing.T) {
	home, creds := t.TempDir(), selfSigned("")
	save := func(path, host string) string {
		conf := clientconfig.Config{CurrentContext: "a"}
		for _, name := range []string{"a", "b", "c"} {
			conf.Set(clientconfig.Context{
				Name: name, Server: host + "-" + name, CA: string(creds.CA), Certificate: string(creds.Certificate), Key: string(creds.Key),
			})
		}
		return must(path, conf.Save(path))
	}
	save(filepath.Join(home, ".config/muster/config.yaml"), "home")
	env, arg := save(filepath.Join(home, "env"), "env"), save(filepath.Join(home, "arg"), "arg")
	t.Setenv("HOME", home)
	for _, c := range []struct{ envPath, envContext, path, context, want string }{
		{"", "", "", "", "home-a"}, {env, "b", "", "", "env-b"}, {env, "b", arg, "c", "arg-c"},
	} {
		t.Setenv("MUSTER_CONFIG", c.envPath)
		t.Setenv("MUSTER_CONTEXT", c.envContext)
		client := must(FromConfig(c.path, c.context))
		client.Close()
		if !strings.HasSuffix(client.Target(), c.want) {
			t.Errorf("%+v: connects to %s", c, client.Target())
		}
	}
}

func TestFromPEMNamesWhatIsWrong(t *testing.T) {
	dir, creds := t.TempDir(), selfSigned("")
	for _, step := range []struct {
		file    string
		content []byte
		want    string
	}{
		{"ca.pem", nil, "cert.pem"}, {"cert.pem", creds.Certificate, "key.pem"}, {"key.pem", nil, "ca: no certificate"},
		{"ca.pem", creds.CA, "certificate and key"}, {"key.pem", creds.Key, "<nil>"},
	} {
		must(0, os.WriteFile(filepath.Join(dir, step.file), step.content, 0o600))
		if _, err := FromPEM("h:1", dir); !strings.Contains(fmt.Sprint(err), step.want) {
			t.Errorf("after %s was written: %v, want %s", step.file, err, step.want)
		}
	}
}

func TestClientHasEveryService(t *testing.T) {
	c, _ := serve(t)
	set := map[string]bool{}
	for f, v := range reflect.ValueOf(*c).Fields() {
		set[f.Type.Name()] = !v.IsNil()
	}
	for s := range services() {
		if !set[string(s.Name())+"Client"] {
			t.Errorf("Client has no %s", s.Name())
		}
	}
}

func TestImportsNeitherKubernetesNorEtcd(t *testing.T) {
	deps := strings.Fields(string(must(exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output())))
	if !slices.Contains(deps, "google.golang.org/grpc") {
		t.Fatalf("go list printed %q", deps)
	}
	for _, path := range deps {
		if strings.Contains(path, "k8s.io") || strings.Contains(path, "etcd") {
			t.Errorf("package client depends on %s", path)
		}
	}
}
