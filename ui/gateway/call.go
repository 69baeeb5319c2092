package gateway

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/client"
)

const (
	// refusalWait is how long a watch waits for the coordinator's first message or error, before it
	// sends the status 200.
	refusalWait = 500 * time.Millisecond
	// keepalivePeriod is the longest silence of a watch. Reverse proxies, such as nginx, close a
	// response after 60 s without data.
	keepalivePeriod = 45 * time.Second
)

// visitor is what a gRPC call needs from its HTTP request. It travels through the generated
// handlers in the context.
type visitor struct {
	token    string
	response *response
}

type visitorKey struct{}

func withVisitor(ctx context.Context, v visitor) context.Context {
	return context.WithValue(ctx, visitorKey{}, v)
}

func visitorOf(ctx context.Context) visitor { return ctx.Value(visitorKey{}).(visitor) }

// tokenConn is a connection whose calls have the visitor's token as their only metadata.
type tokenConn struct{ conn grpc.ClientConnInterface }

func withOnlyToken(ctx context.Context) context.Context {
	return client.WithToken(metadata.NewOutgoingContext(ctx, nil), visitorOf(ctx).token)
}

func (c tokenConn) Invoke(ctx context.Context, method string, request, reply any, opts ...grpc.CallOption) error {
	return c.conn.Invoke(withOnlyToken(ctx), method, request, reply, opts...)
}

func (c tokenConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string,
	opts ...grpc.CallOption) (grpc.ClientStream, error) {
	stream, err := c.conn.NewStream(withOnlyToken(ctx), desc, method, opts...)
	if err != nil {
		return nil, err
	}
	return &watch{ClientStream: stream, response: visitorOf(ctx).response, answered: make(chan struct{})}, nil
}

// watch is a stream from the coordinator. It writes to the HTTP response while the coordinator is
// silent, which the generated handlers don't do. They call Header once, and then RecvMsg for each
// line.
type watch struct {
	grpc.ClientStream
	response *response
	// answered is closed when the coordinator has sent its first message, or has ended the stream.
	answered chan struct{}
}

// Header returns the error of a refused watch, so that the response gets that error's status.
// Otherwise it sends the status 200.
//
// The coordinator does not confirm a watch. Most watches begin with a list, but a resumed one may
// be silent for hours.
// So Header waits for at most refusalWait. A later error becomes a line of the response.
func (w *watch) Header() (metadata.MD, error) {
	var header metadata.MD
	go func() {
		header, _ = w.ClientStream.Header() // RecvMsg returns the error
		close(w.answered)
	}()
	select {
	case <-w.answered:
		// The header is nil if the stream has ended without a message.
		if header != nil {
			break
		}
		if err := w.ClientStream.RecvMsg(&emptypb.Empty{}); !errors.Is(err, io.EOF) {
			return nil, err
		}
	case <-time.After(refusalWait):
	}
	w.response.Header().Set("X-Accel-Buffering", "no") // nginx would otherwise collect the lines
	w.response.WriteHeader(http.StatusOK)
	return nil, w.response.FlushError()
}

// RecvMsg waits for the next message. During a long wait it writes spaces, which JSON allows before
// the next line's value.
func (w *watch) RecvMsg(message any) error {
	received := make(chan error, 1)
	// If RecvMsg returns early, the handler cancels the stream. That ends this goroutine.
	go func() {
		<-w.answered
		received <- w.ClientStream.RecvMsg(message)
	}()
	for {
		select {
		case err := <-received:
			return err
		case <-time.After(keepalivePeriod):
			_, _ = io.WriteString(w.response, " ") // FlushError returns the error
			if err := w.response.FlushError(); err != nil {
				return err
			}
		}
	}
}
