package cluster

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
)

// The tests in this file have their full sizes and tight bounds only in "make soak", which needs an
// idle machine.

// applyManyTargets creates checks with n targets in total, each on its own address in
// 198.18.0.0/15. It waits until all are Up.
func applyManyTargets(w *world, n int, fields string) {
	var urls []string
	for address := netip.MustParseAddr("198.18.0.1"); len(urls) < n; address = address.Next() {
		urls = append(urls, "http://"+address.String()+"/")
	}
	applyTargets(w, fields, urls)
}

// applyTargets creates as many checks as the targets need, and waits until all are Up.
func applyTargets(w *world, fields string, urls []string) {
	for i, part := range slices.Collect(slices.Chunk(urls, check.MaxTargets)) {
		w.Apply(checkManifest(fmt.Sprint("many-", i), fields, part...))
	}
	w.await(w.patience(), "all targets have three passing votes", func() bool { return int(totals(w).GetPassingVotes()) == 3*len(urls) })
}

// totals adds up the counters of all checks. That costs much less than a list of their targets.
func totals(w *world) *musterv1.CheckStatus {
	r, err := w.api.Checks.ListChecks(w.t.Context(), &musterv1.ListChecksRequest{})
	w.noError(err)
	sum := &musterv1.CheckStatus{}
	for _, c := range r.GetChecks() {
		sum.Down, sum.PassingVotes = sum.Down+c.GetStatus().GetDown(), sum.PassingVotes+c.GetStatus().GetPassingVotes()
	}
	return sum
}

func TestOnHostsManyTargetsLeaveADeadNodeWithoutAChangeOfVerdict(t *testing.T) {
	// The test expects no message about a target. Without the flag, the dead node itself would
	// cause one.
	w := startWorld(t, worldConfig{nodes: 5, timed: true, coordinatorFlags: []string{"--cluster-alerts=false"}})
	n, period := pick(t, 100, 3000), pick(t, 4*time.Second, 30*time.Second)
	applyManyTargets(w, n, pick(t, "periodSeconds: 4, alertAfterSeconds: 0,", ""))
	w.staysQuiet(pick(t, 0, 2*period)) // the first attempts are not spread over the period
	before, onVictim := w.targets(nil), &musterv1.CheckTargetFilter{Node: "node-3"}
	moved := len(w.targets(onVictim))
	if moved < n/3 {
		t.Fatalf("node-3 probes %d of %d targets, want about three fifths", moved, n)
	}

	start := time.Now()
	w.KillMachine("node-3")
	w.await(w.patience(), "node-3 has no targets", func() bool {
		r, err := w.api.Checks.ListCheckTargets(t.Context(), &musterv1.ListCheckTargetsRequest{Filter: onVictim, PageSize: 1})
		w.noError(err)
		return len(r.GetTargets()) == 0
	})
	reassigned := time.Since(start)
	w.await(w.patience(), "all targets have three current votes", func() bool { return int(totals(w).GetPassingVotes()) == 3*n })
	took, limit := time.Since(start), pick(t, 30*time.Second, 10*time.Second)+period*11/10
	t.Logf("%d of %d targets got another node after %v, and all had three votes after %v (period %v)",
		moved, n, reassigned.Round(time.Millisecond), took.Round(time.Millisecond), period)
	if took > limit {
		t.Errorf("want three votes after at most %v", limit)
	}

	w.staysQuiet(pick(t, 2*time.Second, 150*time.Second)) // in soak, beyond the grace and the delay of alerts
	w.mustBeNotified("webhook", "")
	for i, g := range w.targets(nil) {
		if stateOf(g) != "Up 3/3" || !g.GetSince().AsTime().Equal(before[i].GetSince().AsTime()) {
			t.Fatalf("%s is %s since %v, want Up 3/3 since %v", g.GetTarget(), stateOf(g), g.GetSince().AsTime(), before[i].GetSince().AsTime())
		}
	}
}

