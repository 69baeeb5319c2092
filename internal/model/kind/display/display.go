// Package display formats fields of API messages for users. Both the table columns in
// internal/model/kind and commands such as "muster describe" use this package, so that their
// wording is consistent.
package display

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/idna"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// Age returns the time since t in the format of Duration, or "<unknown>" for nil.
func Age(t *timestamppb.Timestamp) string {
	if t == nil {
		return "<unknown>"
	}
	return Duration(time.Since(t.AsTime()))
}

// Duration formats d with at most two units, like kubectl: 45s, 3m10s, 12m, 5h30m, 3d4h, 40d.
func Duration(d time.Duration) string {
	two := func(n int, unit string, rest int, sub string, both bool) string {
		if both && rest > 0 {
			return fmt.Sprintf("%d%s%d%s", n, unit, rest, sub)
		}
		return fmt.Sprintf("%d%s", n, unit)
	}
	s := int(max(d, 0) / time.Second)
	switch {
	case s < 120:
		return fmt.Sprintf("%ds", s)
	case s < 3*60*60:
		return two(s/60, "m", s%60, "s", s < 10*60)
	case s < 48*60*60:
		return two(s/3600, "h", s%3600/60, "m", s < 8*60*60)
	}
	return two(s/86400, "d", s%86400/3600, "h", s < 8*86400)
}

// OrNone returns s, or "<none>" if s is empty.
func OrNone(s string) string { return cmp.Or(s, "<none>") }

// FailoverClass returns the name of a failover class: "fast", "fenced", "stay" or "<none>". The
// class defines what happens to a pod when its node is lost.
func FailoverClass(c musterv1.FailoverClass) string {
	return OrNone(wire.Text(c))
}

// LeaseState returns the state of a node's lease: "open", "sealing", "sealed" or "<none>". A sealed
// lease can no longer be renewed.
func LeaseState(s musterv1.LeaseState) string { return OrNone(wire.Text(s)) }

// NodeVerdict returns the name of a node's health verdict, such as "Ready" or "Lost". It returns
// "Unknown" if the node has no verdict yet.
func NodeVerdict(v musterv1.NodeVerdict) string { return cmp.Or(wire.Text(v), "Unknown") }

// Selector formats a selector in the syntax of the -l flag. An empty selector is "<none>".
func Selector(s *musterv1.LabelSelector) string {
	terms := Labels(s.GetMatchLabels())
	for _, e := range s.GetMatchExpressions() {
		values := strings.Join(e.GetValues(), ",")
		switch e.GetOperator() {
		case musterv1.LabelExpression_OPERATOR_IN:
			terms = append(terms, fmt.Sprintf("%s in (%s)", e.GetKey(), values))
		case musterv1.LabelExpression_OPERATOR_NOT_IN:
			terms = append(terms, fmt.Sprintf("%s notin (%s)", e.GetKey(), values))
		case musterv1.LabelExpression_OPERATOR_EXISTS:
			terms = append(terms, e.GetKey())
		case musterv1.LabelExpression_OPERATOR_DOES_NOT_EXIST:
			terms = append(terms, "!"+e.GetKey())
		}
	}
	return OrNone(strings.Join(terms, ","))
}

// Labels returns the labels as sorted KEY=VALUE strings.
func Labels(labels map[string]string) []string {
	var terms []string
	for k, v := range labels {
		terms = append(terms, k+"="+v)
	}
	slices.Sort(terms)
	return terms
}

var notInLabels = regexp.MustCompile(`[^\pL\pN_.-]+`)

// LabelText converts any text to a valid label value. It encodes letters outside ASCII as Punycode
// instead of dropping them, so that different names in other alphabets get different values.
func LabelText(text string) string {
	text = strings.Trim(notInLabels.ReplaceAllString(text, "-"), "-")
	// ToASCII fails only for a text that already looks like Punycode. It then returns that text
	// unchanged, which is fine here.
	text, _ = idna.ToASCII(text)
	return strings.Trim(fmt.Sprintf("%.63s", text), "-_.")
}

