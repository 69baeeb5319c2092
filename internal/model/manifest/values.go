package manifest

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// This file maps the values that several kinds share: metadata, selectors, durations, ports and
// quantities.

// ignoredMetadata lists the metadata that only a server may set.
const ignoredMetadata = "creationTimestamp deletionGracePeriodSeconds deletionTimestamp generation managedFields resourceVersion " +
	"selfLink uid"

func mapMeta(m *Mapper, meta *spec.Meta) {
	m.Field("name", &meta.Name)
	m.Field("generateName", &meta.GenerateName)
	m.Field("namespace", &meta.Namespace)
	m.Field("labels", &meta.Labels)
	m.Field("annotations", &meta.Annotations)
	m.Ignore(ignoredMetadata)
	m.emit(nonEmpty(JSON{"uid": meta.UID, "creationTimestamp": timestamp(meta.CreateTime), "generation": meta.Generation}))
	if meta.Revision != 0 {
		m.emit(JSON{"resourceVersion": strconv.FormatInt(meta.Revision, 10)})
	}
	if meta.Deleting() {
		m.emit(JSON{"deletionTimestamp": timestamp(meta.DeleteTime), "deletionGracePeriodSeconds": wholeSeconds(meta.DeleteGrace)})
	}
	if o := meta.Owner; o != nil {
		version := "apps/v1"
		if form := formOf(o.Kind); form != nil {
			version = form.APIVersion
		}
		m.emit(JSON{"ownerReferences": []JSON{{"apiVersion": version, "kind": o.Kind, "name": o.Name, "uid": o.UID, "controller": true}}})
	}
}

func mapSelector(m *Mapper, s *spec.Selector) {
	m.Field("matchLabels", &s.Labels)
	List(m, "matchExpressions", &s.Expressions, func(m *Mapper, e *spec.SelectorExpression) {
		m.Field("key", &e.Key)
		m.Field("operator", &e.Operator)
		m.Field("values", &e.Values)
	})
}

// timestamp returns t in RFC 3339, or nil for the zero time. Unlike Kubernetes, it keeps fractions
// of a second.
func timestamp(t time.Time) any {
	if t.IsZero() {
		return nil
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// wholeSeconds rounds d up to whole seconds. The timings of probes can have fractions of a second.
// These fractions are not lost, because the manifest also has the exact values in the annotation
// spec.AnnotationProbeOverride.
func wholeSeconds(d time.Duration) int64 { return int64(math.Ceil(d.Seconds())) }

// seconds is like Field, but maps a duration to a number of whole seconds. It rejects numbers that
// do not fit in 32 bits, because they could overflow a Duration.
func (m *Mapper) seconds(name string, d *time.Duration) (decoded bool) {
	n := wholeSeconds(*d)
	if !m.Field(name, &n) {
		return false
	}
	if n < math.MinInt32 || n > math.MaxInt32 {
		m.fail(name, validation.Invalid, n, fmt.Sprintf("must be between 0 and %d", math.MaxInt32))
		n = 0
	}
	*d = time.Duration(n) * time.Second
	return true
}

// optionalSeconds is like Mapper.seconds, but distinguishes 0 from an absent field. *p is nil if
// the field is absent.
func (m *Mapper) optionalSeconds(name string, p **time.Duration) {
	if d := ptr.Deref(*p, 0); m.seconds(name, &d) {
		*p = &d
	} else if *p != nil {
		m.emit(JSON{name: 0})
	}
}

// choice converts between the bool *p and a manifest field that has two valid strings. The
// parameter "yes" is the string for true, and the parameter "no" is the string for false. False is
// the default, so encoding omits the field in that case.
func (m *Mapper) choice(name string, p *bool, yes, no string) {
	if text := ""; m.Field(name, &text) {
		*p = text == yes
		if !*p && text != no {
			m.fail(name, validation.NotSupported, text, fmt.Sprintf("supported values: %q, %q", no, yes))
		}
	} else if *p {
		m.emit(JSON{name: yes})
	}
}

// port encodes or decodes a manifest field that contains a port number or a port name.
func (m *Mapper) port(name string, p *spec.PortRef) {
	v := intstr.FromInt32(p.Number)
	if p.Name != "" {
		v = intstr.FromString(p.Name)
	}
	if m.Field(name, &v) {
		*p = spec.PortRef{Number: v.IntVal, Name: v.StrVal}
	}
}

// intOrPercent encodes or decodes an optional manifest field with a value such as 3 or "25%".
func (m *Mapper) intOrPercent(name string, p **spec.IntOrPercent) {
	var v *intstr.IntOrString
	if *p != nil {
		v = new(intstr.Parse((*p).String()))
	}
	if !m.Field(name, &v) {
		return
	}
	*p = &spec.IntOrPercent{Value: v.IntVal}
	if v.Type == intstr.String {
		var err error
		if **p, err = spec.ParsePercent(v.StrVal); err != nil {
			m.fail(name, validation.Invalid, v.StrVal, err.Error())
		}
	}
}

// These limits on a single quantity ensure that the sum over a pod's containers cannot overflow.
const (
	maxMilliCPU = 1_000_000_000
	maxMemory   = 1 << 50
)

// amount returns q in units of the given scale, rounded up. If q is negative or above the limit,
// amount records an error for the named field and returns 0.
func (m *Mapper) amount(name string, q resource.Quantity, scale resource.Scale, limit int64) int64 {
	switch {
	case q.Sign() < 0:
		m.fail(name, validation.Invalid, q.String(), "must be greater than or equal to 0")
		return 0
	case q.Cmp(*resource.NewScaledQuantity(limit, scale)) > 0:
		m.fail(name, validation.Invalid, q.String(), "must be at most "+resource.NewScaledQuantity(limit, scale).String())
		return 0
	}
	n := q.ScaledValue(scale)
	if text := q.String(); n != 0 && text != shortest(n, scale) && !slices.Contains(m.quantities, text) {
		m.quantities = append(m.quantities, text)
	}
	return n
}

// quantity formats the number n as a Kubernetes quantity, such as "64Mi". It is the inverse of
// Mapper.amount. Like Kubernetes, it keeps the kind of suffix that the original manifest used. It
// returns "" for zero.
func (p *pass) quantity(n int64, scale resource.Scale) string {
	if n == 0 {
		return ""
	}
	for _, text := range p.quantities {
		// A client of the API can store any text in this list. Skip texts that could take very long
		// to parse.
		if len(text) > maxQuantity || strings.ContainsAny(text, "eE") {
			continue
		}
		if q, err := resource.ParseQuantity(text); err == nil && q.Cmp(*resource.NewScaledQuantity(n, scale)) == 0 {
			return text
		}
	}
	return shortest(n, scale)
}

// maxQuantity is the length in bytes of the longest text that pass.quantity parses. The canonical
// form of every quantity is shorter.
const maxQuantity = 32

func shortest(n int64, scale resource.Scale) string {
	switch {
	case scale == 0:
		return spec.Quantity(n)
	case n%1000 == 0:
		return spec.Quantity(n / 1000)
	}
	return strconv.FormatInt(n, 10) + "m"
}
