package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// The Services of testdata/workloads.sh. The first has a pod on each Node, and the second has one
// pod.
const webService, loneService = "10.96.0.81:80", "10.96.0.82:80"

// setMode installs or upgrades the chart with a value for failover.mode, or with the default for
// "".
func (c *cluster) setMode(mode, flags string) {
	if mode != "" {
		flags += " --set failover.mode=" + mode
	}
	c.sh(`helm upgrade --install muster "$MUSTER_DIST"/muster-*.tgz --wait --timeout 5m \
		--set page.enabled=false --set discovery.enabled=false ` + flags)
}

// place starts new workloads of testdata/workloads.sh on a Node, and removes all earlier ones.
func (c *cluster) place(node string, kinds ...string) {
	c.t.Helper()
	c.sh(`kubectl delete deployments,statefulsets,daemonsets,jobs -l tier=workload
		kubectl delete pods -l tier=workload`)
	c.awaitOutput("kubectl get pods -l tier=workload -o name", "^$")
	c.sh("sh workloads.sh " + node + " " + strings.Join(kinds, " ") + " | kubectl apply -f -")
	for _, kind := range kinds {
		c.awaitOutput(podsOn(node, "app="+kind), `^\S+ True$`)
	}
	c.awaitOutput(unreadyPods, "^$")
}

// podsOn returns a script that prints a line "NAME READY" for each selected pod of a Node. A
// terminating pod has a further field.
func podsOn(node, selector string) string {
	return fmt.Sprintf(`kubectl get pods --field-selector spec.nodeName=%s -l '%s' -o 'jsonpath={range .items[*]}{.metadata.name} `+
		`{.status.conditions[?(@.type=="Ready")].status} {.metadata.deletionTimestamp}{"\n"}{end}' | sed 's/ $//'`, node, selector)
}

const (
	// unreadyPods is a script that prints each pod that is not Ready, or is terminating.
	unreadyPods = `pods=$(kubectl get pods -o 'jsonpath={range .items[*]}{.metadata.name} ` +
		`{.status.conditions[?(@.type=="Ready")].status}{.metadata.deletionTimestamp}{"\n"}{end}'); echo "$pods" | sed '/ True$/d'`
	// taints is a script that prints the keys of all taints.
	taints = `kubectl get nodes -o 'jsonpath={.items[*].spec.taints[*].key}'`
)

// events returns a script that prints muster's Events of a Node, as "REASON: MESSAGE".
func events(node string) string {
	return `kubectl get events --field-selector source=muster,involvedObject.name=` + node +
		` -o 'jsonpath={range .items[*]}{.reason}: {.message}{"\n"}{end}'`
}

// musterOn returns a script that runs a command in the coordinator's pod on a Node.
func musterOn(node, args string) string {
	return `kubectl exec "$(kubectl get pods -o name -l app.kubernetes.io/component=coordinator --field-selector spec.nodeName=` + node +
		`)" -c coordinator -- muster ` + args
}

// awaitHealth waits until Kubernetes and muster have recovered from all faults. If muster probes
// the kubelets, all votes must pass.
func (c *cluster) awaitHealth() {
	c.t.Helper()
	c.awaitOutput(taints, "^$")
	c.awaitOutput(unreadyPods, "^$")
	c.awaitOutput(muster("get nodes --no-headers"), `^(node-\d\s+Ready.*\n?){3}$`)
	c.awaitOutput(muster("get coordinators --no-headers"), `^(muster-\d\s+(Leader|Follower).*\n?){3}$`)
	if c.prints("helm get values muster", "mode: (report|traffic|replace)") == nil {
		c.awaitOutput(muster("get checks muster-kubelets --no-headers"), `\sUp\s.*\s9/9\s`)
	}
}

// roles returns the Node of the leading coordinator, and a Node of a follower.
func (c *cluster) roles() (leader, follower string) {
	pod := c.sh(muster("get coordinators --no-headers") + ` | awk '$2 == "Leader" {print $1}'`)
	leader = c.sh("kubectl get pod " + pod + " -o 'jsonpath={.spec.nodeName}'")
	return leader, otherThan(leader)
}

func otherThan(node string) string { return nodes[(slices.Index(nodes, node)+1)%len(nodes)] }

func (c *cluster) boot(node string) {
	c.net.Boot(node)
	c.shOn(node, "sh node.sh")
}

