package kubernetes

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/test/bench/simhost"
)

// faultTime is how long a fault lasts. It is enough for a verdict, and for a Lease to become older
// than 12 s.
const faultTime = 15 * time.Second

func TestFailover(t *testing.T) {
	c := startCluster(t)
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"the default adds no right and no check", c.installWithDefaults},
		{"report writes only Events", c.reportLoss},
		{"the account can make only muster's own writes", c.tryOtherWrites},
		{"traffic and a pod leave a dead Node, and a conflict does not keep the taint", c.loseFollower},
		{"they also leave the leader's Node while DNS is silent", c.loseLeaderAndDNS},
		{"pods that must not run twice wait for out-of-service", c.loseNodeWithOtherPods},
		{"nothing is written for a Node that lives", c.breakPartsOfNode},
		{"a short cut deletes no pod", c.cutAfterRenewal},
		{"nothing is written for two of three Nodes", c.loseTwoNodes},
		{"off removes the check and the rights", c.turnOff},
	} {
		start := time.Now()
		step.run()
		c.awaitHealth()
		t.Logf("%s (%.0f s)", step.name, time.Since(start).Seconds())
	}
}

// within waits until a script prints the pattern, and reports an error if that has taken longer
// than the limit since start.
func (c *cluster) within(limit time.Duration, start time.Time, script, pattern string) {
	c.t.Helper()
	c.awaitOutput(script, pattern)
	took := time.Since(start)
	c.t.Logf("%q after %.1f s", pattern, took.Seconds())
	if took > limit {
		c.t.Errorf("want it within %v", limit)
	}
}

// writesDuring returns muster's writes to Nodes and pods during a function.
func (c *cluster) writesDuring(run func()) []string {
	before := len(c.writes())
	run()
	return c.writes()[before:]
}

func (c *cluster) wantNoWrites(what string, run func()) {
	c.t.Helper()
	if writes := c.writesDuring(run); len(writes) > 0 {
		c.t.Errorf("%s: muster has written %q", what, writes)
	}
}

// wantRights checks which of the rights for failover the account has.
func (c *cluster) wantRights(want string) {
	c.t.Helper()
	must(c.t, c.prints(`for right in 'list pods -A' 'get leases -n kube-node-lease' 'create events' 'patch nodes' \
			'patch pods --subresource status' 'delete pods'; do
		kubectl auth can-i $right --as system:serviceaccount:default:muster || true
	done | xargs`, "^"+want+"$"))
}

func (c *cluster) installWithDefaults() {
	c.setMode("", "")
	c.wantOff()
}

func (c *cluster) turnOff() {
	c.setMode("off", "")
	c.wantOff()
}

func (c *cluster) wantOff() {
	c.wantRights("no no no no no no")
	c.awaitOutput(muster("get checks -o name"), "^$")
}

func (c *cluster) reportLoss() {
	c.setMode("report", "")
	c.wantRights("yes yes yes no no no")
	c.awaitHealth()
	_, node := c.roles()
	c.place(node, "lone")
	c.wantNoWrites("report", func() {
		loss := time.Now()
		c.net.Kill(node)
		c.within(8*time.Second, loss, events(node), `FailoverReport: muster would taint the Node.*Votes: .*can't connect`)
		c.awaitOutput(events(node), `muster would delete 1 pod.*default/lone-`)
		c.boot(node)
		c.awaitHealth()
	})
}

