package attempt

import (
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strconv"
	"strings"
	"time"

	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxGRPCMessage limits the size of a response message. maxGRPCHeader limits the size of the
	// response's headers. Both are in bytes.
	maxGRPCMessage, maxGRPCHeader = MaxOutput, 64 << 10
	// grpcBuffer is the size of a connection's buffers. A typical response has only a few dozen
	// bytes.
	grpcBuffer = 4 << 10
	// maxGRPCTimeout is the largest number that the gRPC protocol allows in the header
	// grpc-timeout.
	maxGRPCTimeout = 99_999_999
)

// errNotConnected means that no server has answered in HTTP/2.
var errNotConnected = errors.New("not connected")

// health runs a gRPC health check on a new connection. Any status except SERVING is a failure (rule
// 3.5). A failed connect is reported immediately, whereas the kubelet retries until the timeout
// (3.5.1).
func (a *Attempter) health(ctx context.Context, q *Request, address string) Result {
	var result *healthpb.HealthCheckResponse
	err := errUnusual
	if !q.unusual {
		result, err = a.checkByFrames(ctx, address, q.Probe.GRPC)
	}
	q.unusual = errors.Is(err, errUnusual)
	if q.unusual {
		result, err = a.checkByLibrary(ctx, address, q.Probe.GRPC)
	}
	switch s, timeout := status.Convert(err), q.Probe.Timeout; {
	case err == nil && result.GetStatus() == healthpb.HealthCheckResponse_SERVING:
		return Result{Outcome: spec.OutcomeSuccess, Output: "service healthy", CPU: -1}
	case err == nil:
		return failed(fmt.Sprintf("service unhealthy (responded with %q)", result.GetStatus()))
	case errors.Is(err, errNotConnected):
		return failed(fmt.Sprintf("timeout: failed to connect service %q within %v: %v", address, timeout, context.DeadlineExceeded))
	case s.Code() == codes.Unimplemented:
		return failed("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): " + s.Message())
	case s.Code() == codes.DeadlineExceeded:
		return failed(fmt.Sprintf("timeout: health rpc did not complete within %v", timeout))
	default:
		return failed(fmt.Sprintf("error: health rpc probe failed: %v", err))
	}
}

