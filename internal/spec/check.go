package spec

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Check probes services that muster does not run. Several nodes probe each of its targets; see docs/checks.md.
type Check struct {
	Meta
	Spec CheckSpec
}

// The limits of checks.
const (
	MaxCheckTargets   = 1000
	MaxClusterTargets = 100_000
	MaxCheckNodes     = 9
)

// AnnotationPauseUntil pauses a check until the given time, in RFC 3339 format. Probing continues, but the check sends no alerts
// and its uptime is not measured.
const AnnotationPauseUntil = "muster.dev/pause-until"

// AnnotationCheck names a check in the namespace of a Service. The check's passing targets become the Service's endpoints.
const AnnotationCheck = "muster.dev/check"

// CheckSpec is the desired state of a Check. The API's message of the same name has the defaults and bounds.
type CheckSpec struct {
	// Targets are URLs; see ParseTarget. All have the same handler.
	Targets []string
	Probe   CheckProbe
	From    CheckFrom
	// DependsOn names a check of the same namespace. While all its targets are Down, this check's failing targets are Unknown.
	DependsOn string
	// NoAlert turns off the check's notifications.
	NoAlert bool
	// AlertAfter is how long a target must be Down or Warning before a notification. It is nil only before defaulting.
	AlertAfter *time.Duration
}

// CheckProbe is what a node needs to probe a target. A change of it discards the votes. At most one of the handlers' settings is set.
type CheckProbe struct {
	Period, Timeout                    time.Duration
	FailureThreshold, SuccessThreshold int32
	// WarnAfter makes a slower attempt pass with a warning. Zero turns that off.
	WarnAfter time.Duration
	// CertificateWarningDays makes an attempt pass with a warning if a certificate expires sooner. Zero turns that off. It is nil
	// only before defaulting.
	CertificateWarningDays *int32
	IPFamily               IPFamily
	TLS                    *CheckTLS

	HTTP *HTTPCheck
	TCP  *TCPCheck
	DNS  *DNSCheck
	GRPC *GRPCCheck
	Exec *ExecAction
}

// IPFamily restricts a check to the IPv4 or IPv6 addresses of a name. The empty value allows both.
type IPFamily string

// The IP families, spelled as in Kubernetes.
const (
	IPv4 IPFamily = "IPv4"
	IPv6 IPFamily = "IPv6"
)

// CheckFrom selects the nodes that probe a target.
type CheckFrom struct {
	Nodes int32
	// Quorum is the number of failing votes that make a target Down. Zero means a majority that spans two zones.
	Quorum       int32
	NodeSelector map[string]string
	// SecretsOnOutposts allows outposts to receive a check that uses a Secret.
	SecretsOnOutposts bool
}

// CheckTLS configures the TLS handshakes of a check.
type CheckTLS struct {
	// SecretName names a Secret with ca.crt, or tls.crt and tls.key, or all three.
	SecretName         string
	ServerName         string
	InsecureSkipVerify bool
}

// HTTPCheck configures the request of an http:// or https:// target, and judges the response.
type HTTPCheck struct {
	// Method is GET if empty.
	Method      string
	Headers     []CheckHeader
	Body        string
	NoRedirects bool
	// ValidStatusCodes is 200 to 299 if empty.
	ValidStatusCodes           []int32
	FailIfBodyMatchesRegexp    []string
	FailIfBodyNotMatchesRegexp []string
	JSON                       []JSONAssertion
}

// NeedsBody reports whether an assertion reads the response's body.
func (h *HTTPCheck) NeedsBody() bool {
	return len(h.FailIfBodyMatchesRegexp)+len(h.FailIfBodyNotMatchesRegexp)+len(h.JSON) > 0
}

// CheckHeader is a request header. Either Value or Secret is set.
type CheckHeader struct {
	Name, Value string
	Secret      *SecretKeyRef
}

// SecretKeyRef names one value of a Secret in the check's namespace.
type SecretKeyRef struct{ Name, Key string }

// String returns "NAME/KEY".
func (r SecretKeyRef) String() string { return r.Name + "/" + r.Key }

// JSONAssertion requires a value in a JSON body. If Equals is nil, the path only has to exist.
type JSONAssertion struct {
	// Path is in kubectl's JSONPath, without braces.
	Path   string
	Equals *string
}

// Template returns the path as a JSONPath template. The path's leading dot is optional.
func (a JSONAssertion) Template() string {
	if strings.IndexAny(a.Path, ".[$") != 0 {
		return "{." + a.Path + "}"
	}
	return "{" + a.Path + "}"
}

// TCPCheck is a dialogue with a tcp:// or tls:// target.
type TCPCheck struct{ QueryResponse []QueryResponse }

// QueryResponse is one step of a dialogue. Its parts run in the order of the fields, as in blackbox_exporter.
type QueryResponse struct {
	// Expect reads lines until one matches this regular expression.
	Expect string
	// Send is written with a newline after it.
	Send     string
	StartTLS bool
}

// DNSCheck is the query for a dns:// target.
type DNSCheck struct {
	QueryName string
	// QueryType is A if empty.
	QueryType string
	// ValidRcodes is NOERROR if empty.
	ValidRcodes []string
	// FailIfNoneMatchesRegexp lists patterns of which each must match a record of the answer, in zone file format.
	FailIfNoneMatchesRegexp []string
}

// GRPCCheck names the service whose health a grpc:// or grpcs:// target must report. Empty means the whole server.
type GRPCCheck struct{ Service string }

