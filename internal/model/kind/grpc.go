package kind

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Verb names one of the standard gRPC methods of a kind. For example, the verb List of the kind Pod
// is PodService.ListPods.
type Verb string

// The standard methods. A kind's service may lack some of them.
const (
	Get    Verb = "Get"
	List   Verb = "List"
	Watch  Verb = "Watch"
	Create Verb = "Create"
	Update Verb = "Update"
	Delete Verb = "Delete"
)

// Verbs lists the standard methods.
var Verbs = []Verb{Get, List, Watch, Create, Update, Delete}

// FullMethod returns the gRPC name of a standard method, such as "/muster.v1.PodService/GetPod". It
// returns "" if the kind does not have that method.
func (k *Kind) FullMethod(v Verb) string {
	m := k.method(v)
	if m == nil {
		return ""
	}
	return "/" + string(m.Parent().FullName()) + "/" + string(m.Name())
}

// ObjectField returns the name of the field that contains the object in requests and responses,
// such as "config_map".
func (k *Kind) ObjectField() string { return k.method(Get).Output().Fields().Get(0).TextName() }

func (k *Kind) method(v Verb) protoreflect.MethodDescriptor {
	noun := k.Name
	if v == List || v == Watch {
		noun = k.PluralName
	}
	return k.service.Methods().ByName(protoreflect.Name(string(v) + noun))
}

// Call calls the kind's gRPC method for the given verb, such as GetPod. The verb must not be Watch.
//
// Call does not support read-only kinds, because a Response can't hold their objects. For such a
// kind, pass the result of RequestMessage to client.List or client.Watch. These two functions work
// for every kind.
func (k *Kind) Call(ctx context.Context, conn grpc.ClientConnInterface, v Verb, req Request) (resp Response, err error) {
	m := k.method(v)
	if m == nil || k.ReadOnly {
		return resp, status.Errorf(codes.Unimplemented, "%s have no %s method", k.Plural(), v)
	}
	out := newMessage(m.Output())
	err = conn.Invoke(ctx, k.FullMethod(v), pack(m.Input(), &req), out)
	unpack(out, &resp)
	return resp, err
}

// RequestMessage returns the generated request message of a standard method. The kind must have
// that method.
func (k *Kind) RequestMessage(v Verb, req Request) proto.Message {
	return pack(k.method(v).Input(), &req)
}

// Handler implements a standard method other than Watch.
type Handler func(context.Context, Request) (Response, error)

// Handlers implement the standard methods of one kind, independently of the transport. Any of them
// may be nil.
type Handlers struct {
	Get, List, Create, Update, Delete Handler
	Watch                             func(ctx context.Context, req Request, send func(Response) error) error
}

// ServiceDesc returns the kind's gRPC service description. The handlers in h implement the standard
// methods, such as Get and List. gRPC interceptors receive the generated protobuf messages, not
// this package's Request and Response.
//
// All other methods come from the second argument, which is the generated service description. Pass
// the zero value if h implements every method.
func (k *Kind) ServiceDesc(h Handlers, typed grpc.ServiceDesc) *grpc.ServiceDesc {
	desc := &grpc.ServiceDesc{
		ServiceName: string(k.service.FullName()), Metadata: k.service.ParentFile().Path(),
		HandlerType: typed.HandlerType, Methods: slices.Clone(typed.Methods), Streams: slices.Clone(typed.Streams),
	}
	for v, handle := range map[Verb]Handler{Get: h.Get, List: h.List, Create: h.Create, Update: h.Update, Delete: h.Delete} {
		if m := k.method(v); m != nil && handle != nil {
			desc.Methods = slices.DeleteFunc(desc.Methods, func(d grpc.MethodDesc) bool { return d.MethodName == string(m.Name()) })
			desc.Methods = append(desc.Methods, grpc.MethodDesc{MethodName: string(m.Name()), Handler: k.unaryHandler(v, handle)})
		}
	}
	if m := k.method(Watch); h.Watch != nil {
		watch := func(_ any, stream grpc.ServerStream) error {
			in := newMessage(m.Input())
			req := Request{}
			if err := stream.RecvMsg(in); err != nil {
				return err
			}
			unpack(in, &req)
			return h.Watch(stream.Context(), req, func(resp Response) error { return stream.SendMsg(pack(m.Output(), &resp)) })
		}
		desc.Streams = slices.DeleteFunc(desc.Streams, func(d grpc.StreamDesc) bool { return d.StreamName == string(m.Name()) })
		desc.Streams = append(desc.Streams, grpc.StreamDesc{StreamName: string(m.Name()), ServerStreams: true, Handler: watch})
	}
	return desc
}

func (k *Kind) unaryHandler(v Verb, handle Handler) grpc.MethodHandler {
	m := k.method(v)
	fullMethod := k.FullMethod(v)
	call := func(ctx context.Context, in any) (any, error) {
		var req Request
		unpack(in.(proto.Message), &req)
		resp, err := handle(ctx, req)
		if err != nil {
			return nil, err
		}
		return pack(m.Output(), &resp), nil
	}
	return func(srv any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		in := newMessage(m.Input())
		if err := decode(in); err != nil {
			return nil, err
		}
		if intercept == nil {
			return call(ctx, in)
		}
		return intercept(ctx, in, &grpc.UnaryServerInfo{Server: srv, FullMethod: fullMethod}, call)
	}
}
