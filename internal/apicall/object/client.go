package object

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	api "github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
)

// callTimeout limits a unary call, regardless of --timeout.
const callTimeout = 30 * time.Second

// slowMethods lists the calls to which callTimeout does not apply. They wait for an image registry,
// an alert receiver or a probed target, which may be slow. The server ends these calls if they
// stall.
var slowMethods = []string{
	musterv1.ImageService_PullImage_FullMethodName, musterv1.AlertService_TestReceivers_FullMethodName,
	musterv1.CheckService_RunCheck_FullMethodName,
}

// Client is a connection to a coordinator's API.
type Client struct {
	*api.Client
	Target clientconfig.Context
	// Warnings collects the warnings in the responses to reads. They are printed when the command
	// ends.
	Warnings []string
}

// Dial returns a client for the cluster of a context. It does not send a request.
func Dial(target clientconfig.Context) (*Client, error) {
	c, err := api.New(
		api.Config{
			Server: target.Server, Coordinators: target.Coordinators, Learned: target.Learned, File: target.File, Context: target.Name,
			CA: []byte(target.CA), Certificate: []byte(target.Certificate), Key: []byte(target.Key),
		},
		grpc.WithChainUnaryInterceptor(unaryInterceptor(target)), grpc.WithChainStreamInterceptor(streamInterceptor(target)))
	if err != nil {
		return nil, fmt.Errorf("context %q: %w", target.Name, err)
	}
	return &Client{Client: c, Target: target}, nil
}

// WithClient reads a client config, and calls f with a new client for it. It closes the client
// afterwards.
func WithClient(read func() (clientconfig.Context, error), f func(*Client) error) error {
	target, err := read()
	if err != nil {
		return err
	}
	c, err := Dial(target)
	if err != nil {
		return err
	}
	defer c.Close()
	return f(c)
}

// IsBelowEditor reports whether the client's certificate has the role viewer or responder. These
// roles can't read Secrets, and can't write most kinds.
func (c *Client) IsBelowEditor() bool {
	block, _ := pem.Decode([]byte(c.Target.Certificate))
	if block == nil {
		return false
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return false
	}
	principal, err := identity.FromCertificate(certificate)
	if err != nil {
		return false
	}
	return principal.Role == identity.RoleViewer || principal.Role == identity.RoleResponder
}

// ReceiveAll passes each message of the stream to the callback, until the stream ends or the
// callback fails. It returns nil if the stream ends normally.
func ReceiveAll[M any](stream interface{ Recv() (M, error) }, handle func(M) error) error {
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			err = handle(m)
		}
		if err != nil {
			return err
		}
	}
}

// CopyData writes the data of all messages of a stream to out.
func CopyData[M interface{ GetData() []byte }](out io.Writer, stream interface{ Recv() (M, error) }) error {
	return ReceiveAll(stream, func(m M) error {
		_, err := out.Write(m.GetData())
		return err
	})
}

// unaryInterceptor applies callTimeout and adds the server's address to errors.
func unaryInterceptor(target clientconfig.Context) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
		opts ...grpc.CallOption) error {
		if !slices.Contains(slowMethods, method) {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, callTimeout)
			defer cancel()
		}
		if err := invoke(ctx, method, req, reply, cc, opts...); err != nil {
			return &apicall.ServerError{Target: target, Err: err}
		}
		return nil
	}
}

func streamInterceptor(target clientconfig.Context) grpc.StreamClientInterceptor {
	return func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		opts ...grpc.CallOption) (grpc.ClientStream, error) {
		s, err := open(ctx, desc, cc, method, opts...)
		if err != nil {
			return nil, &apicall.ServerError{Target: target, Err: err}
		}
		return &namedStream{s, target}, nil
	}
}

type namedStream struct {
	grpc.ClientStream
	target clientconfig.Context
}

// RecvMsg adds the server's address to gRPC errors.
func (s *namedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if _, ok := status.FromError(err); err == nil || !ok {
		return err
	}
	return &apicall.ServerError{Target: s.target, Err: err}
}
