package guest

import (
	"fmt"
	"regexp"
	"strings"
	"time"
)

func agentRestartKeepsPodsAndLimits(g guest) {
	g.start(pod{name: "steady", script: "exec sleep 100001", container: `
    resources: {limits: {cpu: 200m, memory: 32Mi}}, readinessProbe: {exec: {command: [test, "!", -e, /data/ill]}, periodSeconds: 1}`})
	const state = `pid=$(pgrep -xf 'sleep 100001'); cd /sys/fs/cgroup$(cut -d : -f 3 /proc/$pid/cgroup)
		cat cpu.max memory.max memory.swap.max; echo $pid; pwd`
	before := g.sh(state)
	g.contains("the limits", before, "20000 100000\n33554432\n0\n")
	for _, command := range []string{
		"systemctl restart muster-agent",
		"systemctl stop muster-agent; systemctl daemon-reload; systemctl start muster-agent",
		"systemctl kill --kill-whom=main -s KILL muster-agent; systemctl daemon-reexec; sleep 1; systemctl start muster-agent",
	} {
		g.sh(command)
		g.awaitOutput("works", "exec", "steady", "--", "echo", "works")
		g.equal("the container after "+command, g.sh(state), before)
	}
	g.awaitReady("steady", 0)
	g.exec("steady", "touch /data/ill")
	g.awaitOutput(" 0/1 ", "get", "pod", "steady")
}

func fenceStopsAPodWithinItsLease(g guest) {
	const lease = 10 * time.Second // the default of lease-ttl
	g.start(pod{name: "fast", class: "fast", script: "exec sleep 100002"},
		// The fence must not depend on the pod's cooperation, or on its share of the CPU.
		pod{name: "fenced", grace: 1, container: "resources: {limits: {cpu: 20m}}", script: `trap '' TERM; echo started >>/data/starts
			setsid sleep 100003 & while :; do :; done`})
	group := g.sh(`until pid=$(pgrep -xf 'sleep 100003'); do sleep 0.1; done; cut -d : -f 3 /proc/$pid/cgroup`)
	start, end, _ := strings.Cut(g.sh(`trap 'systemctl kill -s CONT muster-coordinator' EXIT
		systemctl kill -s STOP muster-coordinator
		cat /proc/uptime
		for i in $(seq 300); do grep -qs 'populated 1' /sys/fs/cgroup`+group+`/cgroup.events || break; sleep 0.1; done
		cat /proc/uptime`), "\n")
	took := g.seconds(end) - g.seconds(start)
	g.Logf("the pod was gone %v after the coordinator had stopped", took)
	if took < lease/2 || took > lease {
		g.Errorf("want %v to %v", lease/2, lease)
	}
	g.awaitReady("fenced", 1)
	g.awaitOutput("started\nstarted", "exec", "fenced", "--", "cat", "/data/starts")
	g.awaitReady("fast", 0)
}

func rebootStopsPodsInOrderAndKeepsData(g guest) {
	// The hook and the signal handler each take a while, and then record whether the network and
	// the pod's Service work.
	note := func(moment string) string {
		return fmt.Sprintf(`sleep 2; echo %s: $(wget -qO- http://%s) $(wget -qO- http://web.default || echo no service) >>/data/diary`,
			moment, outsideIP)
	}
	g.apply(webService)
	g.start(pod{name: "idle", class: "fast", grace: 300, script: "trap exit TERM; sleep infinity & wait"},
		pod{name: "stubborn", grace: 3, script: "trap '' TERM; exec sleep infinity"},
		pod{
			name: "web", grace: 60,
			script:    fmt.Sprintf(`trap '%s; echo goodbye; exit' TERM; echo start >>/data/diary; %s & wait`, note("SIGTERM"), webServer),
			container: fmt.Sprintf("%s, lifecycle: {preStop: {exec: {command: [sh, -c, %q]}}}", webProbe, note("preStop")),
		})
	// An earlier check may have flushed the rules just now. A connection that starts before they
	// are back can hang for minutes.
	g.awaitOutput(guestIP+"\nweb", "exec", "web", "--", "timeout", "3", "wget", "-qO-", "http://"+outsideIP, "http://web.default")
	g.exec("web", note("running"))

	g.reboot()
	for _, name := range []string{"idle", "stubborn", "web"} {
		g.awaitReady(name, 1)
	}
	g.Logf("the pods were ready %v after the kernel's start", g.uptime())
	g.equal("the diary in the emptyDir", g.exec("web", "cat /data/diary"), fmt.Sprintf(
		"start\nrunning: %[1]s web\npreStop: %[1]s no service\nSIGTERM: %[1]s no service\nstart", guestIP))
	g.contains("the log from before the reboot", g.muster("logs", "web", "--previous"), "goodbye")
	if g.Failed() {
		g.Log(g.sh("journalctl -b -1 -o short-monotonic -n 150"))
	}
}

// Without an agent, systemd signals the containers and their supervisors, and waits for all of
// them.
func rebootWithoutAnAgentIsQuick(g guest) {
	g.start(pod{name: "left", class: "fast", script: "trap 'echo SIGTERM >>/data/diary; exit' TERM; sleep infinity & wait"})
	g.sh("systemctl stop muster-agent")
	g.reboot()
	g.awaitReady("left", 1)
	g.equal("the diary in the emptyDir", g.exec("left", "cat /data/diary"), "SIGTERM")
}

// reboot reboots the guest and waits for its node. The shutdown must be much shorter than the 90 s
// that systemd waits for a process.
func (g guest) reboot() {
	g.Helper()
	offset := len(g.consoleLog())
	asked := g.seconds(g.sh("cat /proc/uptime; systemctl reboot --no-block"))
	restarting := regexp.MustCompile(`\[ *([\d.]+)\] reboot: Restarting system`)
	var m []string
	for begin := time.Now(); m == nil; time.Sleep(time.Second) {
		m = restarting.FindStringSubmatch(g.consoleLog()[offset:])
		if time.Since(begin) > commandTimeout {
			g.Fatalf("the guest does not restart:\n%s", g.consoleLog()[offset:])
		}
	}
	took := g.seconds(m[1]) - asked
	g.Logf("the shutdown took %v", took)
	if took > 30*time.Second {
		g.Errorf("want at most 30 s:\n%s", g.consoleLog()[offset:])
	}

	g.connect()
	g.awaitNode()
}
