// Package plain decides whether a check is plain. A user with the role responder may write and try
// only plain checks.
//
// A plain check only reads from its targets. It carries no credential, and it has no effect on
// other objects. The package lists what such a check may have, and refuses everything else. So a
// new field of the API is refused until someone adds it to the list.
package plain

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Violation is a reason why a check is not plain.
type Violation struct {
	// Path names the field as a manifest does, such as "spec.http.body".
	Path string
	// Feature is what the field asks for, such as "a request body".
	Feature string
}

// handlers lists the protocols of plain checks.
var handlers = []spec.CheckHandler{check.HandlerHTTP, check.HandlerTCP, check.HandlerDNS, check.HandlerICMP, check.HandlerGRPC}

// methods lists the HTTP methods of plain checks. The empty method means GET.
var methods = []string{"", "GET", "HEAD"}

// methodOverride matches the headers with which many web frameworks replace the method of a
// request.
var methodOverride = regexp.MustCompile(`(?i)^x[-_](http[-_])?method([-_]override)?$`)

// annotations lists the annotations that a plain check may have. They are texts for people, and the
// mark of "muster apply".
var annotations = []string{
	spec.AnnotationDisplayName, check.LabelGroup, check.AnnotationDescription, check.AnnotationRunbookURL, spec.AnnotationApplied,
}

// allowedFields lists the fields that a plain check may set, for each message of the API.
var allowedFields = map[protoreflect.Name][]protoreflect.Name{
	"CheckSpec": {"targets", "probe", "from", "depends_on", "no_alert", "alert_after", "receivers", "objective"},
	"CheckProbe": {
		"period", "timeout", "failure_threshold", "success_threshold", "warn_after", "certificate_warning_days", "warn_failure_percent",
		"ip_family", "ip_family_fallback", "addresses", "nameservers", "tls", "http", "tcp", "dns", "grpc", "icmp",
	},
	"CheckFrom": {"nodes", "quorum", "node_selector"},
	"CheckTls":  {"server_name", "insecure_skip_verify", "allow_legacy", "certificate_only"},
	"HttpCheck": {
		"method", "headers", "no_redirects", "valid_status_codes", "fail_if_body_matches_regexp", "fail_if_body_not_matches_regexp", "json",
		"version", "fail_if_header_matches", "fail_if_header_not_matches", "fail_if_not_ssl",
	},
	"CheckHeader": {"name", "value"},
	"HeaderMatch": {"header", "regexp", "allow_missing"},
	"JsonAssertion": {
		"path", "equals", "not_equals", "in", "not_in", "matches", "not_matches", "less_than", "at_most", "greater_than", "at_least",
		"of_length", "absent", "allow_missing",
	},
	"DnsCheck": {
		"query_name", "query_type", "valid_rcodes", "fail_if_none_matches_regexp", "fail_if_matches_regexp", "fail_if_not_matches_regexp",
		"allow_empty",
	},
	"GrpcCheck": {"service"},
	"IcmpCheck": {"count"},
	"Duration":  {"seconds", "nanos"},
}

// refusedFields describes the other fields. It only improves the message, because a field that is
// in neither table is refused too.
var refusedFields = map[protoreflect.FullName]Violation{
	"muster.v1.CheckProbe.exec":               {"spec.exec", "a plugin"},
	"muster.v1.CheckProbe.websocket":          {"spec.websocket", "a WebSocket"},
	"muster.v1.CheckProbe.push":               {"spec.push", "a push check"},
	"muster.v1.CheckProbe.env":                {"spec.env", "a variable"},
	"muster.v1.CheckProbe.http_steps":         {"spec.http.steps", "a step"},
	"muster.v1.CheckProbe.database":           {"spec.database", "a database"},
	"muster.v1.CheckFrom.each_node":           {"spec.from.eachNode", "a verdict for each node"},
	"muster.v1.CheckFrom.secrets_on_outposts": {"spec.from.secretsOnOutposts", "sending Secrets to outposts"},
	"muster.v1.CheckTls.secret_name":          {"spec.tlsConfig.secretName", "a Secret"},
	"muster.v1.HttpCheck.body":                {"spec.http.body", "a request body"},
	"muster.v1.HttpCheck.basic_auth":          {"spec.http.basicAuth", "a login"},
	"muster.v1.HttpCheck.oauth2":              {"spec.http.oauth2", "a login"},
	"muster.v1.CheckHeader.secret":            {"spec.http.httpHeaders", "a Secret"},
	"muster.v1.TcpCheck.query_response":       {"spec.tcp.queryResponse", "a dialogue"},
}