// writes returns each request with which muster has tried to change a Node or a pod, as "VERB
// RESOURCE/NAME STATUS".
func (c *cluster) writes() (writes []string) {
	for line := range strings.Lines(c.sh("cat audit.log")) {
		var entry struct {
			Verb           string
			ObjectRef      struct{ Resource, Name string }
			ResponseStatus struct{ Code int }
		}
		must(c.t, json.Unmarshal([]byte(line), &entry))
		writes = append(writes, fmt.Sprintf("%s %s/%s %d", entry.Verb, entry.ObjectRef.Resource, entry.ObjectRef.Name, entry.ResponseStatus.Code))
	}
	return writes
}

// recovery has the times from a power loss until the Services work again.
type recovery struct {
	// pod is when the first good connection to loneService began.
	pod time.Duration
	// failures has the start of each failed connection to webService.
	failures []time.Duration
}

// settleTime is how long a Service must work before it counts as recovered.
const settleTime = 5 * time.Second

// traffic returns the end of the first series of failures. A later, single one comes from a busy
// machine, and not from the dead Node.
func (r *recovery) traffic() (end time.Duration) {
	for _, failure := range slices.Sorted(slices.Values(r.failures)) {
		if failure > end+settleTime {
			break
		}
		end = failure
	}
	return end
}

// loseNode takes the power from a Node with the workloads web and lone. Another Node connects to
// both Services ten times a second, until both have recovered.
func (c *cluster) loseNode(node string) recovery {
	const minTime, limit = 20 * time.Second, 8 * time.Minute
	connects := func(service string) bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 500*time.Millisecond)
		defer cancel()
		conn, err := c.net.Dial(ctx, otherThan(node), service)
		if err == nil {
			conn.Close()
		}
		return err == nil
	}
	c.await(func() error {
		if !connects(webService) || !connects(loneService) {
			return fmt.Errorf("the Services don't work before the loss of %s", node)
		}
		return nil
	})
	var (
		dialing sync.WaitGroup
		mu      sync.Mutex
	)
	result := recovery{pod: limit}
	loss := time.Now()
	c.net.Kill(node)
	for {
		elapsed := time.Since(loss)
		mu.Lock()
		isOver := elapsed > max(result.traffic()+settleTime, result.pod+settleTime, minTime) || elapsed > limit
		mu.Unlock()
		if isOver {
			break
		}
		for _, service := range []string{webService, loneService} {
			dialing.Go(func() {
				works := connects(service)
				mu.Lock()
				defer mu.Unlock()
				if service == webService && !works {
					result.failures = append(result.failures, elapsed)
				}
				if service == loneService && works {
					result.pod = min(result.pod, elapsed)
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
	}
	dialing.Wait()
	c.t.Logf("%s lost its power: traffic left it after %.1f s, and its pod served again after %.1f s",
		node, result.traffic().Seconds(), result.pod.Seconds())
	return result
}

// BenchmarkFailover compares power losses with the modes replace and off. It takes about 20
// minutes, and must run only once.
func BenchmarkFailover(b *testing.B) {
	c := startCluster(b)
	medians := func(mode string, losses int) (traffic, pod float64) {
		c.setMode(mode, "")
		var trafficTimes, podTimes []float64
		for n := range losses {
			c.awaitHealth()
			// In two of five losses, muster's leader dies too.
			leader, node := c.roles()
			if n%2 == 1 {
				node = leader
			}
			c.place(node, "web", "lone")
			result := c.loseNode(node)
			trafficTimes = append(trafficTimes, result.traffic().Seconds())
			podTimes = append(podTimes, result.pod.Seconds())
			c.boot(node)
		}
		c.awaitHealth()
		b.ReportMetric(median(trafficTimes), mode+"-traffic-s")
		b.ReportMetric(median(podTimes), mode+"-pod-s")
		return median(trafficTimes), median(podTimes)
	}
	traffic, pod := medians("replace", 5)
	trafficAlone, podAlone := medians("off", 2)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(trafficAlone/traffic, "traffic-speedup")
	b.ReportMetric(podAlone/pod, "pod-speedup")
	if trafficAlone/traffic < 5 || podAlone/pod < 15 {
		b.Errorf("traffic leaves %.1f times as fast, and a pod returns %.1f times as fast; want 5 and 15", trafficAlone/traffic, podAlone/pod)
	}
}

func median(values []float64) float64 {
	slices.Sort(values)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}