func (c *cluster) tryOtherWrites() {
	c.setMode("replace", "")
	c.wantRights("yes yes yes yes yes yes")
	c.awaitHealth()
	c.place(nodes[0], "lone", "bare")
	const node, bare = "nodes/node-1", "namespaces/default/pods/bare"
	lone := "namespaces/default/pods/" + strings.Fields(c.sh(podsOn(nodes[0], "app=lone")))[0]
	ready := func(status string) string {
		return `{"status": {"conditions": [{"type": "Ready", "status": "` + status + `"}]}}`
	}
	taint := func(key, effect string) string {
		return `{"spec": {"taints": [{"key": "` + key + `", "effect": "` + effect + `"}]}}`
	}
	// kubectl would first read the object, and fail already there.
	request := func(method, path, body string) string {
		return fmt.Sprintf(`curl -sS --cacert api.crt -H "Authorization: Bearer $(kubectl create token muster)" -X %s \
			-H 'Content-Type: application/strategic-merge-patch+json' -d '%s' "https://$CONTROL:6443/api/v1/%s?dryRun=All"`, method, body, path)
	}
	const onlyTaint, onlyReady, noMetadata = "only the taint", "only set the condition Ready to False", "no metadata"
	for _, try := range []struct{ method, path, body, want string }{
		{"PATCH", node, taint("muster.dev/lost", "NoSchedule"), `"kind": "Node"`},
		{"PATCH", node, taint("muster.dev/lost", "NoExecute"), onlyTaint},
		{"PATCH", node, taint("node.kubernetes.io/out-of-service", "NoSchedule"), onlyTaint},
		{"PATCH", node, `{"spec": {"unschedulable": true}}`, onlyTaint},
		{"PATCH", node, `{"metadata": {"labels": {"a": "b"}}}`, noMetadata},
		{"PATCH", node, `{"metadata": {"labels": {"topology.kubernetes.io/zone": null}}}`, noMetadata},
		{"PATCH", node, `{"metadata": {"finalizers": ["example.test/a"]}}`, noMetadata},
		{"PATCH", bare + "/status", ready("False"), `"kind": "Pod"`},
		{"PATCH", bare + "/status", `{"status": {"podIP": "10.244.9.9", "conditions": [{"type": "Ready", "status": "False"}]}}`, onlyReady},
		{"PATCH", bare + "/status", `{"status": {"conditions": [{"type": "Ready", "status": "False"}, {"type": "A"}]}}`, onlyReady},
		{"PATCH", bare + "/status", `{"metadata": {"labels": {"app": "web"}}, ` + ready("False")[1:], noMetadata},
		{"DELETE", lone, "", "only a pod that is not Ready"},
	} {
		must(c.t, c.prints(request(try.method, try.path, try.body), try.want))
	}

	// A pod that is never scheduled is not Ready, and no kubelet changes it.
	c.sh(`sh workloads.sh node-1 bare | sed 's/bare/pending/g; s/restartPolicy/schedulerName: none, &/' | kubectl create -f -`)
	const pending = "namespaces/default/pods/pending"
	must(c.t, c.prints(request("PATCH", pending+"/status", ready("True")), onlyReady))
	must(c.t, c.prints(request("DELETE", pending, ""), "only a ReplicaSet's pod"))
	c.sh("kubectl delete pod pending; kubectl taint node node-1 example.test/a:NoSchedule")
	must(c.t, c.prints(request("PATCH", node, `{"spec": {"taints": null}}`), onlyTaint))
	c.sh("kubectl taint node node-1 example.test/a-")
}

// wantQuickRecovery checks the times after a power loss.
func (c *cluster) wantQuickRecovery(node string) {
	c.t.Helper()
	got := c.loseNode(node)
	if len(got.failures) == 0 || slices.Max(got.failures) > 12*time.Second || got.pod > 30*time.Second {
		c.t.Errorf("connections have failed at %v: want some, but none after 12 s, and the pod within 30 s", got.failures)
	}
}

// wantUndoAfterBoot boots a Node, and checks that muster's taint goes soon.
func (c *cluster) wantUndoAfterBoot(node string) {
	c.t.Helper()
	must(c.t, c.prints(taints, "muster.dev/lost"))
	start := time.Now()
	c.boot(node)
	c.within(10*time.Second, start, taints+" | grep -c muster.dev/lost || true", "^0$")
}

func (c *cluster) loseFollower() {
	_, node := c.roles()
	c.place(node, "web", "lone")
	c.wantQuickRecovery(node)
	c.causeConflict(node)
	writes := c.writesDuring(func() { c.wantUndoAfterBoot(node) })
	if !slices.Contains(writes, "patch nodes/"+node+" 409") {
		c.t.Errorf("the writes %q have no conflict", writes)
	}
	c.sh("kubectl delete validatingwebhookconfiguration conflict")
	c.awaitOutput(events(node), `(?s)FailoverTainted.*FailoverPodsNotReady.*FailoverPodsDeleted: .*default/lone-.*FailoverUndone`)
	must(c.t, c.prints("kubectl describe node "+node, "FailoverUndone"))
}

// causeConflict adds an admission webhook that changes a Node while muster's next patch of it is
// under way.
func (c *cluster) causeConflict(node string) {
	var once sync.Once
	webhook := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var review struct{ Request struct{ UID string } }
		if err := json.NewDecoder(r.Body).Decode(&review); err != nil {
			c.t.Error(err)
		}
		once.Do(func() {
			if _, err := c.try("kubectl annotate node " + node + " example.test/conflict=yes"); err != nil {
				c.t.Error(err)
			}
		})
		fmt.Fprintf(w, `{"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": {"uid": %q, "allowed": true}}`,
			review.Request.UID)
	})
	server, listener := c.listen("9443", webhook)
	go server.ServeTLS(listener, filepath.Join(c.dir, "api.crt"), filepath.Join(c.dir, "api.key"))
	c.sh(`kubectl create -f - <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: conflict}
webhooks:
  - name: conflict.example.test
    admissionReviewVersions: [v1]
    sideEffects: None
    clientConfig: {url: "https://` + net.JoinHostPort(c.net.Address(control), "9443") + `/", caBundle: $(base64 -w0 api.crt)}
    rules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}]
    matchConditions: [{name: is-muster, expression: "request.userInfo.username.endsWith(':muster')"}]
END
		sleep 2`)
}

func (c *cluster) loseLeaderAndDNS() {
	node, _ := c.roles()
	c.place(node, "web", "lone")
	c.net.SetFirewall(simhost.Rule{To: control, Protocol: simhost.UDP, Port: 53}, simhost.Rule{To: control, Protocol: simhost.TCP, Port: 53})
	c.wantQuickRecovery(node)
	c.net.SetFirewall()
	c.wantUndoAfterBoot(node)
}

