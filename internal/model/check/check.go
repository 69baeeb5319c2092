package check

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Check probes services that muster does not run. Several nodes probe each of its targets; see
// docs/reference/checks.md.
type Check struct {
	spec.Meta
	Spec Spec
	// Responder is the responder who has created the check, or "". Only the coordinator sets it.
	Responder string
}

// The limits of checks.
const (
	MaxTargets        = 1000
	MaxClusterTargets = 100_000
	MaxNodes          = 9
	MaxReceivers      = 8
)

// LabelGroup is the label by which muster's web page groups checks.
const LabelGroup = "group"

// Spec is the desired state of a Check. The API message CheckSpec documents the defaults and the
// valid ranges.
type Spec struct {
	// Targets are URLs; see ParseTarget. All have the same handler.
	Targets []string
	Probe   Probe
	From    From
	// DependsOn names another check in the same namespace. While all targets of that check are
	// Down, its alert can replace those of this check, and a target that gives no answer is
	// Unknown.
	DependsOn string
	// NoAlert turns off the check's notifications.
	NoAlert bool
	// AlertAfter is how long a target must be Down or Warning before a notification is sent. It is
	// nil only until the function Default has run.
	AlertAfter *time.Duration
	// Receivers names the receivers of the check's alerts. Empty means "default".
	Receivers []string
	// Objective is the uptime that is promised for a month, as a percentage. 0 means none.
	Objective float64
}

// IPFamily restricts a check to the IPv4 or IPv6 addresses of a name. The empty value allows both.
type IPFamily string

// The IP families, spelled as in Kubernetes.
const (
	IPv4 IPFamily = "IPv4"
	IPv6 IPFamily = "IPv6"
)

// Addresses selects whether an attempt probes any one IP address of a host name, or all of them.
// The empty value means AnyAddress.
type Addresses string

// The values of Addresses.
const (
	AnyAddress   Addresses = "Any"
	AllAddresses Addresses = "All"
)

// From selects the nodes that probe a target.
type From struct {
	Nodes int32
	// Quorum is the number of nodes that must report a failure to make a target Down. Zero selects
	// the default: a majority of the nodes must report a failure. If nodes in more than one zone
	// can vote, the failing nodes must also be in at least two zones.
	Quorum       int32
	NodeSelector map[string]string
	// SecretsOnOutposts is true if outposts may receive this check although it carries a
	// credential.
	SecretsOnOutposts bool
	// EachNode is true if every selected node probes each target, and has its own verdict. Nodes
	// and Quorum are 0 then.
	EachNode bool
}

// TLS configures the TLS handshakes of a check.
type TLS struct {
	// SecretName names a Secret with ca.crt, or tls.crt and tls.key, or all three.
	SecretName         string
	ServerName         string
	InsecureSkipVerify bool
	// AllowLegacy is true if TLS 1.0, TLS 1.1 and old ciphers are allowed. If it is nil, the result
	// depends on the check. A check that uses a Secret refuses these versions and ciphers. Any
	// other check accepts them, and passes with a warning.
	AllowLegacy *bool
	// CertificateOnly ends each attempt as soon as the server's certificate has been verified. The
	// attempt sends no request.
	CertificateOnly bool
}

// Header is a request header. Either Value or Secret is set.
type Header struct {
	Name, Value string
	Secret      *SecretKeyRef
}

// SecretKeyRef names one value of a Secret in the check's namespace.
type SecretKeyRef struct{ Name, Key string }

// String returns "NAME/KEY".
func (r SecretKeyRef) String() string { return r.Name + "/" + r.Key }

// Default sets the defaults of unset fields.
func Default(c *Check) {
	c.Namespace = cmp.Or(c.Namespace, "default")
	p := &c.Spec.Probe
	if p.Push != nil {
		defaultPush(p)
	}
	if c.Handler() == HandlerPush {
		// The grace is already a wait, and the next success does not make up for a failed run.
		c.Spec.AlertAfter = cmp.Or(c.Spec.AlertAfter, new(time.Duration))
		return
	}
	c.Spec.AlertAfter = cmp.Or(c.Spec.AlertAfter, new(time.Minute))
	if !c.Spec.From.EachNode {
		c.Spec.From.Nodes = cmp.Or(c.Spec.From.Nodes, 3)
	}
	p.Period = cmp.Or(p.Period, 30*time.Second)
	p.Timeout = cmp.Or(p.Timeout, min(5*time.Second, p.Period))
	p.FailureThreshold = cmp.Or(p.FailureThreshold, 3)
	p.SuccessThreshold = cmp.Or(p.SuccessThreshold, 1)
	p.CertificateWarningDays = cmp.Or(p.CertificateWarningDays, new(int32(14)))
}