// Each of the first three nodes probes all targets. The fourth probes none, and is the reference
// for the lag.
func TestOnHostsManySilentTargetsDelayNoPodAndSendFewMessages(t *testing.T) {
	w := startWorld(t, worldConfig{
		nodes: 4, timed: true, coordinatorFlags: []string{"--notify", "generic://" + inboxAddress + "/chat?disabletls=yes"},
	})
	needProgram(t, "busybox")
	w.Muster("label", "node", "node-1", "node-2", "node-3", "role=prober")
	var pods, referencePods []string
	for i := range pick(t, 3, 9) {
		pods = append(pods, applyOftenProbedPod(w, fmt.Sprint("web-", i), nodeName(i%3)))
		referencePods = append(referencePods, applyOftenProbedPod(w, fmt.Sprint("reference-", i), "node-4"))
	}
	w.await(time.Minute, "the pods are ready", func() bool { return w.running("", len(pods)+len(referencePods)) })
	n := pick(t, 100, 2000)
	timing := pick(t, "periodSeconds: 4, timeoutSeconds: 2, alertAfterSeconds: 1,", "")
	applyManyTargets(w, n, "from: {nodeSelector: {role: prober}}, "+timing)
	calm := time.Now()
	w.staysQuiet(pick(t, 4*time.Second, time.Minute))

	silent := time.Now()
	w.drop("ip daddr 198.18.0.0/15")
	lagBefore := p99Lag(w, pods, calm, silent)
	// All hosts share the cores, so any work on the machine delays the probes of each node by some
	// milliseconds. The lag may therefore reach twice its earlier value, or twice that of the
	// reference in the same interval.
	mustHaveLowLag := func(interval string, from, to time.Time) {
		lag, reference := p99Lag(w, pods, from, to), p99Lag(w, referencePods, from, to)
		t.Logf("p99 lag of the pods' probes %s: %v; it was %v before, and is %v on the reference", interval, lag, lagBefore, reference)
		// An attempt that waits behind a silent target is late by the timeout of 2 s.
		if limit := 2*max(lagBefore, reference) + pick(t, time.Second, 0); lag > limit {
			t.Errorf("want a p99 lag of at most %v", limit)
		}
	}
	w.await(w.patience(), "all targets are Down", func() bool { return int(totals(w).GetDown()) == n })
	down := time.Now()
	mustHaveLowLag("until all targets are Down", silent, down)
	w.await(w.patience(), "the chat knows of all targets", func() bool { return problemsIn(w.inbox.bodies("chat")) >= n })
	notified := time.Now()
	mustHaveLowLag("until the chat knows of all targets", down, notified)
	w.staysQuiet(pick(t, 0, time.Minute))

	messages := w.inbox.bodies("chat")
	t.Logf("%d targets are Down after %v, and notified after %v in %d chat messages",
		n, down.Sub(silent).Round(time.Millisecond), notified.Sub(silent).Round(time.Millisecond), len(messages))
	if down.Sub(silent) > 90*time.Second {
		t.Error("want all targets Down within 90s")
	}
	if got := problemsIn(messages); got != n || len(messages) > 10 {
		others := slices.DeleteFunc(w.inbox.alerts("webhook", ""), func(a string) bool { return strings.HasPrefix(a, "firing CheckDown ") })
		t.Errorf("the chat has %d problems, want %d in at most 10 messages; other alerts than CheckDown: %q", got, n, others)
	}
}

