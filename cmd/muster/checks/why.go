package checks

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
)

// maxExplained limits how many targets of a check "muster why" explains in its text output.
const maxExplained = 10

// Why explains the verdicts of a check's targets, worst first.
func Why(ctx context.Context, o *command.Options, c *object.Client, name string) error {
	targets, err := listTargets(ctx, o, c, name)
	if err != nil {
		return err
	}
	rank := func(t *musterv1.CheckTarget) int {
		return slices.Index([]string{"Down", "Warning", "Unknown", "Up"}, display.CheckVerdict(t.GetVerdict()))
	}
	slices.SortStableFunc(targets, func(a, b *musterv1.CheckTarget) int { return rank(a) - rank(b) })
	if o.Output == "json" || o.Output == "yaml" {
		return o.Printer.Value(manifest.JSON{"targets": output.Map(targets, func(t *musterv1.CheckTarget) any { return kind.ProtoJSON(t) })})
	}
	for i, t := range targets[:min(len(targets), maxExplained)] {
		r, err := c.Checks.GetCheckHistory(ctx, historyRequest(t))
		if err != nil {
			return err
		}
		if i > 0 {
			fmt.Fprintln(o.Env.Stdout)
		}
		history := r.GetHistory()
		notes := slices.Concat(targetNotes(t, history.GetOutages()), drainNotes(ctx, c, t), deliveryNotes(ctx, c, t, history.GetTransitions()))
		explainTarget(o.Env.Stdout, t, notes)
	}
	if slices.ContainsFunc(targets, isDown) {
		explainDependency(ctx, o, c, name)
	}
	// Ignore an error here. If the alert service fails, deliveryNotes has already reported that.
	if r, err := c.Alerts.ListReceivers(ctx, &musterv1.ListReceiversRequest{}); err == nil && display.ReceiverNames(r.GetReceivers()) == nil {
		fmt.Fprintln(o.Env.Stdout, "Warning:", display.NoReceiver)
	}
	if more := len(targets) - maxExplained; more > 0 {
		fmt.Fprintf(o.Env.Stdout, "\n\"muster get targets %s\" lists the other %d targets.\n", name, more)
	}
	return nil
}

func isDown(t *musterv1.CheckTarget) bool {
	return t.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_DOWN
}

// explainDependency prints a sentence if a target of a check's dependency is Down. That is only a
// hint, so it prints nothing if a call fails.
func explainDependency(ctx context.Context, o *command.Options, c *object.Client, name string) {
	r, _ := c.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Namespace: o.Namespace, Name: name})
	dependency := r.GetCheck().GetSpec().GetDependsOn()
	if dependency == "" {
		return
	}
	if targets, _ := listTargets(ctx, o, c, dependency); slices.ContainsFunc(targets, isDown) {
		fmt.Fprintf(o.Env.Stdout, "A target of its dependency is Down too: see \"muster why check/%s -n %s\".\n", dependency, o.Namespace)
	}
}

func explainTarget(out io.Writer, t *musterv1.CheckTarget, notes []string) {
	fmt.Fprintf(out, "%s is %s: %s (since %s, %s ago)\n", display.Target(t), display.CheckVerdict(t.GetVerdict()), display.TargetSummary(t),
		clockTime(t.GetSince()), display.Age(t.GetSince()))
	verb := map[musterv1.Vote]string{musterv1.Vote_VOTE_PASS: "passes", musterv1.Vote_VOTE_WARN: "warns", musterv1.Vote_VOTE_FAIL: "fails"}
	var rows [][]string
	for _, v := range t.GetVotes() {
		node := v.GetNode()
		if v.GetZone() != "" {
			node += " (" + v.GetZone() + ")"
		}
		if v.GetVote() == musterv1.Vote_VOTE_MISSING {
			rows = append(rows, []string{"-", node, "has no vote: " + excerpt.OneLine(v.GetMissing())})
		} else {
			rows = append(rows, []string{clockTime(v.GetSince()), node,
				verb[v.GetVote()] + ": " + display.CheckAttempt(v.GetCause()) + phaseText(v.GetCause())})
		}
		if path := v.GetPath(); path != nil {
			rows = append(rows, []string{clockTime(path.GetTime()), node, "path: " + display.PathText(path)})
		}
	}
	if len(rows) > 0 {
		fmt.Fprint(out, "\n", output.Align(rows))
	}
	for _, note := range notes {
		fmt.Fprintln(out, note)
	}
}

// phaseText returns a text such as " (connect 9ms, tls 21ms, response 4ms)", or "".
func phaseText(a *musterv1.CheckAttempt) string {
	var parts []string
	for _, p := range display.CheckPhases(a) {
		if d := display.Latency(p.Took); d != "-" && d != "<0.1ms" {
			parts = append(parts, p.Name+" "+d)
		}
	}
	if len(parts) == 0 {
		return ""
	}
	return " (" + strings.Join(parts, ", ") + ")"
}

