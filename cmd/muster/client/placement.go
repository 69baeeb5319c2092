package client

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

// placementOf returns a pod spec with only the affinity, tolerations and spread constraints of s.
func placementOf(s *musterv1.PodSpec) *spec.PodSpec {
	p, err := wire.PodFromProto(&musterv1.Pod{Spec: &musterv1.PodSpec{
		Affinity: s.GetAffinity(), Tolerations: s.GetTolerations(), TopologySpreadConstraints: s.GetTopologySpreadConstraints(),
	}})
	if err != nil {
		return &spec.PodSpec{} // a newer coordinator may use unknown values
	}
	return &p.Spec
}

// placement summarizes a pod's scheduling constraints.
func (d *description) placement(pb *musterv1.PodSpec) {
	s := placementOf(pb)
	d.optional(0, "Tolerations", each(s.Tolerations, tolerationText)...)
	d.optional(0, "Spread Over", each(s.TopologySpreadConstraints, func(c spec.SpreadConstraint) string {
		return fmt.Sprintf("%s by at most %d, %s", c.TopologyKey, c.MaxSkew, c.WhenUnsatisfiable)
	})...)
	d.optional(0, "Affinity", affinityTexts(&s.Affinity)...)
}

func tolerationText(t spec.Toleration) string {
	text := t.Key
	switch {
	case t.Key == "":
		text = "every taint"
	case t.Operator != spec.TolerationExists:
		text += "=" + t.Value
	}
	if t.Effect != "" {
		text += ":" + string(t.Effect)
	}
	if t.Seconds != nil {
		text += fmt.Sprintf(" for %ds", *t.Seconds)
	}
	return text
}

// affinityTexts summarizes the required and preferred affinity terms, without their selectors.
func affinityTexts(a *spec.Affinity) (lines []string) {
	count := func(n int, what string) {
		if n > 0 {
			lines = append(lines, fmt.Sprintf("%s: %d", what, n))
		}
	}
	if a.Node.Required != nil {
		count(len(a.Node.Required.Terms), "required node terms")
	}
	count(len(a.Node.Preferred), "preferred node terms")
	for _, x := range []struct {
		what string
		of   *spec.PodAffinity
	}{{"pod affinity", &a.Pod}, {"pod anti-affinity", &a.PodAnti}} {
		for _, t := range x.of.Required {
			lines = append(lines, fmt.Sprintf("%s, by %s", x.what, t.TopologyKey))
		}
		for _, t := range x.of.Preferred {
			lines = append(lines, fmt.Sprintf("preferred %s, by %s, weight %d", x.what, t.Term.TopologyKey, t.Weight))
		}
	}
	return lines
}
