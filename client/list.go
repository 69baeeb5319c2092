package client

import (
	"context"
	"fmt"
	"iter"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// List returns the objects of all pages of a list. The request selects the method, and T is the
// type of its objects:
//
//	for probe, err := range client.List[*musterv1.ProbeState](ctx, c, &musterv1.ListProbesRequest{}) {
//
// It accepts the request of every List method, and does not modify it. An error is the last element
// of the sequence.
//
// List fetches a page when the loop reaches it, so the pages are not one snapshot. An object that
// exists during the whole loop appears exactly once.
func List[T proto.Message](ctx context.Context, conn grpc.ClientConnInterface, req proto.Message) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for page, err := range Pages[T](ctx, conn, req) {
			if err != nil {
				yield(*new(T), err)
				return
			}
			for _, object := range page.Objects {
				if !yield(object, nil) {
					return
				}
			}
		}
	}
}

// Page is one response of a List method.
type Page[T proto.Message] struct {
	Objects []T
	// Revision is the store's revision at the time of the response. It is 0 for lists without a
	// revision, such as the list of probes.
	Revision int64
	// Warnings should be shown to the user. Only lists of outages and of reports have them.
	Warnings []string
}

// Pages is like [List], but returns whole pages.
func Pages[T proto.Message](ctx context.Context, conn grpc.ClientConnInterface, req proto.Message) iter.Seq2[Page[T], error] {
	return func(yield func(Page[T], error) bool) {
		m, err := findMethod[T]("List", req)
		req := proto.Clone(req)
		for err == nil {
			resp := m.response.New()
			if err = conn.Invoke(ctx, m.name, req, resp.Interface()); err != nil {
				break
			}
			page := Page[T]{Revision: revisionOf(resp.Interface())}
			if warned, ok := resp.Interface().(interface{ GetWarnings() []string }); ok {
				page.Warnings = warned.GetWarnings()
			}
			list := resp.Get(m.objects).List()
			for i := range list.Len() {
				page.Objects = append(page.Objects, list.Get(i).Message().Interface().(T))
			}
			paged, ok := resp.Interface().(interface{ GetNextPageToken() string })
			if !yield(page, nil) || !ok || paged.GetNextPageToken() == "" {
				return
			}
			req.ProtoReflect().Set(field(req, "page_token"), protoreflect.ValueOfString(paged.GetNextPageToken()))
		}
		yield(Page[T]{}, err)
	}
}

// method is a List or Watch method of the API.
type method struct {
	// name is the gRPC name, such as "/muster.v1.PodService/ListPods".
	name     string
	response protoreflect.MessageType
	// objects is the field of the response that contains the objects.
	objects protoreflect.FieldDescriptor
}

// findMethod returns the method that takes req. It fails unless the method's name starts with verb
// and its objects have the type T.
func findMethod[T proto.Message](verb string, req proto.Message) (method, error) {
	if req == nil || !req.ProtoReflect().IsValid() {
		return method{}, fmt.Errorf("client.%s: the request is nil", verb)
	}
	in := req.ProtoReflect().Descriptor()
	name := strings.TrimSuffix(string(in.Name()), "Request")
	for service := range services() {
		m := service.Methods().ByName(protoreflect.Name(name))
		if m == nil || m.Input().FullName() != in.FullName() || !strings.HasPrefix(name, verb) {
			continue
		}
		response, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
		if err != nil {
			return method{}, err
		}
		for j := range m.Output().Fields().Len() {
			f := m.Output().Fields().Get(j)
			if f.Message() == nil || f.IsList() != (verb == "List") {
				continue
			}
			object, err := protoregistry.GlobalTypes.FindMessageByName(f.Message().FullName())
			if err != nil {
				return method{}, err
			}
			if _, ok := object.Zero().Interface().(T); !ok {
				return method{}, fmt.Errorf("client.%s: %s returns %T, not %v", verb, name, object.Zero().Interface(), reflect.TypeFor[T]())
			}
			return method{fmt.Sprintf("/%s/%s", m.Parent().FullName(), name), response, f}, nil
		}
	}
	return method{}, fmt.Errorf("client.%s does not support %s: call the service's method", verb, in.Name())
}

// services returns all services of the API. A request may be in another file than its service.
func services() iter.Seq[protoreflect.ServiceDescriptor] {
	var all []protoreflect.ServiceDescriptor
	protoregistry.GlobalFiles.RangeFilesByPackage("muster.v1", func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			all = append(all, f.Services().Get(i))
		}
		return true
	})
	return slices.Values(all)
}

// field returns the named field of m, or nil.
func field(m proto.Message, name protoreflect.Name) protoreflect.FieldDescriptor {
	return m.ProtoReflect().Descriptor().Fields().ByName(name)
}

// revisionOf returns the revision in a request or response, or 0 if it has none.
func revisionOf(m proto.Message) int64 {
	if r, ok := m.(interface{ GetRevision() int64 }); ok {
		return r.GetRevision()
	}
	return 0
}