// applyOftenProbedPod creates a pod on a node, with five probes per second. It returns the pod's
// name.
func applyOftenProbedPod(w *world, name, node string) string {
	w.Apply(fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s, annotations: {probe.muster.dev/override: "main.readiness: period=200ms"}}
spec:
  nodeSelector: {kubernetes.io/hostname: %s}
  containers: [{name: main, command: [busybox, httpd, -f, -p, "8080"], readinessProbe: {tcpSocket: {port: 8080}}}]
`, name, node))
	return name
}

// problemsIn counts the new problems in chat messages. A message about one problem has no first
// line with the number.
func problemsIn(messages []string) (sum int) {
	for _, m := range messages {
		n := 1
		if found := regexp.MustCompile(`(\d+) new problems`).FindStringSubmatch(m); found != nil {
			n, _ = strconv.Atoi(found[1])
		}
		sum += n
	}
	return sum
}

// p99Lag returns the 99th percentile of how late the pods' probes started in an interval.
func p99Lag(w *world, pods []string, from, to time.Time) time.Duration {
	var lags []time.Duration
	for _, pod := range pods {
		r, err := w.api.Probes.ListProbeResults(w.t.Context(), &musterv1.ListProbeResultsRequest{Pod: pod, Limit: 10000})
		w.noError(err)
		attempts := r.GetResults()
		slices.SortFunc(attempts, func(a, b *musterv1.ProbeAttempt) int { return a.GetTime().AsTime().Compare(b.GetTime().AsTime()) })
		if len(attempts) == 0 || attempts[0].GetTime().AsTime().After(from) {
			w.t.Fatalf("the %d attempts of %s do not reach back to %v", len(attempts), pod, from)
		}
		for _, a := range attempts {
			if at := a.GetTime().AsTime(); at.After(from) && at.Before(to) {
				lags = append(lags, a.GetLag().AsDuration())
			}
		}
	}
	if len(lags) == 0 { // the interval is shorter than a period
		return 0
	}
	slices.Sort(lags)
	return lags[len(lags)*99/100]
}

// outageCost is what an outage of all targets has cost in one world.
type outageCost struct{ toDown, cpu time.Duration }

// The targets are spread over 500 networks, so each node traces as often as it may. The speed of a
// virtual machine drifts by a quarter within minutes, so two worlds run side by side, one with
// traces and one without. They swap their roles in the second round.
func TestOnHostsTracesCostAtMostATenthMoreTimeAndCPU(t *testing.T) {
	onlyInSoak(t)
	const n = 2000
	var urls []string
	for i := range n {
		urls = append(urls, fmt.Sprintf("http://198.%d.%d.%d/", 18+i%2, i/2%250, 1+i/500))
	}
	var worlds [2]*world
	for i := range worlds {
		worlds[i] = startWorld(t, worldConfig{nodes: 3, timed: true})
		applyTargets(worlds[i], "", urls)
	}
	var with, without outageCost
	for round := range 2 {
		var sides sync.WaitGroup
		sides.Go(func() {
			worlds[round].run(t, "with traces", func(_ *testing.T, w *world) { with.addOutage(w, n, true) })
		})
		sides.Go(func() {
			worlds[1-round].run(t, "without traces", func(_ *testing.T, w *world) { without.addOutage(w, n, false) })
		})
		sides.Wait()
	}
	mustBeAtMostATenthMore := func(what string, with, without time.Duration) {
		percent := 100 * with.Seconds() / without.Seconds()
		t.Logf("the %s with traces is %.0f%% of that without", what, percent)
		if percent > 110 {
			t.Error("want at most 110%")
		}
	}
	mustBeAtMostATenthMore("time to Down", with.toDown, without.toDown)
	mustBeAtMostATenthMore("CPU time", with.cpu, without.cpu)
}

// addOutage restarts the three agents of a world, and silences its n targets for two minutes. It
// adds the cost of that time.
func (c *outageCost) addOutage(w *world, n int32, traces bool) {
	const window = 2 * time.Minute
	var agents []int
	for i := range 3 {
		killServer(w.Cluster, nodeName(i))
		agents = append(agents, w.StartAgent(nodeName(i), fmt.Sprint("--check-trace=", traces)).Pid())
	}
	time.Sleep(window / 2) // the first attempts are not spread over the period
	w.await(w.patience(), "all targets have three passing votes", func() bool { return totals(w).GetPassingVotes() == 3*n })

	start := time.Now()
	before := cpuTime(w.t, agents)
	w.drop("ip daddr 198.18.0.0/15")
	took := w.await(w.patience(), "all targets are Down", func() bool { return totals(w).GetDown() == n })
	time.Sleep(window - time.Since(start))
	used := cpuTime(w.t, agents) - before
	withPath := len(slices.DeleteFunc(w.targets(nil), func(g *musterv1.CheckTarget) bool {
		path := pathsOf(g)["node-1"]
		return len(path.GetHops()) == 0 || path.GetTime().AsTime().Before(start)
	}))
	w.t.Logf("all Down after %v, %v of CPU in %v, %d targets with a path", took, used, window, withPath)
	if (withPath > 0) != traces {
		w.t.Error("want paths only with traces")
	}
	c.toDown += took
	c.cpu += used
	w.heal()
	w.await(w.patience(), "no target is Down", func() bool { return totals(w).GetDown() == 0 })
}
