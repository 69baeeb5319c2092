package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

func statusCommand(o *command.Options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Args: cobra.NoArgs, Short: "Show the health of the cluster",
		Example: "  muster status\n  muster status -o jsonpath='{.nodes}'",
		RunE: o.Run(func(ctx context.Context, c *object.Client, _ []string) error {
			s, err := c.Cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
			if err != nil {
				return err
			}
			var silences silenceCounts
			if s.GetLeader() != "" {
				silences = countSilences(listSilences(ctx, c))
			}
			if o.Printer.Format != "table" {
				return o.Printer.Value(statusValue(s, silences))
			}
			// Ignore an error, so that the status is still printed. The alerts are only needed for
			// one line of the output.
			alerts, _ := c.Alerts.ListAlerts(ctx, &musterv1.ListAlertsRequest{PageSize: 1})
			return printStatus(o.Env.Stdout, c.Target.Server, s, len(alerts.GetAlerts()) > 0, silences)
		}),
	}
	o.ConnectFlags(cmd)
	o.OutputFlag(cmd, "json", "yaml", "jsonpath=…")
	return cmd
}

func printStatus(out io.Writer, server string, s *musterv1.GetStatusResponse, alertsFire bool, silences silenceCounts) error {
	leader := cmp.Or(s.GetLeader(), "none: pods are not scheduled or moved until a leader is elected")
	store := fmt.Sprintf("writable, revision %d", s.GetRevision())
	if !s.GetWritable() {
		store = fmt.Sprintf("READ-ONLY, revision %d", s.GetRevision())
	}
	failover := "on"
	if s.GetFrozen() {
		failover = fmt.Sprintf(`FROZEN: %s (if the nodes are really down, run "muster resume")`, s.GetFrozenReason())
	}
	several := len(s.GetCoordinators()) > 1
	if several {
		// With several coordinators, the one in the client config may be down. So show the address
		// of the coordinator that has answered.
		server = cmp.Or(s.GetAddresses()["listen"], server)
	}
	rows := [][2]string{
		{"cluster", fmt.Sprintf("%s at %s, muster %s", s.GetClusterId(), server, s.GetVersion())},
		{"leader", leader},
		{"nodes", counts(s.GetNodes())},
		{"pods", counts(s.GetPodStates())},
		{"probes", counts(s.GetProbes())},
		{"failover", failover},
		{"lease", s.GetLeaseTtl().AsDuration().String()},
		{"store", store},
	}
	if len(s.GetCheckTargets()) > 0 {
		targets := counts(s.GetCheckTargets())
		if n := s.GetTargetsWithoutHistory(); n > 0 {
			targets += fmt.Sprintf("; %d without history (see --check-history-targets)", n)
		}
		rows = slices.Insert(rows, 3, [2]string{"targets", targets})
	}
	if several {
		rows = slices.Insert(rows, 2, [2]string{"others", otherCoordinators(s)}, [2]string{"quorum", display.Quorum(s.GetFailuresTolerated())})
	}
	if s.GetSnapshotInterval() != nil {
		rows = append(rows, [2]string{"snapshot", snapshotLine(s)})
	}
	if network := networkLine(s); network != "" {
		rows = append(rows, [2]string{"network", network})
	}
	if alertsFire {
		rows = append(rows, [2]string{"alerts", `FIRING: see "muster get alerts"`})
	}
	if silences != (silenceCounts{}) {
		rows = append(rows, [2]string{"silences", silences.line()})
	}
	for _, r := range s.GetReceivers() {
		rows = append(rows, [2]string{"receiver", receiverLine(r, s.GetReceivers())})
	}
	if len(s.GetReceivers()) == 0 {
		rows = append(rows, [2]string{"receiver", "none"})
	}
	for _, c := range s.GetCoordinators() {
		if c.GetMessage() != "" {
			rows = append(rows, [2]string{"warning", c.GetName() + ": " + c.GetMessage()})
		}
	}
	for _, w := range s.GetWarnings() {
		rows = append(rows, [2]string{"warning", w})
	}
	return output.Fields(out, 10, rows)
}

