package handler

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/model/check"
)

// maxGRPCMessage limits the size of a health response, in bytes. A normal response has two bytes.
const maxGRPCMessage = 4 << 10

func compileGRPC(p *Probe) (runFunc, error) {
	req := &healthpb.HealthCheckRequest{Service: cmp.Or(p.spec.GRPC, &check.GRPC{}).Service}
	return func(a *attempt) error {
		target := a.target
		c, err := a.dial(target.Host, target.Port)
		if err != nil {
			return err
		}
		defer c.abort()
		creds := insecure.NewCredentials()
		if target.TLS {
			if err := a.handshake(c, target.Host, true, "h2"); err != nil {
				return err
			}
			creds = alreadySecure{creds}
		}
		lent := &grpcConn{conn: c}
		recorded := &recordedConn{Conn: lent}
		var used atomic.Bool
		client, err := grpc.NewClient("passthrough:///"+net.JoinHostPort(cmp.Or(a.tls.ServerName, target.Host), strconv.Itoa(target.Port)),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
				if used.Swap(true) {
					return nil, errors.New("the connection was closed")
				}
				return recorded, nil
			}),
			grpc.WithTransportCredentials(creds), grpc.WithUserAgent(userAgent), grpc.WithDisableRetry(), grpc.WithDisableServiceConfig(),
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxGRPCMessage)), grpc.WithMaxHeaderListSize(maxHeader),
			grpc.WithReadBufferSize(maxGRPCMessage), grpc.WithWriteBufferSize(maxGRPCMessage), grpc.WithStaticStreamWindowSize(64<<10))
		if err != nil {
			return errored("%v", err)
		}
		defer func() {
			// client.Close may block for 10 s, so abort the connection after closeWait.
			defer time.AfterFunc(closeWait, c.abort).Stop()
			lent.isJudged.Store(true)
			client.Close()
		}()
		response, err := healthpb.NewHealthClient(client).Check(a.ctx, req)
		a.lap(&a.result.Phases.Processing)
		a.stopClock()
		// The call may have failed because of a TLS alert, but grpc-go does not return the alert. A
		// TLS connection returns the same alert from every later read, so the read in a.endAndRead
		// still finds it.
		if target.TLS && status.Code(err) == codes.Unavailable {
			if last := a.endAndRead(c); isAlert(last) {
				return a.explain("handshake", last)
			}
		}
		if err != nil {
			a.result.StatusCode, a.result.HTTPVersion = recorded.plainResponse()
		}
		a.passed = "SERVING"
		return a.judgeHealth(response, err, recorded.isEmpty())
	}, nil
}

func (a *attempt) judgeHealth(response *healthpb.HealthCheckResponse, err error, isSilent bool) error {
	s := status.Convert(err)
	reason := check.ReasonStatus
	isRefusal := s.Code() == codes.Unauthenticated || s.Code() == codes.PermissionDenied
	if isRefusal && a.sentCertificate() {
		reason = check.ReasonLogin
	}
	switch {
	case response.GetStatus() == healthpb.HealthCheckResponse_SERVING:
		return nil
	case err == nil:
		return failure(check.ReasonStatus, "got %s, want SERVING", response.GetStatus())
	case a.result.Duration > a.spec.Timeout-10*time.Millisecond:
		// The call has failed at about the deadline, so report a timeout. gRPC sends the deadline
		// to the server, and the server may report the timeout slightly before the client notices
		// it.
		return a.explain("response", context.DeadlineExceeded)
	case isSilent:
		// grpc-go reports a closed connection as if the server had sent the code Unavailable.
		return a.explain("response", io.EOF)
	case strings.Contains(s.Message(), "message larger than max"), strings.Contains(s.Message(), "header list size"):
		// grpc-go has no error types for its size limits, and a server may send the same codes.
		// Only the text shows the cause.
		return errored("the response is too large for muster%s", a.evidence(s.Message()))
	case a.result.StatusCode != 0 && a.result.HTTPVersion < 2:
		return failure(check.ReasonStatus, "got the HTTP status %d over HTTP/1, but gRPC needs HTTP/2", a.result.StatusCode)
	case a.result.StatusCode != 0:
		return failure(reason, "got the HTTP status %d instead of a gRPC response%s", a.result.StatusCode, a.evidence(s.Message()))
	case s.Code() == codes.Unimplemented:
		return failure(check.ReasonStatus, "the server does not have the service grpc.health.v1.Health")
	default:
		return failure(reason, "got the error %s%s", s.Code(), a.evidence(s.Message()))
	}
}

// alreadySecure is the gRPC credentials for a connection on which muster has already made the TLS
// handshake. With these credentials, gRPC makes no second handshake, but still uses the scheme
// https in its requests.
type alreadySecure struct {
	credentials.TransportCredentials
}

func (alreadySecure) Info() credentials.ProtocolInfo { return credentials.NewTLS(nil).Info() }

// lentConn wraps a connection that muster passes to a client library. When the library calls Close,
// only the sending side is closed. The library then reads until the target closes too, or until
// closeWait has passed. This avoids a TCP reset.
type lentConn struct{ *conn }

func (c lentConn) Close() error { return c.closeWrite() }

// grpcConn is like lentConn. But after the attempt's result is known, its Close ends the library's
// read at once.
type grpcConn struct {
	*conn
	isJudged atomic.Bool
}

func (c *grpcConn) Close() error {
	// A socket of package net can't linger, because the attempt closes it as soon as the library
	// has returned.
	if c.isJudged.Load() && c.stream != nil {
		c.linger()
		return nil
	}
	return c.closeWrite()
}
