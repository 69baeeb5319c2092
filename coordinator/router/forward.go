package router

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/reason"
)

// frame can carry a protobuf message of any type. Protobuf keeps unknown fields, so a message that
// is decoded into a frame is sent on unchanged.
type frame = emptypb.Empty

// forward passes a call on to the leader. It ends the call if the leader changes or stops
// responding.
func forward(caller context.Context, leader *peers.Leader, c call) error {
	ctx, cancel := until(caller, leader.Context)
	defer cancel()
	err := c.forward(trust.OnBehalf(ctx), leader.Address)
	// Errors that the leader itself returns carry a reason (see reason.Of). An Unavailable error
	// without a reason therefore means that the connection has failed.
	disconnected := status.Code(err) == codes.Unavailable && reason.Of(err) == ""
	leaderGone := status.Code(err) == codes.Canceled && caller.Err() == nil
	lost := disconnected || leaderGone
	refused := reason.Of(err) == reason.NotLeader
	safeToRepeat := lost && c.repeatable()
	switch {
	case !c.stream && (refused || safeToRepeat):
		return errNotBegun
	case lost:
		return c.interrupted()
	}
	return err
}

func (r *Router) forwardUnary(ctx context.Context, leader, method string, req any) (any, error) {
	conn, err := r.peers.Conn(leader)
	if err != nil {
		return nil, err
	}
	// Use a stream instead of Invoke. If opening it fails, the request has certainly not been sent,
	// and may be routed again.
	to, err := conn.NewStream(ctx, &grpc.StreamDesc{}, method)
	if err != nil {
		return nil, errNotBegun
	}
	_ = to.SendMsg(req) // RecvMsg returns the error
	resp := &frame{}
	return resp, to.RecvMsg(resp)
}

// forwardStream passes a streaming call on to the leader, over a new connection. A connection
// allows only a limited number of streams, so long watches on a shared connection could block other
// callers.
func (r *Router) forwardStream(ctx context.Context, leader, method string, shape *grpc.StreamDesc, from grpc.ServerStream) error {
	conn, err := r.peers.Dial(leader)
	if err != nil {
		return err
	}
	defer conn.Close()
	to, err := conn.NewStream(ctx, shape, method)
	if err != nil {
		return errNotBegun
	}
	// This goroutine exits when the call ends.
	go func() {
		if errors.Is(relay(from, to), io.EOF) {
			_ = to.CloseSend() // never fails
		}
	}()
	if err := relay(to, from); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// relay copies messages until either stream fails.
func relay(from interface{ RecvMsg(any) error }, to interface{ SendMsg(any) error }) (err error) {
	for err == nil {
		m := &frame{}
		if err = from.RecvMsg(m); err == nil {
			err = to.SendMsg(m)
		}
	}
	return err
}