// DefaultCheck sets the defaults of unset fields.
func DefaultCheck(c *Check) {
	c.Namespace = cmp.Or(c.Namespace, "default")
	s, p := &c.Spec, &c.Spec.Probe
	s.From.Nodes, s.AlertAfter = cmp.Or(s.From.Nodes, 3), cmp.Or(s.AlertAfter, new(time.Minute))
	p.Period = cmp.Or(p.Period, 30*time.Second)
	p.Timeout = cmp.Or(p.Timeout, min(5*time.Second, p.Period))
	p.FailureThreshold, p.SuccessThreshold = cmp.Or(p.FailureThreshold, 3), cmp.Or(p.SuccessThreshold, 1)
	p.CertificateWarningDays = cmp.Or(p.CertificateWarningDays, new(int32(14)))
}

// The keys of the Secret in CheckTLS.SecretName.
const (
	SecretKeyCA   = "ca.crt"
	SecretKeyCert = "tls.crt"
	SecretKeyKey  = "tls.key"
)

// SecretKeys returns the values of Secrets that the probe may use.
func (p *CheckProbe) SecretKeys() (refs []SecretKeyRef) {
	if p.TLS != nil && p.TLS.SecretName != "" {
		refs = []SecretKeyRef{{p.TLS.SecretName, SecretKeyCA}, {p.TLS.SecretName, SecretKeyCert}, {p.TLS.SecretName, SecretKeyKey}}
	}
	if p.HTTP != nil {
		for _, h := range p.HTTP.Headers {
			if h.Secret != nil {
				refs = append(refs, *h.Secret)
			}
		}
	}
	return refs
}

// Secrets returns the sorted names of the Secrets that the probe uses.
func (p *CheckProbe) Secrets() (names []string) {
	for _, ref := range p.SecretKeys() {
		names = append(names, ref.Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// PausedUntil returns the time of AnnotationPauseUntil, or zero.
func (c *Check) PausedUntil() time.Time {
	t, _ := time.Parse(time.RFC3339, c.Annotations[AnnotationPauseUntil]) // validation has refused other values
	return t
}

// Handler returns the handler of the check's targets, or "" if it has none.
func (c *Check) Handler() CheckHandler { return HandlerOf(cmp.Or(c.Spec.Targets...)) }

// HandlerOf returns the handler for the URL of a target, or "" for an unknown scheme.
func HandlerOf(target string) CheckHandler {
	scheme, _, _ := strings.Cut(target, ":")
	return checkSchemes[strings.ToLower(scheme)].handler
}

// CheckHandler names the code that probes a target. Nodes report which handlers they have.
type CheckHandler string

// The handlers.
const (
	HandlerHTTP CheckHandler = "http"
	HandlerTCP  CheckHandler = "tcp"
	HandlerDNS  CheckHandler = "dns"
	HandlerICMP CheckHandler = "icmp"
	HandlerGRPC CheckHandler = "grpc"
	HandlerExec CheckHandler = "exec"
)

// portRequired and noPort stand in for the default port of a scheme that has none.
const portRequired, noPort = -1, 0

var checkSchemes = map[string]struct {
	handler CheckHandler
	tls     bool
	port    int
}{
	"http": {HandlerHTTP, false, 80}, "https": {HandlerHTTP, true, 443},
	"tcp": {HandlerTCP, false, portRequired}, "tls": {HandlerTCP, true, portRequired},
	"grpc": {HandlerGRPC, false, portRequired}, "grpcs": {HandlerGRPC, true, portRequired},
	"dns": {HandlerDNS, false, 53}, "icmp": {HandlerICMP, false, noPort}, "exec": {HandlerExec, false, noPort},
}

// maxTargetBytes limits the length of a target's URL.
const maxTargetBytes = 1024

// Target is a parsed target of a check.
type Target struct {
	URL     *url.URL
	Handler CheckHandler
	// TLS is true if the connection begins with a TLS handshake.
	TLS bool
	// Host is a name or an IP address, without brackets.
	Host string
	// Port is 0 for icmp:// and exec://.
	Port int
}

// ParseTarget parses the URL of a target. Its errors do not repeat the URL, which may contain a password.
func ParseTarget(text string) (Target, error) {
	if len(text) > maxTargetBytes {
		return Target{}, fmt.Errorf("must have at most %d bytes", maxTargetBytes)
	}
	u, err := url.Parse(text)
	if err != nil || u.Opaque != "" || checkSchemes[u.Scheme].handler == "" {
		return Target{}, errors.New("must be a valid URL with http://, https://, tcp://, tls://, grpc://, grpcs://, dns://, icmp:// or exec://")
	}
	scheme := checkSchemes[u.Scheme]
	t := Target{URL: u, Handler: scheme.handler, TLS: scheme.tls, Host: u.Hostname(), Port: scheme.port}
	if u.Port() != "" {
		t.Port, _ = strconv.Atoi(u.Port()) // url.Parse allows only digits
	}
	switch {
	case u.User != nil:
		err = errors.New("must not contain a user or password, because viewers see targets: send an Authorization header from a Secret")
	case checkHost(t.Host) != "":
		err = errors.New("its host " + checkHost(t.Host))
	case strings.ContainsFunc(text, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }):
		err = errors.New("must not contain spaces or invisible characters: write a space as %20")
	case scheme.port == noPort && u.Port() != "":
		err = fmt.Errorf("must not have a port with %s://", u.Scheme)
	case scheme.port != noPort && (t.Port < 1 || t.Port > 65535):
		err = errors.New("must have a port between 1 and 65535")
	case t.Handler != HandlerHTTP && (strings.Trim(u.Path, "/") != "" || u.RawQuery != ""):
		err = fmt.Errorf("must not have a path or query with %s://", u.Scheme)
	}
	return t, err
}