// The keys of the Secret in TLS.SecretName.
const (
	SecretKeyCA   = "ca.crt"
	SecretKeyCert = "tls.crt"
	SecretKeyKey  = "tls.key"
)

// SecretKeys returns references to the Secret values that the probe may use.
func (p *Probe) SecretKeys() (refs []SecretKeyRef) {
	if p.TLS != nil && p.TLS.SecretName != "" {
		refs = []SecretKeyRef{{p.TLS.SecretName, SecretKeyCA}, {p.TLS.SecretName, SecretKeyCert}, {p.TLS.SecretName, SecretKeyKey}}
	}
	for _, variable := range p.Env {
		if variable.Secret != nil {
			refs = append(refs, *variable.Secret)
		}
	}
	for _, protocol := range protocols {
		if protocol.secretKeys != nil && protocol.hasSettings(p) {
			refs = append(refs, protocol.secretKeys(p)...)
		}
	}
	return refs
}

func headerSecretKeys(headers []Header) (refs []SecretKeyRef) {
	for _, header := range headers {
		if header.Secret != nil {
			refs = append(refs, *header.Secret)
		}
	}
	return refs
}

// Secrets returns the sorted names of the Secrets that the probe uses.
func (p *Probe) Secrets() (names []string) {
	for _, ref := range p.SecretKeys() {
		names = append(names, ref.Name)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// maxRoutingLabels limits the labels that alerts and metrics take from a check, so that records and
// requests stay small.
const maxRoutingLabels = 16

// notInRoutingLabel matches what Prometheus and Alertmanager refuse in the name of a label.
var notInRoutingLabel = regexp.MustCompile(`^[0-9]|\W`)

// RoutingLabelName returns the name that a check's label has in alerts and metrics.
func RoutingLabelName(key string) string { return notInRoutingLabel.ReplaceAllString(key, "_") }

// RoutingLabels returns the check's labels in the form that alerts and metrics use, in a new map.
// Characters that Prometheus does not allow in a name become underscores. If two keys then have the
// same name, the key that sorts last wins.
func (c *Check) RoutingLabels() map[string]string {
	labels := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(c.Labels)) {
		if value := c.Labels[key]; value != "" && len(labels) < maxRoutingLabels {
			labels[RoutingLabelName(key)] = value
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
	return message + "has " + c.DescribeHandler()
}

// DescribeHandler returns a text such as "the handler http". It adds what a node needs to have that
// handler.
func (c *Check) DescribeHandler() string {
	text := "the handler " + string(c.Handler())
	if requirement := protocolOf(c.Handler()).nodeRequirement; requirement != "" {
		text += ", which needs " + requirement
	}
	return text
}

// PausedUntil returns the time of AnnotationPauseUntil, or zero.
func (c *Check) PausedUntil() time.Time { return c.AnnotatedTime(spec.AnnotationPauseUntil) }

// annotationPausedBy is the annotation in which WithPause stores the name of the Notice (a
// maintenance) that pauses the check. The key contains a space on purpose: validation rejects such
// a key, so users can't set it.
const annotationPausedBy = "paused by"

// WithPause returns a copy of the check that is paused until the given time. notice is the name of
// the Notice that causes the pause, or empty. Use the copy only in memory, and never store it.
func (c *Check) WithPause(until time.Time, notice string) *Check {
	paused := *c
	paused.Annotations = map[string]string{annotationPausedBy: notice}
	maps.Copy(paused.Annotations, c.Annotations)
	paused.Annotations[spec.AnnotationPauseUntil] = until.UTC().Format(time.RFC3339Nano)
	return &paused
}

// annotationRecurring is the annotation with which WithRecurringPause marks a check. Like
// annotationPausedBy, users can't set it.
const annotationRecurring = "pause recurs"

// WithRecurringPause is like WithPause, for a check that is paused only by the windows of notices
// with a schedule.
func (c *Check) WithRecurringPause(until time.Time, notice string) *Check {
	paused := c.WithPause(until, notice)
	paused.Annotations[annotationRecurring] = "true"
	return paused
}

// PauseRecurs reports whether the check is a copy from WithRecurringPause.
func (c *Check) PauseRecurs() bool { return c.Annotations[annotationRecurring] != "" }

// PausedBy returns the name of the Notice (a maintenance) that pauses the check, or "". Only a copy
// from WithPause has this name.
func (c *Check) PausedBy() string { return c.Annotations[annotationPausedBy] }

// Handler returns the protocol of the check's targets, such as "http". It returns "" if the check
// has no target.
func (c *Check) Handler() spec.CheckHandler {
	for _, target := range c.Spec.Targets {
		if target != "" {
			return HandlerOf(target)
		}
	}
	return ""
}
