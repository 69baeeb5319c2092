package client

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/display"
)

func unhealthyPolicy(p musterv1.UnhealthyPodEvictionPolicy) string {
	switch p {
	case musterv1.UnhealthyPodEvictionPolicy_UNHEALTHY_POD_EVICTION_POLICY_ALWAYS_ALLOW:
		return "AlwaysAllow"
	case musterv1.UnhealthyPodEvictionPolicy_UNHEALTHY_POD_EVICTION_POLICY_IF_HEALTHY_BUDGET:
		return "IfHealthyBudget"
	}
	return ""
}

func (d *description) budget(b *musterv1.PodDisruptionBudget) {
	s, st := b.GetSpec(), b.GetStatus()
	d.meta(b.GetMeta())
	d.line(0, "Min Available", display.IntOrPercent(s.GetMinAvailable()))
	d.line(0, "Max Unavailable", display.IntOrPercent(s.GetMaxUnavailable()))
	selector := "<none> (matches no pods)"
	if s.GetSelector() != nil {
		if selector = display.Selector(s.GetSelector()); selector == "<none>" {
			selector = "<none> (matches all pods)"
		}
	}
	d.line(0, "Selector", selector)
	d.line(0, "Unhealthy Pods", unhealthyPolicy(s.GetUnhealthyPodEvictionPolicy()))
	d.head(0, "Status")
	d.line(1, "Allowed disruptions", fmt.Sprint(st.GetDisruptionsAllowed()))
	d.line(1, "Current", fmt.Sprint(st.GetCurrentHealthy()))
	d.line(1, "Desired", fmt.Sprint(st.GetDesiredHealthy()))
	d.line(1, "Total", fmt.Sprint(st.GetExpectedPods()))
}
