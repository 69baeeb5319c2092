package spec

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"time"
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
	MaxCheckReceivers = 8
)

// AnnotationPauseUntil pauses a check until the given time, in RFC 3339 format. Probing continues, but the check sends no alerts
// and its uptime is not measured.
const AnnotationPauseUntil = "muster.dev/pause-until"

// AnnotationPauseReason is a text for people that says why a check is paused.
const AnnotationPauseReason = "muster.dev/pause-reason"

// AnnotationDisplayName is the name of a check on the page, such as "My Shop". It has at most MaxDisplayName bytes.
const AnnotationDisplayName = "muster.dev/display-name"

// MaxDisplayName limits a display name, in bytes. That is about one line of the page in any alphabet.
const MaxDisplayName = 200

// LabelGroup is the label by which the page groups checks.
const LabelGroup = "group"

// AnnotationAlert turns off the alerts about an object if its value is "false". Every kind may have it.
const AnnotationAlert = "muster.dev/alert"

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
	// Receivers names the receivers of the check's alerts. Empty means "default".
	Receivers []string
}

// IPFamily restricts a check to the IPv4 or IPv6 addresses of a name. The empty value allows both.
type IPFamily string

// The IP families, spelled as in Kubernetes.
const (
	IPv4 IPFamily = "IPv4"
	IPv6 IPFamily = "IPv6"
)

// CheckAddresses says which addresses of a name an attempt probes. The empty value means AnyAddress.
type CheckAddresses string

// The values of CheckAddresses.
const (
	AnyAddress   CheckAddresses = "Any"
	AllAddresses CheckAddresses = "All"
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
	// AllowLegacy allows TLS 1.0, TLS 1.1 and old ciphers. If it is nil, only checks without a Secret use them, with a warning.
	AllowLegacy *bool
	// CertificateOnly ends an attempt when the server's certificate is judged.
	CertificateOnly bool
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

// DefaultCheck sets the defaults of unset fields.
func DefaultCheck(c *Check) {
	c.Namespace = cmp.Or(c.Namespace, "default")
	c.Spec.AlertAfter = cmp.Or(c.Spec.AlertAfter, new(time.Minute))
	p := &c.Spec.Probe
	if p.Push != nil {
		defaultPush(p)
	}
	if c.Handler() == HandlerPush {
		return
	}
	c.Spec.From.Nodes = cmp.Or(c.Spec.From.Nodes, 3)
	p.Period = cmp.Or(p.Period, 30*time.Second)
	p.Timeout = cmp.Or(p.Timeout, min(5*time.Second, p.Period))
	p.FailureThreshold = cmp.Or(p.FailureThreshold, 3)
	p.SuccessThreshold = cmp.Or(p.SuccessThreshold, 1)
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
	for _, protocol := range protocols {
		if protocol.secretKeys != nil && protocol.hasSettings(p) {
			refs = append(refs, protocol.secretKeys(p)...)
		}
	}
	return refs
}

func headerSecretKeys(headers []CheckHeader) (refs []SecretKeyRef) {
	for _, header := range headers {
		if header.Secret != nil {
			refs = append(refs, *header.Secret)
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

// maxRoutingLabels limits the labels that alerts and metrics take from a check, so that records and requests stay small.
const maxRoutingLabels = 16

// notInRoutingLabel matches what Prometheus and Alertmanager refuse in the name of a label.
var notInRoutingLabel = regexp.MustCompile(`^[0-9]|\W`)

// RoutingLabels returns a new map with the check's labels for alerts and metrics. If two keys get the same name, the later one wins.
func (c *Check) RoutingLabels() map[string]string {
	labels := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(c.Labels)) {
		if value := c.Labels[key]; value != "" && len(labels) < maxRoutingLabels {
			labels[notInRoutingLabel.ReplaceAllString(key, "_")] = value
		}
	}
	return labels
}

// WhyNoNode returns the explanation for a valid check that no node can probe.
func (c *Check) WhyNoNode() string {
	message := "no node "
	if len(c.Spec.From.NodeSelector) > 0 {
		message += "matches from.nodeSelector and "
	}
	message += "has the handler " + string(c.Handler())
	if requirement := c.Handler().protocol().nodeRequirement; requirement != "" {
		message += ", which needs " + requirement
	}
	return message
}

// PausedUntil returns the time of AnnotationPauseUntil, or zero.
func (c *Check) PausedUntil() time.Time { return c.annotatedTime(AnnotationPauseUntil) }

// annotationPausedBy exists only in the results of WithPause. It is not a valid key, so users can't set it.
const annotationPausedBy = "paused by"

// WithPause returns a copy of the check with another end of its pause. notice names the cause, or is empty. The copy must not be stored.
func (c *Check) WithPause(until time.Time, notice string) *Check {
	paused := *c
	paused.Annotations = map[string]string{annotationPausedBy: notice}
	maps.Copy(paused.Annotations, c.Annotations)
	paused.Annotations[AnnotationPauseUntil] = until.UTC().Format(time.RFC3339Nano)
	return &paused
}

// PausedBy returns the notice that was passed to WithPause.
func (c *Check) PausedBy() string { return c.Annotations[annotationPausedBy] }

// Handler returns the handler of the check's targets, or "" if it has none.
func (c *Check) Handler() CheckHandler { return HandlerOf(cmp.Or(c.Spec.Targets...)) }