// checkByFrames calls the gRPC health service by writing HTTP/2 frames directly, which costs much
// less than grpc-go. If it returns errUnusual, the caller must repeat the call with checkByLibrary.
// ctx must have a deadline.
func (a *Attempter) checkByFrames(ctx context.Context, address string, action *spec.GRPCAction) (*healthpb.HealthCheckResponse, error) {
	message, err := proto.Marshal(&healthpb.HealthCheckRequest{Service: action.Service})
	if err != nil {
		return nil, errUnusual
	}
	conn, scheme, err := a.dialGRPC(ctx, address, action)
	if errors.Is(err, errUnusual) {
		return nil, err
	} else if err != nil {
		return nil, errNotConnected
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	header := fields(":method", "POST", ":scheme", scheme, ":path", healthpb.Health_Check_FullMethodName, ":authority", address,
		"content-type", "application/grpc", "user-agent", UserAgent+" grpc-go/"+grpc.Version, "te", "trailers",
		"grpc-timeout", strconv.FormatInt(min(max(0, time.Until(deadline).Milliseconds())+1, maxGRPCTimeout), 10)+"m")
	var x exchange
	body := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	if err = x.run(conn, header, body, maxGRPCHeader, maxGRPCMessage); err == nil {
		return x.healthResponse()
	}
	switch err = contextError(ctx, err); {
	case errors.Is(err, errUnusual):
		return nil, err
	case !x.greeted:
		return nil, errNotConnected
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return nil, status.FromContextError(err).Err()
	}
	return nil, status.Errorf(codes.Unavailable, "error reading from server: %v", err)
}

// dialGRPC opens a connection for one gRPC call, with TLS if the probe asks for it. It also returns
// the URL scheme, "http" or "https".
func (a *Attempter) dialGRPC(ctx context.Context, address string, action *spec.GRPCAction) (net.Conn, string, error) {
	raw, err := a.sockets.dialBatched(ctx, address)
	if err != nil || action.Mode != spec.ModeTLS {
		return raw, "http", err
	}
	// Pass no server name. The target is a pod's IP address, and TLS never sends an IP address as
	// the server name (SNI).
	conn, err := raw.handshake("", "h2")
	if err == nil && conn.ConnectionState().NegotiatedProtocol == "" {
		conn.Close()
		err = errUnusual
	}
	return conn, "https", err
}

// healthResponse decodes the response to a gRPC health check. If the gRPC status is OK, it returns
// the response's single, uncompressed message. It returns any other status as an error. For a
// response that it can't decode, it returns errUnusual.
func (x *exchange) healthResponse() (*healthpb.HealthCheckResponse, error) {
	header, headerOK := grpcFields(x.header)
	last, trailerOK := grpcFields(x.trailer)
	if x.trailer == nil && x.body == nil {
		last = header
	}
	code, err := strconv.ParseUint(last["grpc-status"], 10, 16)
	kind, _, _ := strings.Cut(header["content-type"], "+")
	if err != nil || !x.ended || !headerOK || !trailerOK || header[":status"] != "200" || kind != "application/grpc" {
		return nil, errUnusual
	}
	text, err := url.PathUnescape(last["grpc-message"])
	if code != 0 && err == nil {
		return nil, status.Error(codes.Code(code), text)
	}
	var result healthpb.HealthCheckResponse
	if b := x.body; code != 0 || len(b) < 5 || len(b) > maxGRPCMessage || b[0] != 0 || int(binary.BigEndian.Uint32(b[1:])) != len(b)-5 ||
		proto.Unmarshal(b[5:], &result) != nil {
		return nil, errUnusual
	}
	return &result, nil
}

// grpcFields converts a header list to a map. If a name is repeated, the last value wins.
// grpcFields returns false if grpc-go might reject one of the headers, so that the caller can leave
// the call to grpc-go.
func grpcFields(list []hpack.HeaderField) (map[string]string, bool) {
	values := make(map[string]string, len(list))
	for _, f := range list {
		var err error
		switch {
		case f.Name == "grpc-status":
			_, err = strconv.ParseUint(f.Value, 10, 16)
		case f.Name == "grpc-status-details-bin", f.Name == "grpc-encoding" && f.Value != "identity":
			err = errUnusual
		case strings.HasSuffix(f.Name, "-bin") && len(f.Value)%4 == 0:
			_, err = base64.StdEncoding.DecodeString(f.Value)
		case strings.HasSuffix(f.Name, "-bin"):
			_, err = base64.RawStdEncoding.DecodeString(f.Value)
		}
		if err != nil {
			return nil, false
		}
		values[f.Name] = f.Value
	}
	return values, true
}

// checkByLibrary calls the health service with grpc-go. Its error is errNotConnected or a gRPC
// status.
func (a *Attempter) checkByLibrary(ctx context.Context, address string, action *spec.GRPCAction) (*healthpb.HealthCheckResponse, error) {
	creds := insecure.NewCredentials()
	if action.Mode == spec.ModeTLS {
		creds = credentials.NewTLS(tlsConfig())
	}
	conn, err := grpc.NewClient("passthrough:///"+address,
		grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return a.sockets.dial(ctx, "tcp", address)
		}),
		grpc.WithUserAgent(UserAgent),
		grpc.WithNoProxy(), grpc.WithDisableServiceConfig(), grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxGRPCMessage)), grpc.WithMaxHeaderListSize(maxGRPCHeader),
		grpc.WithReadBufferSize(grpcBuffer), grpc.WithWriteBufferSize(grpcBuffer),
	)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if !connected(ctx, conn) {
		return nil, errNotConnected
	}
	return healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{Service: action.Service})
}

// connected makes one connection attempt and reports whether it succeeded.
func connected(ctx context.Context, conn *grpc.ClientConn) bool {
	conn.Connect()
	begun := false
	for {
		at := conn.GetState()
		switch {
		case at == connectivity.Ready, at == connectivity.Idle && begun:
			// If the state is Idle again, the connection was established and then closed. The RPC
			// will report why it was closed.
			return true
		case at == connectivity.TransientFailure, at == connectivity.Shutdown:
			return false
		}
		begun = begun || at == connectivity.Connecting
		if !conn.WaitForStateChange(ctx, at) {
			return false
		}
	}
}