func targetNotes(t *musterv1.CheckTarget, outages []*musterv1.Outage) []string {
	notes := display.TargetNotes(t)
	if expiry := t.GetLast().GetCertificateExpiry(); expiry != nil {
		notes = append(notes, fmt.Sprintf("The certificate is valid until %s (%s).", clockTime(expiry), display.DaysLeft(expiry)))
	}
	if start := t.GetUptimeStart(); start != nil && t.Uptime != nil {
		notes = append(notes, fmt.Sprintf("The uptime is %s measured since %s.", display.UptimeOf(t.Uptime, t.GetMeasured()), clockTime(start)))
	}
	return append(notes, outageNote(t, outages)...)
}

// outageNote returns a sentence about the last series of short outages, or about the last outage
// before the current one. It returns nil if there is neither. The duration leaves out pauses and
// good times, so the sentence does not say that the outage has lasted that long.
func outageNote(t *musterv1.CheckTarget, outages []*musterv1.Outage) []string {
	for _, outage := range slices.Backward(outages) {
		start, down := clockTime(outage.GetStartTime()), display.Duration(outage.GetDuration().AsDuration())
		cause := display.CheckReason(outage.GetReason(), outage.GetMessage())
		if outage.GetCount() > 1 {
			when := "Since " + start
			if end := outage.GetEndTime(); end != nil {
				when = "From " + start + " to " + clockTime(end)
			}
			return []string{fmt.Sprintf("%s, the target was Down %d times, for %s in all. %s", when, outage.GetCount(), down, cause)}
		}
		// An older coordinator also sets the end of the current outage while the check is paused.
		// So the start must be tested too.
		if outage.GetEndTime() != nil && outage.GetStartTime().AsTime().Before(t.GetSince().AsTime()) {
			return []string{fmt.Sprintf("The last outage began at %s, and counts as %s of downtime. %s", start, down, cause)}
		}
	}
	return nil
}

// drainNotes returns a sentence for each drained node that has no vote on a target.
func drainNotes(ctx context.Context, c *object.Client, t *musterv1.CheckTarget) (notes []string) {
	for _, v := range t.GetVotes() {
		if v.GetVote() != musterv1.Vote_VOTE_MISSING {
			continue
		}
		// The note is only an addition to the vote, so a node that can't be read gets none.
		r, _ := c.Nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: v.GetNode()})
		if end := r.GetNode().GetDrainEndTime(); end != nil {
			notes = append(notes, display.DrainNote(v.GetNode(), end.AsTime().Local())+".")
		}
	}
	return notes
}

// deliveryNotes returns sentences about the alerts that are firing for a target. They name the
// receivers that have accepted each alert, and the receivers that have not accepted it yet. They
// also say who has silenced an alert.
func deliveryNotes(ctx context.Context, c *object.Client, t *musterv1.CheckTarget, history []*musterv1.CheckTransition) (notes []string) {
	req := &musterv1.ListAlertsRequest{Check: t.GetNamespace() + "/" + t.GetCheck(), Target: t.GetTarget(), Node: t.GetNode()}
	r, err := c.Alerts.ListAlerts(ctx, req)
	if err != nil {
		return []string{"The alerts can't be listed: " + err.Error()}
	}
	// The time of the notification is taken from the target's last verdict change, and may be
	// missing there. For example, if a target keeps going up and down, its alert was sent for an
	// earlier change.
	when := ""
	if n := len(history); n > 0 && history[n-1].GetNotifyTime() != nil {
		when = " at " + clockTime(history[n-1].GetNotifyTime())
	}
	for _, a := range r.GetAlerts() {
		if t.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_UP {
			notes = append(notes, a.GetName()+" only waits to end, until the target has stayed Up for long enough.")
		}
		for _, receiver := range a.GetHandedOver() {
			notes = append(notes, fmt.Sprintf("%s was handed over to %s. muster can't see whether it is passed on.", a.GetName(), receiver))
			when = "" // the time may be that of the handover
		}
		if names := strings.Join(a.GetDelivered(), ", "); names != "" {
			notes = append(notes, fmt.Sprintf("A notification was delivered%s. %s has reached %s.", when, a.GetName(), names))
		}
		notes = append(notes, display.SilenceNotes(a)...)
		if names := strings.Join(a.GetWaiting(), ", "); names != "" && !a.GetSilenced() {
			notes = append(notes, fmt.Sprintf(`%s still waits for %s. If that lasts, see "muster get receivers".`, a.GetName(), names))
		}
	}
	return notes
}

// clockTime formats t as a time of day. It adds the date unless that is today.
func clockTime(t *timestamppb.Timestamp) string {
	return strings.TrimPrefix(display.LocalTime(t), time.Now().Format(time.DateOnly+" "))
}
