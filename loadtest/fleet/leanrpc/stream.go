package leanrpc

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"io"
	"strconv"
	"sync"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/wake"
)

// prefix is the number of bytes before each message: a flag for compression, and the length.
const prefix = 5

// stream is one call. conn.mu guards its fields.
type stream struct {
	grpc.ClientStream // nil: Header and Trailer are not implemented

	conn   *Conn
	id     uint32
	ctx    context.Context
	cancel context.CancelFunc
	// single is true if the client sends only one message in this call.
	single bool
	// changed is signaled when one of the fields below changes.
	changed  sync.Cond
	window   int
	received bytes.Buffer
	// err is set when the call has ended. It is io.EOF after a success.
	err error
}

// Invoke makes a unary call.
func (c *Conn) Invoke(ctx context.Context, method string, in, out any, _ ...grpc.CallOption) error {
	s, err := c.NewStream(ctx, &grpc.StreamDesc{}, method)
	if err != nil {
		return err
	}
	_ = s.SendMsg(in) // if it fails, RecvMsg returns the cause
	err = s.RecvMsg(out)
	// Wait until the server's trailers have ended the call. If Invoke returned earlier, the caller
	// might cancel ctx before they arrive, and that would reset the stream.
	<-s.Context().Done()
	return err
}

// NewStream waits for the handshake, and begins a call.
func (c *Conn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	if !wake.Wait(ctx, c.connecting.Done()) {
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.alive.Err() != nil {
		return nil, c.failure()
	}
	s := &stream{conn: c, id: c.nextID, window: c.window, single: !desc.ClientStreams}
	s.changed.L = &c.mu
	s.ctx, s.cancel = context.WithCancel(ctx)
	c.streams[s.id] = s
	c.nextID += 2
	c.header.Reset()
	for _, h := range [][2]string{
		{":method", "POST"}, {":scheme", "https"}, {":path", method}, {":authority", "muster"}, {"content-type", "application/grpc"},
	} {
		_ = c.encoder.WriteField(hpack.HeaderField{Name: h[0], Value: h[1]})
	}
	_ = c.framer.WriteHeaders(http2.HeadersFrameParam{StreamID: s.id, BlockFragment: c.header.Bytes(), EndHeaders: true})
	context.AfterFunc(s.ctx, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if s.err == nil {
			s.endLocked(status.FromContextError(ctx.Err()).Err())
			_ = c.framer.WriteRSTStream(s.id, http2.ErrCodeCancel)
			c.flushLocked()
		}
	})
	return s, nil
}

func (s *stream) Context() context.Context { return s.ctx }

func (s *stream) SendMsg(m any) error {
	data, err := proto.MarshalOptions{}.MarshalAppend(make([]byte, prefix), m.(proto.Message))
	if err != nil {
		return err
	}
	binary.BigEndian.PutUint32(data[1:], uint32(len(data)-prefix)) //nolint:gosec // a message is far below 4 GiB
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for len(data) > 0 {
		if s.err != nil || s.conn.alive.Err() != nil {
			return io.EOF
		}
		n := min(len(data), s.window, maxFrame)
		if n == 0 {
			s.changed.Wait()
			continue
		}
		_ = s.conn.framer.WriteData(s.id, s.single && n == len(data), data[:n])
		s.conn.flushLocked()
		s.window -= n
		data = data[n:]
	}
	return nil
}

func (s *stream) CloseSend() error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if !s.single {
		_ = s.conn.framer.WriteData(s.id, true, nil)
		s.conn.flushLocked()
	}
	return nil
}

func (s *stream) RecvMsg(m any) error {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for {
		if data := s.received.Bytes(); len(data) >= prefix {
			if size := prefix + int(binary.BigEndian.Uint32(data[1:])); len(data) >= size {
				return proto.Unmarshal(s.received.Next(size)[prefix:], m.(proto.Message))
			}
		}
		if s.err != nil {
			return s.err
		}
		s.changed.Wait()
	}
}

func (s *stream) handleLocked(frame http2.Frame) {
	switch f := frame.(type) {
	case *http2.DataFrame:
		s.received.Write(f.Data())
	case *http2.WindowUpdateFrame:
		s.window += int(f.Increment)
	case *http2.RSTStreamFrame:
		s.endLocked(status.Error(codes.Unavailable, f.ErrCode.String()))
	case *http2.MetaHeadersFrame:
		if f.StreamEnded() {
			err := statusOf(f.Fields)
			if err == nil {
				err = io.EOF
			}
			s.endLocked(err)
		}
	}
	s.changed.Broadcast()
}

func (s *stream) endLocked(err error) {
	s.err = err
	delete(s.conn.streams, s.id)
	s.cancel()
	s.changed.Broadcast()
}

// statusOf returns the error in a call's trailers, or nil if the call has succeeded. It does not
// decode the percent-encoding of grpc-message. If the trailers have details, the message comes from
// there and is exact.
func statusOf(trailers []hpack.HeaderField) error {
	values := map[string]string{}
	for _, f := range trailers {
		values[f.Name] = f.Value
	}
	code, err := strconv.ParseUint(values["grpc-status"], 10, 32)
	if err != nil {
		return err
	}
	details, err := base64.RawStdEncoding.DecodeString(values["grpc-status-details-bin"])
	if err != nil {
		return err
	}
	pb := status.New(codes.Code(code), values["grpc-message"]).Proto()
	if err := (proto.UnmarshalOptions{Merge: true}).Unmarshal(details, pb); err != nil {
		return err
	}
	return status.ErrorProto(pb)
}