// RestartLimiter returns the state of a Deployment's restart limiter, which keeps liveness probes
// from restarting too many pods at once.
// The state is "on", "off", or "deferring" while the limiter makes restarts wait.
func RestartLimiter(d *musterv1.Deployment) string {
	for _, c := range d.GetStatus().GetConditions() {
		if c.GetType() == "RestartsDeferred" && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE {
			return "deferring"
		}
	}
	if _, on := RestartLimit(d); !on {
		return "off"
	}
	return "on"
}

// RestartLimit returns the settings of a Deployment's restart limiter, and whether the limiter is
// enabled. The limiter keeps liveness probes from restarting too many pods at once.
func RestartLimit(d *musterv1.Deployment) (spec.RestartLimit, bool) {
	wanted := spec.Deployment{Meta: spec.Meta{Annotations: d.GetMeta().GetAnnotations()}, Spec: spec.DeploymentSpec{Replicas: Replicas(d)}}
	return wanted.RestartLimit()
}

// Replicas returns the desired number of pods of a Deployment.
func Replicas(d *musterv1.Deployment) int32 {
	if d.GetSpec() == nil || d.GetSpec().Replicas == nil {
		return 1
	}
	return d.GetSpec().GetReplicas()
}

// EndpointAddresses returns IP:PORT for each port of an endpoint, or only the IP if it has no
// ports.
func EndpointAddresses(x *musterv1.Endpoint) (all []string) {
	if len(x.GetPorts()) == 0 {
		return []string{x.GetIp()}
	}
	for _, p := range x.GetPorts() {
		all = append(all, fmt.Sprintf("%s:%d", x.GetIp(), p.GetPort()))
	}
	return all
}

// IntOrPercent returns a text such as "3" or "25%", or "N/A" for nil.
func IntOrPercent(v *musterv1.IntOrPercent) string {
	switch k := v.GetKind().(type) {
	case *musterv1.IntOrPercent_Percent:
		return fmt.Sprintf("%d%%", k.Percent)
	case *musterv1.IntOrPercent_Value:
		return fmt.Sprint(k.Value)
	}
	return "N/A"
}

// ShortDuration rounds d to about three significant digits.
func ShortDuration(d time.Duration) time.Duration {
	switch {
	case d > time.Second:
		return d.Round(10 * time.Millisecond)
	case d > time.Millisecond:
		return d.Round(10 * time.Microsecond)
	}
	return d.Round(time.Microsecond)
}

// Timestamp formats t as RFC 3339 with fractional seconds. It returns nil if t is nil.
func Timestamp(t *timestamppb.Timestamp) *string {
	if t == nil {
		return nil
	}
	return new(t.AsTime().UTC().Format(time.RFC3339Nano))
}

// Micros converts d to microseconds. It returns nil if d is nil, so that a missing measurement is
// null and not 0.
func Micros(d *durationpb.Duration) *float64 {
	if d == nil {
		return nil
	}
	return new(float64(d.AsDuration()) / float64(time.Microsecond))
}

// Millis is like Micros, but converts to milliseconds.
func Millis(d *durationpb.Duration) *float64 {
	if d == nil {
		return nil
	}
	return new(float64(d.AsDuration()) / float64(time.Millisecond))
}

// LateProbes formats how many probe attempts of a node started late, and whether the node is
// overloaded.
func LateProbes(l *musterv1.ProbeLateness) string {
	switch {
	case l == nil:
		return "<unknown>"
	case l.GetOverloaded():
		return fmt.Sprintf("%d of %d: overloaded", l.GetLate(), l.GetStarted())
	}
	return fmt.Sprintf("%d of %d", l.GetLate(), l.GetStarted())
}

// Taints formats taints as KEY=VALUE:EFFECT.
func Taints(pb []*musterv1.Taint) (texts []string) {
	taints, err := wire.TaintsFromProto(pb)
	if err != nil {
		return []string{"<unknown>"}
	}
	for _, t := range taints {
		texts = append(texts, t.String())
	}
	return texts
}

// Port returns the port's name if it has one, and otherwise its number.
func Port(p *musterv1.PortReference) any {
	if p.GetName() != "" {
		return p.GetName()
	}
	return p.GetNumber()
}
