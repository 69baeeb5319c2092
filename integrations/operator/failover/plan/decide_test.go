package plan

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient/core"
)

// loss is when the Node "a" of the tests dies.
var loss = time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)

func decode[T any](text string) (value T) {
	if err := json.Unmarshal([]byte(text), &value); err != nil {
		panic(err)
	}
	return value
}

func newNode(name string) core.Node {
	return decode[core.Node](`{"metadata": {"name": "` + name + `", "uid": "1", "creationTimestamp": "2026-01-01T00:00:00Z"},
		"spec": {"taints": [{"key": "gpu", "value": "yes", "effect": "NoSchedule"}]},
		"status": {"addresses": [{"type": "InternalIP", "address": "10.0.0.1"}], "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}}}}`)
}

// newPod returns a Ready pod of a ReplicaSet on the Node "a". The JSON of overrides replaces
// fields.
func newPod(name, overrides string) core.Pod {
	pod := decode[core.Pod](`{"metadata": {"namespace": "shop", "name": "` + name + `", "uid": "` + name + `",
		"creationTimestamp": "2026-02-01T00:00:00Z", "ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true}]},
		"spec": {"nodeName": "a"}, "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}`)
	if err := json.Unmarshal([]byte(overrides), &pod); err != nil {
		panic(err)
	}
	return pod
}

// reading returns the response at the time now for a Lease that was renewed at the time renewed.
// All clocks are right.
func reading(renewed, now time.Time) LeaseReading {
	r := LeaseReading{Sent: now, Received: now, ServerTime: now.Truncate(time.Second)}
	r.Object.Spec.RenewTime = renewed
	r.Object.Metadata.ManagedFields = []core.ManagedFields{{Time: renewed.Truncate(time.Second)}}
	return r
}

// leaseAt returns a Lease from its first reading. Both times count from the loss.
func leaseAt(renewed, now time.Duration) *Lease {
	return new(Lease{}.Observe(reading(loss.Add(renewed), loss.Add(now))))
}

// silentNode returns the facts 4 s after the loss of "a", which is one of three Nodes and has one
// pod.
func silentNode() Facts {
	node := newNode("a")
	return Facts{
		Mode: Replace, Node: node, Pods: []core.Pod{newPod("web", "{}")}, Lease: leaseAt(-time.Second, 4*time.Second),
		Targets: Targets{"b": {}, "c": {}, "a": {
			URL: TargetURL(&node), Down: true, Since: loss,
			Votes: []Vote{{"a", Reached, loss.Add(-time.Hour)}, {"b", CannotConnect, loss}, {"c", CannotConnect, loss}},
		}},
		Outposts: map[string]Outpost{"a": {Response: Silent}, "b": {}, "c": {}},
	}
}

// afterTraffic changes the facts as the first steps do, and lets the Lease become old.
func afterTraffic(f *Facts) {
	f.Node.Spec.Taints = append(f.Node.Spec.Taints, f.taint())
	for i := range f.Pods {
		f.Pods[i].Status.Conditions = nil
	}
	f.Lease = leaseAt(-time.Second, 13*time.Second)
}

func editTarget(f *Facts, edit func(*Target)) {
	target := f.Targets["a"]
	edit(&target)
	f.Targets["a"] = target
}

func addNodes(f *Facts, up, down int) {
	for n := range up + down {
		f.Targets[fmt.Sprint("other-", n)] = Target{Down: n < down}
	}
}

// summary returns a text such as "taint unready LeaseFresh".
func summary(p Plan) string {
	var words []string
	for _, write := range p.Writes {
		words = append(words, []string{"taint", "unready", "delete", "force", "untaint"}[write.Step])
	}
	return strings.TrimSpace(strings.Join(append(words, string(p.Refusal.Cause)), " "))
}