// FirstViolation returns a reason why a valid check is not plain, or nil if it is plain.
func FirstViolation(c *check.Check) *Violation {
	return cmp.Or(
		inFields(wire.CheckToProto(c, nil).GetSpec().ProtoReflect()),
		inTargets(c.Spec.Targets),
		inRequest(c.Spec.Probe.HTTP),
		inMeta(&c.Meta),
	)
}

// inFields searches a message, and the messages in it, for a field that is set and not allowed.
func inFields(m protoreflect.Message) *Violation {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if !m.Has(field) {
			continue
		}
		if !slices.Contains(allowedFields[m.Descriptor().Name()], field.Name()) {
			return new(cmp.Or(refusedFields[field.FullName()], Violation{"spec", "the field " + string(field.FullName())}))
		}
		for _, inner := range messagesIn(field, m.Get(field)) {
			if violation := inFields(inner); violation != nil {
				return violation
			}
		}
	}
	return nil
}

// messagesIn returns the messages that are the value of a field, or the elements of its list. The
// allowed maps contain only texts.
func messagesIn(field protoreflect.FieldDescriptor, value protoreflect.Value) (messages []protoreflect.Message) {
	if field.Message() == nil || field.IsMap() {
		return nil
	}
	if !field.IsList() {
		return []protoreflect.Message{value.Message()}
	}
	for i := range value.List().Len() {
		messages = append(messages, value.List().Get(i).Message())
	}
	return messages
}

// inTargets searches for another protocol. It need not search for a login, because only the URL of
// a database is valid with a user.
func inTargets(targets []string) *Violation {
	for i, target := range targets {
		if handler := check.HandlerOf(target); !slices.Contains(handlers, handler) {
			return &Violation{fmt.Sprintf("spec.targets[%d]", i), "the handler " + string(handler)}
		}
	}
	return nil
}

// inRequest searches for a request that can change something at the target, or that logs in.
// request may be nil.
func inRequest(request *check.HTTP) *Violation {
	if request == nil {
		return nil
	}
	if !slices.Contains(methods, request.Method) {
		return &Violation{"spec.http.method", "the method " + request.Method}
	}
	for i, header := range request.Headers {
		path := fmt.Sprintf("spec.http.httpHeaders[%d]", i)
		if check.CredentialName.MatchString(header.Name) {
			return &Violation{path, "a login with the header " + header.Name}
		}
		if methodOverride.MatchString(header.Name) {
			return &Violation{path, "another method with the header " + header.Name}
		}
	}
	return nil
}

// inMeta searches the labels and annotations. Labels select a check for public pages, notices and
// the routes of alerts.
func inMeta(m *spec.Meta) *Violation {
	for _, key := range slices.Sorted(maps.Keys(m.Labels)) {
		if key != check.LabelGroup {
			return &Violation{"metadata.labels[" + key + "]", `a label other than "group"`}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(m.Annotations)) {
		path := "metadata.annotations[" + key + "]"
		if key == spec.AnnotationPauseUntil || key == spec.AnnotationPauseReason {
			return &Violation{path, "a pause"}
		}
		if !slices.Contains(annotations, key) {
			return &Violation{path, "this annotation"}
		}
	}
	return nil
}
