package cluster

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

const (
	// dbAddress is the cluster IP of the dependency in the test of troubles.
	dbAddress = "10.96.0.20"
	// earlyStart is how long before its fault a trouble may start. A dead node counts from its last
	// renewal.
	earlyStart = 2 * time.Second
	// lateRecord is how much later than the test the leader may notice a change.
	lateRecord = 3 * time.Second
)

// madeTrouble is a trouble that the test causes for one Deployment.
type madeTrouble struct {
	name, reason string
	// texts must be in the output of "muster why".
	texts []string
	// The trouble starts between made and seen, and ends between repaired and recovered.
	made, seen, repaired, recovered time.Time
}

// toldTrouble contains the fields of "muster why -o json" for a workload or a node that the test
// uses.
type toldTrouble struct {
	Summary    string
	Since, End time.Time
	Troubles   []struct{ Causes []struct{ Reason string } }
}

// troubleTest is a cluster whose Deployments run testdata/troubled.py.
type troubleTest struct {
	*switched
	python, script string
	all            []*madeTrouble
}

// deploy applies a Deployment. The arguments follow the marker.
func (c *troubleTest) deploy(name string, replicas int, probe string, args ...string) {
	c.Apply(fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: %[1]s}, spec: {
  replicas: %d, selector: {matchLabels: {app: %[1]s}}, template: {metadata: {labels: {app: %[1]s}}, spec: {
    terminationGracePeriodSeconds: 1,
    containers: [{name: main, command: [%[3]s, -c, %q, %q], args: [%s], resources: {limits: {memory: 64Mi}},
      startupProbe: {tcpSocket: {port: 8080}, periodSeconds: 1, failureThreshold: 120},
      %sProbe: {httpGet: {port: 8080}, periodSeconds: 1, timeoutSeconds: 3}}]}}}}`,
		name, replicas, c.python, c.script, c.marker(name), strings.Join(args, ", "), probe))
}

func (c *troubleTest) marker(name string) string { return c.Dir + "#" + name }

func (c *troubleTest) send(s syscall.Signal, name string) {
	c.signal(s, c.find(func(argv []string) bool { return slices.Contains(argv, c.marker(name)) })...)
}

// only makes the given nodes the only schedulable ones.
func (c *troubleTest) only(nodes ...string) {
	c.Muster(append([]string{"cordon"}, c.except(nodes...)...)...)
	c.Muster(append([]string{"uncordon"}, nodes...)...)
}

// begin notes the start of a trouble. The caller then makes the fault.
func (c *troubleTest) begin(name, reason string, texts ...string) *madeTrouble {
	now := time.Now()
	trouble := &madeTrouble{name: name, reason: reason, texts: texts, made: now, repaired: now}
	c.all = append(c.all, trouble)
	return trouble
}

// awaitPods waits until a Deployment has n pods, which all meet a condition. It returns the time.
func (c *troubleTest) awaitPods(name string, n int, what string, cond func(Pod) bool) time.Time {
	c.t.Helper()
	c.await("the pods of "+name+" "+what, func() bool {
		pods := c.Pods("app=" + name)
		return len(pods) == n && !slices.ContainsFunc(pods, func(p Pod) bool { return !cond(p) })
	})
	return time.Now()
}

func (c *troubleTest) awaitReady(name string, n int) time.Time {
	c.t.Helper()
	return c.awaitPods(name, n, "are ready", func(p Pod) bool { return p.Ready() })
}

func (c *troubleTest) awaitRestart(trouble *madeTrouble) {
	c.t.Helper()
	trouble.seen = c.awaitPods(trouble.name, 1, "have restarted", func(p Pod) bool { return p.Restarts() > 0 })
	trouble.recovered = c.awaitReady(trouble.name, 1)
}

func (c *troubleTest) awaitMove(trouble *madeTrouble, from string) {
	c.t.Helper()
	trouble.recovered = c.awaitPods(trouble.name, 1, "have moved", func(p Pod) bool { return p.Ready() && p.Spec.NodeName != from })
}

// awaitEnd returns the latest trouble of an object, when it has ended.
func (c *troubleTest) awaitEnd(object string) (told toldTrouble) {
	c.t.Helper()
	if !poll(30*time.Second, slowPoll, func() bool { return c.JSON(&told, "why", object, "-o", "json") == nil && !told.End.IsZero() }) {
		c.t.Errorf("%s has no ended trouble: %+v", object, told)
	}
	return told
}

func (c *troubleTest) mustBeBetween(what string, got, from, to time.Time) {
	c.t.Helper()
	if got.Before(from) || got.After(to.Add(lateRecord)) {
		c.t.Errorf("%s is %v, want %v to %v", what, got, from, to)
	}
}

// mustTellAll checks what "muster why" shows for each trouble, and returns it.
func (c *troubleTest) mustTellAll(ofNodes map[string]*madeTrouble) (all []toldTrouble) {
	for _, trouble := range c.all {
		object := "deployment/" + trouble.name
		told := c.awaitEnd(object)
		all = append(all, told)
		c.mustPrint("why "+object, trouble.texts...)
		if len(told.Troubles) != 1 || strings.Count(fmt.Sprint(told.Troubles), trouble.reason) != 1 {
			c.t.Errorf("%s has the troubles %v, want one that has the cause %s once", object, told.Troubles, trouble.reason)
		}
		c.mustBeBetween("the start for "+object, told.Since, trouble.made.Add(-earlyStart), trouble.seen)
		c.mustBeBetween("the end for "+object, told.End, trouble.repaired, trouble.recovered)
	}
	states := map[string]string{"NodeLost": "was Lost for", "Partitioned": "was Partitioned for", "Drain": "was drained for"}
	for node, trouble := range ofNodes {
		told := c.awaitEnd("node/" + node)
		c.mustBeBetween("the start for "+node, told.Since, trouble.made, trouble.seen)
		c.mustPrint("why node/"+node, states[trouble.reason], "pod default/"+trouble.name, c.Pods("app=" + trouble.name)[0].Spec.NodeName)
	}
	return all
}

func TestOnHostsWhyNamesEightTroublesAfterTheirEndAndAfterATakeover(t *testing.T) {
	onlyInSoak(t)
	python := testenv.Program(t, "/usr/bin/python3")
	m := startThreeMachines(t, machinesConfig{spare: 3})
	m.repeatCommands = true
	script, err := os.ReadFile("testdata/troubled.py")
	m.noError(err)
	c := &troubleTest{switched: m.addThreeNodes(), python: python, script: string(script)}

	const drainedNode, deadNode = "node-4", "node-5"
	for name, node := range map[string]string{"f": drainedNode, "g": deadNode, "h": cutNode} {
		c.only(node)
		c.deploy(name, 1, "readiness")
		c.awaitReady(name, 1)
	}
	c.only(c.names[:3]...)
	c.Apply(`{apiVersion: v1, kind: Service, metadata: {name: db},
  spec: {clusterIP: ` + dbAddress + `, selector: {app: db}, ports: [{port: 8080}]}}`)
	for name, probe := range map[string]string{"db": "readiness", "b": "liveness", "c": "readiness", "d": "readiness", "e": "readiness"} {
		c.deploy(name, 1, probe)
		c.awaitReady(name, 1)
	}
	c.deploy("a", 3, "readiness", dbAddress)
	c.awaitReady("a", 3)
	c.awaitTestedPaths()

	partition := c.begin("h", "Partitioned", "0 of 1", cutNode)
	c.net.SetFirewall(c.isolateButForAPI(cutNode)...)
	refusal := c.begin("a", "Unready", "0 of 3", `503: {"db":"Connection refused"}`)
	c.Muster("scale", "deployment/db", "--replicas", "0")
	hang := c.begin("b", "Liveness", "liveness probe")
	c.send(syscall.SIGSTOP, "b")
	oom := c.begin("c", "OOMKilled", "memory")
	c.send(syscall.SIGUSR1, "c")
	crash := c.begin("d", "Crashed", "code 7")
	c.send(syscall.SIGUSR2, "d")
	rollout := c.begin("e", "Rollout", "undone", "--revision 2", "statuscode: 503")
	c.deploy("e", 1, "readiness", "10.96.0.99")

	c.awaitRestart(oom)
	c.awaitRestart(crash)
	refusal.seen = c.awaitPods("a", 3, "are not ready", func(p Pod) bool { return !p.Ready() })
	c.mustPrint("probe now deployment/a", "Connection refused")
	c.awaitRestart(hang)
	c.eventuallyPrints("statuscode: 503", "probe", "history", "deployment/e", "--changes")
	rollout.seen = time.Now()
	c.awaitVerdict(verdictPartitioned, cutNode)
	partition.seen = time.Now()
	c.Muster("uncordon", cutNode)
	c.mustPrint("why deployment/a", refusal.texts...)

	refusal.repaired = time.Now()
	c.Muster("scale", "deployment/db", "--replicas", "1")
	rollout.repaired = time.Now()
	c.Muster("rollout", "undo", "deployment/e")
	rollout.recovered = c.awaitReady("e", 1)
	refusal.recovered = c.awaitReady("a", 3)

	c.Muster("uncordon", drainedNode)
	drain := c.begin("f", "Drain", drainedNode)
	c.Muster("drain", drainedNode)
	drain.seen = time.Now()
	c.awaitMove(drain, drainedNode)

	partition.repaired = partition.seen
	c.awaitMove(partition, cutNode)
	c.net.SetFirewall()
	c.Muster("uncordon", deadNode)
	loss := c.begin("g", "NodeLost", "0 of 1", deadNode)
	m.powerOff(4)
	c.awaitVerdict(verdictLost, deadNode)
	loss.seen = time.Now()
	c.awaitMove(loss, deadNode)
	c.net.Boot(machineName(4))
	m.runAgent(4)
	c.awaitVerdict(verdictReady, c.names...)
	c.Muster("uncordon", drainedNode)

	ofNodes := map[string]*madeTrouble{drainedNode: drain, deadNode: loss, cutNode: partition}
	before := c.mustTellAll(ofNodes)
	leader := m.awaitHealthy()
	killServer(m.Cluster, coordinatorName(leader))
	m.awaitLeader((leader+1)%3, (leader+2)%3)
	c.awaitVerdict(verdictReady, c.names...)
	c.mustPrint("why "+c.Pods("app=a")[0].Metadata.Name, "was not ready for", "Connection refused")
	// The cause must outlive the pods.
	c.Muster("rollout", "restart", "deployment/a")
	c.Muster("rollout", "status", "deployment/a")
	for i, after := range c.mustTellAll(ofNodes) {
		moved := after.Since.Sub(before[i].Since).Abs() + after.End.Sub(before[i].End).Abs()
		if after.Summary != before[i].Summary || moved > time.Second {
			t.Errorf("the takeover has changed %+v to %+v", before[i], after)
		}
	}
}
