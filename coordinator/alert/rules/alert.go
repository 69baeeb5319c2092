// Package rules decides when an alert begins and ends, and writes its texts.
// docs/reference/alerts.md has the promise that the rules keep.
//
// The package has no clock, I/O or goroutines. A rule reads facts and the firing alerts, and notes
// its changes in an [Evaluation].
//
// checks.go and target.go have the rules about targets, badtime.go the measure that they use, and
// run.go the rule for the runs of jobs. cover.go decides which receivers need no such alert.
// agenda.go selects the targets that an evaluation visits, and index.go finds their alerts.
// cluster.go, absence.go, network.go and terms.go have the rules about machines, and drain.go their
// planned work. workload.go and pods.go have the rules about pods. wait.go has the waits of the
// rules about machines and pods. silence.go has what silences change. problems.go has the rule
// for the list of muster's own problems.
package rules

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
)

// DefaultReceiver is the name that a receiver gets if its flag gives a URL without
// NAME=. Such receivers get the alerts that name no receiver.
const DefaultReceiver = "default"

// The names of the alerts. Package problems has more.
const (
	CheckDown              = "CheckDown"
	CheckWarning           = "CheckWarning"
	CheckNodeSuspect       = "CheckNodeSuspect"
	ChecksUnconfirmed      = "ChecksUnconfirmed"
	ChecksUnknown          = "ChecksUnknown"
	NodeLost               = "NodeLost"
	NodeFlapping           = "NodeFlapping"
	NodePartitioned        = "NodePartitioned"
	NodeNetworkBlocked     = "NodeNetworkBlocked"
	CoordinatorUnreachable = "CoordinatorUnreachable"
	CoordinatorFlapping    = "CoordinatorFlapping"
	LeaderFlapping         = "LeaderFlapping"
	NoLeader               = "NoLeader"
	NotificationsFailing   = "NotificationsFailing"
	MonitoringGap          = "MonitoringGap"
	ClusterRestored        = "ClusterRestored"
	PodCrashLooping        = "PodCrashLooping"
	WorkloadUnavailable    = "WorkloadUnavailable"
	FailoverWaiting        = "FailoverWaiting"
	FailoverFrozen         = "FailoverFrozen"
	JobFailed              = "JobFailed"
	CronJobMissed          = "CronJobMissed"
	ProbeErrored           = "ProbeErrored"
	DaemonSetPodNotReady   = "DaemonSetPodNotReady"
	ReplicasMissing        = "ReplicasMissing"
	RolloutStuck           = "RolloutStuck"
)

// LastHop is the name of the annotation with the last router that answers on the path to a failing
// target; see Alert.Annotations.
const LastHop = "last_hop"

// The values of the label "severity". A check can set other values with its own label of that name.
const (
	Critical = "critical"
	Warning  = "warning"
)

// Key identifies an alert. It is stored as JSON.
type Key struct {
	Name string `json:"Name"`
	// Target is set for CheckDown and CheckWarning.
	Target verdict.TargetID `json:"Target"`
	// Subject distinguishes other alerts of the same name. For NodeLost it is the node's name.
	Subject string `json:"Subject"`
}

// Alert is one state of an alert. It is stored as JSON, and never modified after [Evaluation.Fire].
type Alert struct {
	// ID is the same in all states of an alert. A later alert with the same labels has another one.
	// [Evaluation.Fire] sets it.
	ID string `json:"id,omitempty"`
	// Labels has at least "alertname" and "severity". They are the same in all states of an alert.
	Labels map[string]string `json:"labels"`
	// Annotations has the texts. All of them may quote a target, a node or a pod, so a receiver
	// must escape them.
	//
	//	title        a few words, such as "Down: shop".
	//	summary      one sentence that names what is wrong
	//	description  the cause
	//	votes        such as "3 of 3 nodes fail". It is optional, like the following ones.
	//	reason       the reason of a verdict
	//	last_hop     the router after which the paths of the failing nodes end. A change of it causes no message.
	//	failed_runs  how many runs of a job have failed or were overdue during the alert. A change of it causes no message.
	//	last_failure the cause of the last of those runs, unless "description" is about the same run. It causes no message either.
	//	runbook_url  the check's annotation of that name. Like the next two, it is set only if all targets of the alert agree in it.
	//	check_description  the check's annotation "description"
	//	display_name the check's display name
	//	targets      one line for each target that an alert about several targets still names
	//	recovered    one line for each target that has left such an alert
	//	resolution   why the alert has ended, such as "now Up", "paused" or "resolved"
	//
	// A message about an acknowledged alert also has the annotations AcknowledgedBy and
	// AcknowledgedReason.
	Annotations map[string]string `json:"annotations"`
	StartsAt    time.Time         `json:"startsAt"`
	// EndsAt is zero while the alert fires.
	EndsAt time.Time `json:"endsAt"`
	// FailedAt is set only for JobFailed. It is the time in the Job's condition, and does not move
	// when the clock steps.
	FailedAt time.Time `json:"failedAt,omitzero"`
	// Page is the path and query of the page about the alert's subject. It begins with a slash, or
	// is empty for the overview.
	Page string `json:"page,omitempty"`
	// Receivers has the names of the receivers that the alert's check lists, without those for
	// which another alert covers it. If it is empty, the alert goes to the default receiver.
	Receivers []string `json:"receivers,omitempty"`
	// Targets is set in an alert about a group of targets. It has the same targets as the
	// annotation "targets".
	Targets []verdict.TargetID `json:"targets,omitempty"`
	// Reasons says for the first of these targets why they are not Up.
	Reasons []string `json:"reasons,omitempty"`
	// Nodes has the nodes that an alert without the label "node" is about. The alert is silenced if
	// each of them is.
	Nodes []string `json:"nodes,omitempty"`
	// Node is the node of the alert's only target, if its check has eachNode. In other alerts, the
	// label "node" may be the check's own.
	Node string `json:"node,omitempty"`
	// Paused is true while all targets of the alert are in a recurring maintenance window. The
	// alert then gets no reminder.
	Paused bool `json:"paused,omitempty"`
	// Agreed is used by CheckNodeSuspect. It is the result of verdict.Table.Agreement, which the
	// next leader continues.
	Agreed time.Duration `json:"agreed,omitempty"`
	// Unseen is set only in a message to a chat. It means that the alert has ended before the chat
	// was told of it.
	Unseen bool `json:"unseen,omitempty"`
	// Unsilenced is set only in a message. It means that the receiver gets the alert again, because
	// its silence or acknowledgement has ended.
	Unsilenced bool `json:"unsilenced,omitempty"`
}