// snapshotLine describes the leader's automatic snapshots.
func snapshotLine(s *musterv1.GetStatusResponse) string {
	interval := s.GetSnapshotInterval().AsDuration()
	if interval == 0 {
		return "off (see --snapshot-every)"
	}
	newest := "none yet"
	if age := s.GetSnapshotAge(); age != nil {
		newest = display.Duration(age.AsDuration()) + " ago"
	}
	return newest + ", every " + display.Duration(interval)
}

// networkLine describes the pod network, or returns "". A leader of version 0.1.0 reports no mode,
// and ignores the settings that an upgraded coordinator has stored. So the client must explain why
// they have no effect.
func networkLine(s *musterv1.GetStatusResponse) string {
	release, _, _ := strings.Cut(s.GetVersion(), "+")
	leaderIsOld := s.GetPodNetwork() == "" && release == "0.1.0"
	isUpgrading := slices.ContainsFunc(s.GetCoordinators(), func(c *musterv1.Coordinator) bool {
		return c.GetVersion() != "" && c.GetVersion() != s.GetVersion()
	})
	if leaderIsOld && isUpgrading {
		return "any change of pod-network or pod-access-from waits while an older version of muster leads: upgrade all coordinators"
	}
	return s.GetPodNetwork()
}

// otherCoordinators describes the coordinators other than the leader, such as "m2 follows, m3 is
// unreachable".
func otherCoordinators(s *musterv1.GetStatusResponse) string {
	var parts []string
	for _, c := range s.GetCoordinators() {
		state := "follows"
		switch {
		case c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER:
			continue
		case !c.GetReachable():
			state = "is unreachable"
		case c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER:
			state = "has no vote yet"
		case c.GetLag() > 0:
			state = fmt.Sprintf("follows with a lag of %d revision(s)", c.GetLag())
		}
		parts = append(parts, c.GetName()+" "+state)
	}
	return strings.Join(parts, ", ")
}

// counts returns a text such as "2 Lost, 3 Ready". It omits entries whose count is zero.
func counts(by map[string]int32) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(by)) {
		if by[name] > 0 {
			parts = append(parts, fmt.Sprintf("%d %s", by[name], name))
		}
	}
	return cmp.Or(strings.Join(parts, ", "), "none")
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
	Receivers         []any `json:"receivers"`
	Problems          []any `json:"problems,omitempty"`

	TargetsWithoutHistory int32  `json:"targets_without_history,omitempty"`
	PodNetwork            string `json:"pod_network,omitempty"`

	SnapshotIntervalMS *float64 `json:"snapshot_interval_ms,omitempty"`
	SnapshotAgeMS      *float64 `json:"snapshot_age_ms,omitempty"`

	silenceCounts
}

func statusValue(s *musterv1.GetStatusResponse, silences silenceCounts) statusJSON {
	return statusJSON{
		s.GetVersion(), s.GetClusterId(), s.GetLeader(), s.GetRevision(), s.GetNodes(), s.GetPods(), s.GetPodStates(),
		s.GetProbes(), s.GetCheckTargets(), s.GetFrozen(),
		s.GetFrozenReason(), s.GetWritable(), display.Millis(s.GetLeaseTtl()), s.GetAddresses(), s.GetWarnings(),
		append([]any{}, output.Map(s.GetCoordinators(), func(c *musterv1.Coordinator) any { return object.JSONValue(kind.Coordinator, c) })...),
		s.GetFailuresTolerated(),
		append([]any{}, output.Map(s.GetReceivers(), func(r *musterv1.Receiver) any { return kind.ProtoJSON(r) })...),
		output.Map(s.GetProblems(), func(p *musterv1.Problem) any { return kind.ProtoJSON(p) }),
		s.GetTargetsWithoutHistory(), s.GetPodNetwork(), display.Millis(s.GetSnapshotInterval()), display.Millis(s.GetSnapshotAge()),
		silences,
	}
}
