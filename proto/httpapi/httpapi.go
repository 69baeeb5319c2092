// Package httpapi defines JSON over HTTP: which route calls which method of the gRPC API. "muster
// ui" serves these routes.
//
// routes.yaml is the source. "make gen" generates the handlers in gen/gateway and the OpenAPI file
// from it.
package httpapi

import (
	_ "embed"
	"fmt"
	"net/http"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	_ "github.com/musterhq/muster/gen/muster/v1" // registers the methods
)

// Root begins the path of every route.
const Root = "/api/v1/"

// WholeRequest is the Body of a route whose body is the whole request message.
const WholeRequest = "*"

// OpenAPI describes the routes in OpenAPI 3.0, as JSON. It names no server.
//
//go:embed muster.openapi.json
var OpenAPI string

//go:embed routes.yaml
var routesFile string

// Route is the HTTP form of one gRPC method.
type Route struct {
	// Method is the HTTP method, such as "PUT".
	Method string
	// Path is a template, such as "/api/v1/checks/{check.meta.name}". A segment in braces names a
	// string field of the request.
	Path string
	// Body is the name of the request's field that the body contains, or WholeRequest. It is empty
	// if the route has no body.
	Body string
	// RPC is the gRPC method.
	RPC protoreflect.MethodDescriptor
}

// Routes returns all routes. A gRPC method has at most one. Routes panics if the embedded file is
// invalid.
func Routes() []Route {
	var file struct {
		HTTP struct{ Rules []map[string]string }
	}
	if err := yaml.Unmarshal([]byte(routesFile), &file); err != nil {
		panic(fmt.Errorf("routes.yaml: %w", err))
	}
	var routes []Route
	for _, rule := range file.HTTP.Rules {
		rpc, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(rule["selector"]))
		if err != nil {
			panic(fmt.Errorf("routes.yaml: %s: %w", rule["selector"], err))
		}
		for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete} {
			if path := rule[strings.ToLower(method)]; path != "" {
				routes = append(routes, Route{Method: method, Path: path, Body: rule["body"], RPC: rpc.(protoreflect.MethodDescriptor)})
			}
		}
	}
	return routes
}