func TestEachSignOfLifeAndEachLackOfEvidenceStopsAllSteps(t *testing.T) {
	for _, tc := range []struct {
		name string
		edit func(*Facts)
		want Cause
	}{
		{"an outpost gets a refusal", func(f *Facts) { f.Targets["a"].Votes[1].Evidence = Reached }, MachineAnswers},
		{"one vote is missing", func(f *Facts) { f.Targets["a"].Votes[1].Evidence = NoEvidence }, NoQuorum},
		{"the second vote is the Node's own", func(f *Facts) {
			f.Targets["a"].Votes[0].Evidence = CannotConnect
			f.Targets["a"].Votes[1].Evidence = NoEvidence
		}, NoQuorum},
		{"a voter is of another chart", func(f *Facts) { delete(f.Outposts, "b") }, NoQuorum},
		{"a voter has no Node", func(f *Facts) {
			delete(f.Targets, "b")
			addNodes(f, 1, 0)
		}, NoQuorum},
		{"the target is not Down", func(f *Facts) { editTarget(f, func(t *Target) { t.Down = false }) }, NoQuorum},
		{"two Nodes", func(f *Facts) { delete(f.Targets, "b") }, TooFewNodes},
		{"two of five are Down", func(f *Facts) { addNodes(f, 1, 1) }, MassLoss},
		{"a second Node is about to be Down", func(f *Facts) { f.Targets["b"] = Target{Votes: []Vote{{"c", CannotConnect, loss}}} }, MassLoss},
		{"a second Node has lost its voters", func(f *Facts) { f.Targets["b"] = Target{Votes: []Vote{{"c", NoEvidence, loss}}} }, MassLoss},
		{"the address is denied", func(f *Facts) {
			editTarget(f, func(t *Target) { t.Down, t.Votes = false, []Vote{{"b", Denied, loss}} })
		}, AddressDenied},
		{"the Lease is unknown", func(f *Facts) { f.Lease = nil }, LeaseUnknown},
		{"no outpost", func(f *Facts) { delete(f.Outposts, "a") }, NoOutpost},
		{"only an earlier Node had an outpost", func(f *Facts) { f.Outposts["a"] = Outpost{Silent, loss.AddDate(-1, 0, 0)} }, NoOutpost},
		{"the outpost answers", func(f *Facts) { f.Outposts["a"] = Outpost{Response: Answered} }, OutpostAnswers},
		{"the outpost was not asked", func(f *Facts) { f.Outposts["a"] = Outpost{} }, OutpostNotAsked},
		{"the votes are unknown", func(f *Facts) { f.Targets = nil }, VotesUnknown},
		{"the votes are for an earlier Node", func(f *Facts) { f.Node.Metadata.UID = "2" }, ""},
		{"the votes are for another address", func(f *Facts) { f.Node.Status.Addresses[0].Address = "10.0.0.2" }, ""},
		{"the mode is off", func(f *Facts) { f.Mode = Off }, ""},
	} {
		f := silentNode()
		tc.edit(&f)
		if got := summary(Decide(f)); got != string(tc.want) {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
		// A failover that has begun goes no further either.
		f = silentNode()
		afterTraffic(&f)
		tc.edit(&f)
		if got := summary(Decide(f)); got != string(tc.want) && got != "untaint" {
			t.Errorf("%s, with the taint: got %q", tc.name, got)
		}
	}
}

func TestStepsFollowTheModeTheLeaseAndTheTaints(t *testing.T) {
	mode := func(m Mode) func(*Facts) { return func(f *Facts) { f.Mode = m } }
	lease := func(renewed, now time.Duration) func(*Facts) {
		return func(f *Facts) { f.Lease = leaseAt(renewed*time.Second, now*time.Second) }
	}
	outOfService := func(f *Facts) { f.Node.Spec.Taints = append(f.Node.Spec.Taints, core.Taint{Key: outOfServiceKey}) }
	terminating := func(f *Facts) {
		f.Pods[0].Metadata.DeletionTimestamp = loss
		f.Pods[0].Metadata.DeletionGracePeriodSeconds = 30
	}
	class := func(value string) func(*Facts) {
		return func(f *Facts) { f.Pods[0].Metadata.Annotations = map[string]string{"muster.dev/failover": value} }
	}
	onlyFinalizers := func(f *Facts) { f.Pods[0].Metadata.DeletionGracePeriodSeconds = 0 }
	earlyOutpost := func(f *Facts) { f.Outposts["a"] = Outpost{Silent, loss.Add(-time.Hour)} }
	answers := func(f *Facts) { f.Targets["a"].Votes[1].Evidence = Reached }
	massLoss := func(f *Facts) { addNodes(f, 0, 5) }
	noVotes := func(f *Facts) { f.Targets = nil }
	type edits = []func(*Facts)
	for _, tc := range []struct {
		name  string
		edits edits
		want  string
	}{
		{"a silent Node", nil, "taint unready"},
		{"two of six are Down", edits{func(f *Facts) { addNodes(f, 2, 1) }}, "taint unready"},
		{"a stranger reaches it", edits{func(f *Facts) { f.Targets["a"].Votes[0].Outpost = "stranger" }}, "taint unready"},
		{"an old Lease, but no taint yet", edits{lease(-1, 20)}, "taint unready"},
		{"an old Lease", edits{afterTraffic}, "delete"},
		{"a fresh Lease", edits{afterTraffic, lease(-1, 10)}, "LeaseFresh"},
		{"the mode traffic", edits{afterTraffic, terminating, outOfService, mode(Traffic)}, ""},
		{"the mode report", edits{lease(-1, 13), mode(Report)}, "taint unready delete"},
		{"a deleted pod", edits{afterTraffic, terminating}, ""},
		{"out of service", edits{afterTraffic, terminating, outOfService}, "force"},
		{"out of service with a fresh Lease", edits{afterTraffic, terminating, outOfService, lease(-1, 10)}, "LeaseFresh"},
		{"out of service with the class fenced", edits{afterTraffic, terminating, outOfService, class("fenced")}, "force"},
		{"out of service with the class stay", edits{afterTraffic, terminating, outOfService, class("stay")}, ""},
		{"a pod that waits for finalizers", edits{afterTraffic, terminating, outOfService, onlyFinalizers}, ""},
		{"an outpost that left early", edits{earlyOutpost}, "OutpostLeftEarly"},
		{"the same with an old Lease", edits{earlyOutpost, lease(-1, 13)}, "taint unready"},
		{"a renewal during the outage", edits{lease(5, 60)}, "LeaseRenewed"},
		{"an overloaded Node dies", edits{lease(5, 60), func(f *Facts) { f.ReachedUntil = loss.Add(8 * time.Second) }}, "taint unready"},
		{"one outpost has failed for an hour", edits{func(f *Facts) { f.Targets["a"].Votes[1].Since = loss.Add(-time.Hour) }}, "taint unready"},
		{"a renewal after the taint", edits{afterTraffic, lease(9, 10)}, "untaint"},
		{"the same without votes", edits{afterTraffic, lease(9, 10), noVotes}, "untaint"},
		{"an answer in a mass loss", edits{afterTraffic, answers, massLoss}, "untaint"},
		{"an answer without a Lease", edits{afterTraffic, answers, func(f *Facts) { f.Lease = nil }}, "untaint"},
		{"a new leader has no votes yet", edits{afterTraffic, noVotes}, "VotesUnknown"},
	} {
		f := silentNode()
		for _, edit := range tc.edits {
			edit(&f)
		}
		if got := summary(Decide(f)); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.name, got, tc.want)
		}
	}
}