func (c *cluster) loseNodeWithOtherPods() {
	_, node := c.roles()
	c.place(node, "stateful", "job", "daemon", "bare", "pinned")
	c.net.Kill(node)
	// The alert begins after 50 s, long after the time for deletions.
	c.awaitOutput(musterOn(otherThan(node), "get alerts"), `NodeLost.*tainted the Node.*out of traffic`)
	must(c.t, c.prints(podsOn(node, "tier=workload"), `^bare False\ndaemon-\S+ False\njob-\S+ False\npinned-\S+ False\nstateful-0 False$`))
	must(c.t, c.prints(events(node), "FailoverRefused: .*Pinned to this Node: default/pinned.*Without a ReplicaSet: default/bare"))

	c.sh("kubectl delete deployment pinned")
	start := time.Now()
	c.sh("kubectl taint node " + node + " node.kubernetes.io/out-of-service:NoExecute")
	c.within(5*time.Second, start, `kubectl get pod stateful-0 -o 'jsonpath={.spec.nodeName} {.status.phase}' | sed '/`+node+`/d'`, "Running")
	c.awaitOutput(events(node), "FailoverPodsForceDeleted")
	c.wantUndoAfterBoot(node)
	c.sh("kubectl taint node " + node + " node.kubernetes.io/out-of-service-")
}

// signal sends a signal to the one process of a Node whose command line has an argument.
func (c *cluster) signal(node string, signal unix.Signal, argument string) {
	c.t.Helper()
	if n := c.net.Signal(node, signal, func(argv []string) bool { return slices.Contains(argv, argument) }); n != 1 {
		c.t.Fatalf("%s has %d processes with %s", node, n, argument)
	}
}

func (c *cluster) breakPartsOfNode() {
	_, node := c.roles()
	c.place(node, "web", "lone")
	c.sh("kubectl delete events --field-selector source=muster")
	const kubelet, outpost = "--cert-dir", "--outpost"
	for _, fault := range []struct {
		name, event string
		begin, end  func()
	}{
		{name: "a killed outpost", begin: func() { c.signal(node, unix.SIGKILL, outpost) }},
		{name: "a deleted outpost", begin: func() {
			c.sh("kubectl delete pod -l app.kubernetes.io/component=outpost --field-selector spec.nodeName=" + node)
		}},
		{name: "an upgrade", begin: func() {
			c.setMode("replace", "--set coordinator.podAnnotations.upgraded=yes --set outpost.podAnnotations.upgraded=yes")
		}},
		{
			name: "a kubelet that hangs", event: "because its machine answers",
			begin: func() { c.signal(node, unix.SIGSTOP, kubelet) },
			end:   func() { c.signal(node, unix.SIGCONT, kubelet) },
		},
		{
			name:  "a stopped kubelet",
			begin: func() { c.signal(node, unix.SIGKILL, kubelet) },
			end:   func() { c.shOn(node, "sh "+node+"/start-kubelet") },
		},
		{
			name:  "a broken pod network",
			begin: func() { c.shOn(node, "ip link set cni0 down") },
			end:   func() { c.shOn(node, "ip link set cni0 up") },
		},
		{
			name: "a firewall before the kubelet", event: "because its kubelet has renewed the Lease",
			begin: func() { c.net.SetFirewall(simhost.Rule{To: node, Protocol: simhost.TCP, Port: 10250}) },
			end:   func() { c.net.SetFirewall() },
		},
		{name: "a cable that is out for 1 s", begin: func() { c.cut(node, time.Second) }},
	} {
		c.wantNoWrites(fault.name, func() {
			fault.begin()
			time.Sleep(faultTime)
			must(c.t, c.prints(events(node), fault.event))
			if fault.end != nil {
				fault.end()
			}
			c.awaitHealth()
		})
	}
}

func (c *cluster) cut(node string, duration time.Duration) {
	c.net.Cut(node)
	time.Sleep(duration)
	c.net.Heal(node)
}

func (c *cluster) cutAfterRenewal() {
	_, node := c.roles()
	c.place(node, "web", "lone")
	writes := c.writesDuring(func() {
		c.sh(`renewal() { kubectl get lease -n kube-node-lease ` + node + ` -o 'jsonpath={.spec.renewTime}'; }
			first=$(renewal)
			while [ "$(renewal)" = "$first" ]; do sleep 0.1; done`)
		c.cut(node, 5*time.Second)
		start := time.Now()
		time.Sleep(2 * time.Second)
		c.within(20*time.Second, start, unreadyPods, "^$")
		time.Sleep(faultTime)
	})
	c.t.Logf("muster has written %q", writes)
	if slices.ContainsFunc(writes, func(write string) bool { return strings.HasPrefix(write, "delete") }) {
		c.t.Error("want no deletion")
	}
}

// Three coordinators lose their quorum here. The tests of package plan cover the rule about a mass
// loss.
func (c *cluster) loseTwoNodes() {
	_, first := c.roles()
	second := otherThan(first)
	c.wantNoWrites("two lost Nodes", func() {
		c.net.Kill(first)
		c.net.Kill(second)
		time.Sleep(2 * faultTime)
	})
	c.boot(first)
	c.boot(second)
}
