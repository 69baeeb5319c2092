package gateway

import (
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/proto/httpapi"
)

// route is a route of the API, prepared for requests.
type route struct {
	httpapi.Route
	// segments is the path, split at its slashes.
	segments []string
	// parameters has the fields that the query may set.
	parameters []parameter
}

func newRoutes() []route {
	var routes []route
	for _, declared := range httpapi.Routes() {
		r := route{Route: declared, segments: strings.Split(declared.Path, "/")}
		r.parameters = queryParameters(declared)
		routes = append(routes, r)
	}
	return routes
}

// findRoute returns the route for an HTTP method and an escaped path.
func findRoute(routes []route, method, path string) (*route, error) {
	segments := strings.Split(path, "/")
	var allowed []string
	for i := range routes {
		r := &routes[i]
		if !slices.EqualFunc(r.segments, segments, segmentMatches) {
			continue
		}
		if r.Method == method {
			return r, nil
		}
		allowed = append(allowed, r.Method)
	}
	if len(allowed) > 0 {
		return nil, &methodError{method: method, allowed: allowed}
	}
	return nil, notFound("the API has no such path: " + openAPIPath + " lists all paths")
}

func segmentMatches(template, segment string) bool {
	if _, isField := fieldOfSegment(template); isField {
		return segment != ""
	}
	return template == segment
}

// fieldOfSegment returns "name" for the segment "{name}".
func fieldOfSegment(template string) (field string, isField bool) {
	return strings.CutPrefix(strings.TrimSuffix(template, "}"), "{")
}

// pathValues returns the values in an escaped path that matches the route. A key is the path of a
// field, such as "check.meta.name".
func (r *route) pathValues(path string) (map[string]string, error) {
	values := map[string]string{}
	for i, segment := range strings.Split(path, "/") {
		field, isField := fieldOfSegment(r.segments[i])
		if !isField {
			continue
		}
		value, err := url.PathUnescape(segment)
		if err != nil || !utf8.ValidString(value) {
			return nil, invalid(field, "want UTF-8")
		}
		values[field] = value
	}
	return values, nil
}