func affinity(terms string) string {
	return `{"spec": {"affinity": {"nodeAffinity": {
		"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [` + terms + `]}}}}}`
}

const onlyA = `{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]}]}`

// replaceablePods and stayingPods are overrides for newPod.
var (
	replaceablePods = []string{
		`{}`,
		`{"metadata": {"annotations": {"muster.dev/failover": "fast"}}}`,
		`{"spec": {"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "projected": {}}, {"name": "c", "csi": {"readOnly": true}}]}}`,
		`{"spec": {"tolerations": [{"key": "node.kubernetes.io/unreachable", "effect": "NoExecute", "tolerationSeconds": 300}, {"key": "gpu"}]}}`,
		affinity(`{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["a", "b"]}]}`),
		affinity(onlyA + `, {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}`),
	}
	stayingPods = []string{
		`{"metadata": {"ownerReferences": null}}`,
		`{"metadata": {"ownerReferences": [{"kind": "StatefulSet"}], "annotations": {"muster.dev/failover": "fast"}}}`,
		`{"metadata": {"ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job"}]}}`,
		`{"metadata": {"ownerReferences": [{"apiVersion": "example.test/v1", "kind": "ReplicaSet"}]}}`,
		`{"metadata": {"ownerReferences": [{"controller": false}]}}`,
		`{"metadata": {"annotations": {"muster.dev/failover": "stay"}}}`,
		`{"metadata": {"annotations": {"muster.dev/failover": "fenced"}}}`,
		`{"metadata": {"annotations": {"muster.dev/failover": "Stay"}}}`,
		`{"metadata": {"managedFields": [{"manager": "kube-controller-manager", "fieldsV1": {"f:spec": {"f:nodeName": {}}}}]}}`,
		`{"spec": {"volumes": [{"name": "a", "emptyDir": {}}, {"name": "b", "persistentVolumeClaim": {}}]}}`,
		`{"spec": {"volumes": [{"name": "a", "ephemeral": {}}]}}`,
		`{"spec": {"volumes": [{"name": "a", "iscsi": {}}]}}`,
		`{"spec": {"volumes": [{"name": "a", "csi": {}}]}}`,
		`{"spec": {"resourceClaims": [{"name": "gpu"}]}}`,
		`{"spec": {"tolerations": [{"operator": "Exists"}]}}`,
		`{"spec": {"tolerations": [{"operator": "Exists", "effect": "NoSchedule"}]}}`,
		`{"spec": {"tolerations": [{"key": "muster.dev/lost", "operator": "Exists"}]}}`,
		`{"spec": {"tolerations": [{"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}]}}`,
		`{"spec": {"nodeSelector": {"kubernetes.io/hostname": "a"}}}`,
		affinity(onlyA + ", " + onlyA),
		affinity(`{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}`),
	}
)

