package client

import (
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/manifest"
	"github.com/musterhq/muster/internal/wire"
)

// This file defines the JSON output for data that has no Kubernetes equivalent.

// changeValue returns the line of "probe history -o json" for a change of a verdict.
func changeValue(c *musterv1.VerdictChange) manifest.JSON {
	return manifest.JSON{
		"time": display.Timestamp(c.GetTime()), "node": c.GetNode(), "container": c.GetContainer(), "kind": display.ProbeKind(c.GetKind()),
		"verdict": display.ProbeResult(c.GetVerdict()), "reason": changeReason(c), "cause": display.CauseValue(c.GetCause()),
	}
}

func changeReason(c *musterv1.VerdictChange) string {
	return wire.Text(c.GetReason())
}

type tokenJSON struct {
	ID         string  `json:"id"`
	Role       string  `json:"role"`
	ExpireTime *string `json:"expire_time"`
	CreateTime *string `json:"create_time"`
	UsesLeft   int32   `json:"uses_left"`
}

func tokenValue(t *musterv1.Token) tokenJSON {
	return tokenJSON{t.GetId(), wire.Text(t.GetRole()), display.Timestamp(t.GetExpireTime()),
		display.Timestamp(t.GetCreateTime()), t.GetUsesLeft()}
}

type statusJSON struct {
	Version      string            `json:"version"`
	ClusterID    string            `json:"cluster_id"`
	Leader       string            `json:"leader"`
	Revision     int64             `json:"revision"`
	Nodes        map[string]int32  `json:"nodes"`
	Pods         map[string]int32  `json:"pods"`
	PodStates    map[string]int32  `json:"pod_states,omitempty"`
	Probes       map[string]int32  `json:"probes"`
	CheckTargets map[string]int32  `json:"check_targets,omitempty"`
	Frozen       bool              `json:"frozen"`
	FrozenReason string            `json:"frozen_reason"`
	Writable     bool              `json:"writable"`
	LeaseTTLMS   *float64          `json:"lease_ttl_ms"`
	Addresses    map[string]string `json:"addresses"`
	Warnings     []string          `json:"warnings"`

	Coordinators      []any `json:"coordinators"`
	FailuresTolerated int32 `json:"failures_tolerated"`
}

func statusValue(s *musterv1.GetStatusResponse) statusJSON {
	return statusJSON{
		s.GetVersion(), s.GetClusterId(), s.GetLeader(), s.GetRevision(), s.GetNodes(), s.GetPods(), s.GetPodStates(),
		s.GetProbes(), s.GetCheckTargets(), s.GetFrozen(),
		s.GetFrozenReason(), s.GetWritable(), display.Millis(s.GetLeaseTtl()), s.GetAddresses(), s.GetWarnings(),
		append([]any{}, each(s.GetCoordinators(), func(c *musterv1.Coordinator) any { return jsonValue(kind.Coordinator, c) })...),
		s.GetFailuresTolerated(),
	}
}
