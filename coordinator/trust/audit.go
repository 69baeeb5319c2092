package trust

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"strings"

	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/internal/identity"
)

// Audit logs the caller, its address, the method, the object's name and the error of a call. It
// never logs the object's content.
// If the caller has used an API token, the attribute "api_token" has its ID. ctx must be the
// handler's context, and req may be nil.
func Audit(ctx context.Context, log *slog.Logger, method string, req any, err error) {
	who := "anonymous"
	p := principal(ctx)
	if p.Kind != "" {
		who = p.String()
	}
	attrs := []slog.Attr{slog.String("who", who)}
	if p.Token != "" {
		attrs = append(attrs, slog.String("api_token", p.Token))
	}
	if remote, ok := peer.FromContext(ctx); ok && Forwarded(ctx) {
		attrs = append(attrs, slog.Any("remote", ctx.Value(forwardedKey{})), slog.String("via", remote.Addr.String()))
	} else if ok {
		attrs = append(attrs, slog.String("remote", remote.Addr.String()))
	}
	attrs = append(attrs, slog.String("method", method))
	if m, ok := req.(proto.Message); ok {
		attrs = append(attrs, requestAttrs(method, m.ProtoReflect())...)
	}
	if err != nil {
		attrs = append(attrs, slog.String("err", hideAPITokens(err.Error())))
	}
	log.LogAttrs(ctx, slog.LevelInfo, "audit", attrs...)
}

// apiTokenText matches an API token, or the start of one.
var apiTokenText = regexp.MustCompile(identity.APITokenPrefix + "[a-z0-9]+")

// hideAPITokens removes the API tokens from a text. A user may have pasted one into the wrong
// field, and errors often quote a field.
func hideAPITokens(text string) string {
	return apiTokenText.ReplaceAllLiteralString(text, identity.APITokenPrefix+"…")
}

// auditedFields are the request fields that Audit logs if they are set.
var auditedFields = []protoreflect.Name{
	"namespace", "name", "node", "target", "container", "id", "token_id", "role", "allow_second_copy", "accept_risk", "force", "ephemeral",
}

// requestAttrs returns log attributes that identify the object on which a request acts. The
// attribute "kind" comes from the name of the gRPC service. The other attributes come from the
// request, or from the metadata of an object in the request.
func requestAttrs(method string, req protoreflect.Message) []slog.Attr {
	var attrs []slog.Attr
	service, _, _ := strings.Cut(strings.TrimPrefix(method, "/"), "/")
	kind := strings.TrimSuffix(service[strings.LastIndexByte(service, '.')+1:], "Service")
	if kind != "Cluster" && kind != "Agent" && kind != "Peer" && kind != "Credential" {
		attrs = append(attrs, slog.String("kind", kind))
	}
	add := func(m protoreflect.Message) {
		for _, name := range auditedFields {
			f := m.Descriptor().Fields().ByName(name)
			switch {
			case f == nil || !m.Has(f) || f.Message() != nil:
			case f.Enum() != nil && f.Enum().Values().ByNumber(m.Get(f).Enum()) != nil: // an unknown enum value has no name
				attrs = append(attrs, slog.String(string(name), string(f.Enum().Values().ByNumber(m.Get(f).Enum()).Name())))
			// The request is not validated yet, so a string can be as large as a whole message. Log
			// only its beginning.
			case f.Kind() == protoreflect.StringKind:
				attrs = append(attrs, slog.String(string(name), hideAPITokens(fmt.Sprintf("%.512s", m.Get(f)))))
			default:
				attrs = append(attrs, slog.Any(string(name), m.Get(f).Interface()))
			}
		}
	}
	add(req)
	req.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if f.Message() == nil || f.IsList() || f.IsMap() {
			return true
		}
		if meta := f.Message().Fields().ByName("meta"); meta != nil {
			add(v.Message().Get(meta).Message())
		}
		return true
	})
	return attrs
}
