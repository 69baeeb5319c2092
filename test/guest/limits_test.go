package guest

import (
	"fmt"

	"github.com/musterhq/muster/test/cluster"
)

func runtimeDefaultRunsAnImageWithProbes(g guest) {
	g.start(pod{name: "confined", script: "ls -l /bin/busybox && cat /proc/self/status >/data/status && " + webServer, container: `
    securityContext: {seccompProfile: {type: RuntimeDefault}},
    startupProbe: {exec: {command: ["true"]}, periodSeconds: 1, failureThreshold: 60},
    readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1},
    livenessProbe: {tcpSocket: {port: 8080}}`})
	g.contains("the output of ls", g.muster("logs", "confined"), "-rwxr-xr-x")
	g.contains("the command's status", g.exec("confined", "cat /data/status"), "Seccomp:\t2")
	g.contains("a call that the profile refuses", g.exec("confined", "! unshare -U true 2>&1"), "Operation not permitted")
}

func appArmorProfilesOfTheNodeDoNotAttach(g guest) {
	const parser = "echo 'profile only-hosts /bin/busybox { /bin/* rmix, /etc/hosts r, }' | apparmor_parser "
	g.sh(parser + "--replace --skip-cache")
	defer g.sh(parser + "--remove")
	const script = "cat /etc/hostname /proc/self/attr/current"
	g.start(pod{name: "armored", script: script + "; exec sleep infinity"})
	g.contains("the output of an exec", g.exec("armored", script), "muster-default (enforce)")
	g.contains("the log", g.muster("logs", "armored"), "muster-default (enforce)")
}

func cpuAndProcessLimitsHold(g guest) {
	const loop = "until [ -e /data/stop ]; do :; done; exec sleep infinity"
	g.start(pod{name: "busy", script: loop, container: "resources: {limits: {cpu: 100m}}"})
	// The output is the CPU time in microseconds, and the uptime, before and after the wait.
	const sample = "awk '/^usage_usec/ { print $2 }' /sys/fs/cgroup/cpu.stat; cut -d ' ' -f 1 /proc/uptime;"
	var used0, time0, used1, time1 float64
	if _, err := fmt.Sscan(g.exec("busy", sample+"sleep 3;"+sample+"touch /data/stop"), &used0, &time0, &used1, &time1); err != nil {
		g.Fatal(err)
	}
	if cores := (used1 - used0) / 1e6 / (time1 - time0); cores < 0.05 || cores > 0.15 {
		g.Errorf("a busy loop with a limit of 100m uses %.3f cores", cores)
	}

	g.sh("echo MUSTER_AGENT_POD_PIDS_LIMIT=40 >/etc/muster/agent.env; systemctl restart muster-agent")
	defer g.sh("rm /etc/muster/agent.env; systemctl restart muster-agent")
	g.start(pod{name: "forks", script: `sh -c 'for i in $(seq 40); do sleep 1000 & done'; exec sleep infinity`})
	g.awaitOutput("can't fork", "logs", "forks")
	g.awaitOutput("PIDLimitReached", "get", "events", "--for", "pod/forks")
}

func (g guest) awaitOOMKill(pod string) {
	g.Helper()
	g.awaitPod(pod, "a restart after OOMKilled", func(p *cluster.Pod) bool {
		if p.Restarts() == 0 {
			return false
		}
		last := p.Status.ContainerStatuses[0].LastState.Terminated
		return last != nil && last.Reason == "OOMKilled" && last.ExitCode == 137
	})
}

// firstRun returns a script that runs the given commands only in the container's first instance,
// and then sleeps.
func firstRun(commands string) string {
	return "if [ ! -e /data/ran ]; then touch /data/ran; " + commands + "; fi; exec sleep infinity"
}

// On cgroup v2, Kubernetes since 1.28 kills all processes of the container, whichever of them
// exceeds the limit.
func oomAtTheLimitEndsTheWholeContainer(g guest) {
	const limit = "resources: {limits: {memory: 16Mi}}"
	g.apply(pod{name: "main", script: firstRun("exec tail /dev/zero"), container: limit}.manifest(),
		pod{name: "worker", script: firstRun("tail /dev/zero"), container: limit}.manifest())
	for _, name := range []string{"main", "worker"} {
		g.awaitOOMKill(name)
		g.contains("muster why", g.muster("why", name), "memory")
	}
}

// musterProcesses is a script that prints the PIDs of the coordinator, the agent and the guard.
const musterProcesses = "systemctl show -P MainPID muster-coordinator muster-agent; ss -Hltnp sport = 7704 | grep -o 'pid=[0-9]*'"

// The pod within its limits has the largest process of all pods, which the kernel would otherwise
// choose.
func oomOfTheNodeEndsOnlyTheGuiltyPod(g guest) {
	// Nothing reads the pipe, so dd keeps its buffer.
	const allocate = "dd if=/dev/zero count=1 bs=%dM | { head -c 1 >/dev/null; echo allocated; sleep infinity; }"
	g.start(pod{name: "modest", script: fmt.Sprintf(allocate, 100), container: "resources: {limits: {cpu: 500m, memory: 128Mi}}"})
	g.awaitOutput("allocated", "logs", "modest")
	before := g.sh(musterProcesses)

	g.apply(pod{name: "greedy", script: firstRun("for i in $(seq 80); do " + fmt.Sprintf(allocate, 24) + " & sleep 0.05; done")}.manifest())
	g.awaitOOMKill("greedy")
	g.equal("the processes of muster", g.sh(musterProcesses), before)
	g.awaitReady("modest", 0)
	g.equal("the other pod's counter", g.exec("modest", "grep -w oom_kill /sys/fs/cgroup/memory.events"), "oom_kill 0")
	g.awaitOutput("OOMKilled", "get", "events", "--for", "pod/greedy")
}