func TestEveryPodLosesItsTrafficButOnlySomeAreReplaced(t *testing.T) {
	createdLater := `{"metadata": {"creationTimestamp": "2026-12-01T12:00:04Z"}}`
	ofNode := []string{`{"metadata": {"ownerReferences": [{"kind": "DaemonSet"}]}}`, `{"metadata": {"ownerReferences": [{"kind": "Node"}]}}`}
	for want, pods := range map[string][]string{"delete": replaceablePods, "PodsMustStay": append(stayingPods, createdLater), "": ofNode} {
		for _, overrides := range pods {
			f := silentNode()
			f.Pods = []core.Pod{newPod("web", overrides)}
			first := summary(Decide(f))
			afterTraffic(&f)
			if second := summary(Decide(f)); first != "taint unready" || second != want {
				t.Errorf("%s: got %q and then %q, want %q", overrides, first, second, want)
			}
		}
	}
}

func TestFinishedPodsAndThoseOfOtherNodesAreLeftAlone(t *testing.T) {
	f := silentNode()
	f.Pods = []core.Pod{newPod("done", `{"status": {"phase": "Failed"}}`), newPod("elsewhere", `{"spec": {"nodeName": "b"}}`)}
	afterTraffic(&f)
	if got := summary(Decide(f)); got != "" {
		t.Errorf("got %q", got)
	}
}

func TestAnAPIServerWhoseClockIsAheadMakesNoLeaseOld(t *testing.T) {
	r := reading(loss, loss.Add(time.Second))
	r.ServerTime = r.ServerTime.Add(time.Hour)
	if lease := (Lease{}).Observe(r); !lease.isFresh() {
		t.Errorf("got %+v", lease)
	}
}

func TestTargetURLUsesAnAddressOfTheNode(t *testing.T) {
	const rest = ":10250/healthz?node=a&uid=1"
	for addresses, want := range map[string]string{
		`{"type": "ExternalIP", "address": "192.0.2.1"}, {"type": "InternalIP", "address": "fd00::1"}`: "https://[fd00::1]" + rest,
		`{"type": "Hostname", "address": "a"}, {"type": "ExternalIP", "address": "192.0.2.1"}`:         "https://192.0.2.1" + rest,
		`{"type": "InternalIP", "address": "example.test/"}`:                                           "",
	} {
		node := newNode("a")
		node.Status.Addresses = decode[[]core.NodeAddress]("[" + addresses + "]")
		if got := TargetURL(&node); got != want {
			t.Errorf("%s: got %q, want %q", addresses, got, want)
		}
	}
}