// New returns a firing alert.
func New(name, severity string, since time.Time, title, summary, description string) *Alert {
	return &Alert{
		Labels:      map[string]string{"alertname": name, "severity": severity},
		Annotations: map[string]string{"title": title, "summary": summary, "description": description},
		StartsAt:    since,
	}
}

// newID returns the ID for an alert that begins at a steady time.
func newID(key Key, begin time.Time) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q %d",
		key.Name, key.Target.Check, key.Target.URL, key.Target.Node, key.Subject, begin.UnixNano())))
}

// Firing reports whether the alert has not ended.
func (a *Alert) Firing() bool { return a.EndsAt.IsZero() }

// Ended returns a copy of a firing alert, marked as ended at the given time. The alert's start time
// may come from the clock of another leader, and so be later than the given time. In that case, the
// end time is set to the start time.
func (a *Alert) Ended(resolution string, end time.Time) *Alert {
	last := *a
	last.EndsAt = end
	if end.Before(a.StartsAt) {
		last.EndsAt = a.StartsAt
	}
	last.Annotations = maps.Clone(a.Annotations)
	last.Annotations["resolution"] = resolution
	return &last
}

// Evaluation is one run of all rules. A rule sees the changes of the rules before it.
type Evaluation struct {
	// Now is the wall time, like all times that a rule reads or writes. ClockOffset is Now minus
	// the steady time; see package clock.
	// ClockStep is how far the wall clock has stepped since the previous evaluation. A rule must
	// move the times that it keeps by that much.
	Now                    time.Time
	ClockOffset, ClockStep time.Duration
	// TermStart is when this coordinator became the leader and began to evaluate the rules.
	TermStart time.Time
	// Restored is true if the firing alerts come from a restored snapshot, and will soon be sent
	// again. If the problem of such an alert is gone, the rule must end the alert without the usual
	// wait, so that it is not sent as firing.
	Restored bool
	// Route returns the sorted names of the existing receivers that get an alert with the given
	// Alert.Receivers.
	Route func(receivers []string) []string
	// Unsent reports whether a receiver that is not failing still waits for the latest state of an
	// alert. It may be nil.
	Unsent func(Key) bool
	// Silences may be nil while there is no silence.
	Silences Silences
	// Drained has the nodes whose trouble is planned. A node that was away during its drain
	// stays in it for a while after the drain: until an alert names the node, or until it has been
	// back for flapHold. [Cluster.Evaluate] sets it.
	Drained map[string]bool
	// LeaderFlaps is true while the leader changes too often, even if a setting or a drain prevents
	// the alert. Package facts sets it.
	LeaderFlaps bool
	// Firing has the firing alerts, including those of earlier leaders. Only Fire and End change
	// it.
	Firing map[Key]*Alert
	// Changed has the alerts that have begun, changed or ended in this evaluation. They are sent to
	// the receivers.
	Changed map[Key]*Alert
}

// Fire begins an alert, or updates it if it already fires. After an update, the receivers get the
// new texts. If only Alert.Receivers has changed, only the added receivers get a message.
func (e *Evaluation) Fire(key Key, alert *Alert) {
	if old := e.Firing[key]; old != nil && maps.Equal(old.Labels, alert.Labels) {
		alert.ID = old.ID
	} else {
		alert.ID = newID(key, e.SteadyNow())
	}
	e.Firing[key] = alert
	e.Changed[key] = alert
}

// End ends an alert. It does nothing unless the alert fires.
func (e *Evaluation) End(key Key, resolution string, end time.Time) {
	if alert := e.Firing[key]; alert != nil {
		delete(e.Firing, key)
		e.Changed[key] = alert.Ended(resolution, end)
	}
}
