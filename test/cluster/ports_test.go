package cluster

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
)

func init() {
	for _, port := range []string{"53/UDP", "53/TCP", "7700/TCP", "7701/TCP", "7702/UDP", "7703/TCP", "7704/TCP", "7706/TCP", "7706/UDP"} {
		number, protocol, _ := strings.Cut(port, "/")
		name := "takes-port-" + number + "-" + strings.ToLower(protocol)
		badPods = append(badPods, badPod{
			name: name, script: "sleep 1000000", reason: "FailedScheduling",
			container: fmt.Sprintf("ports: [{containerPort: 8080, hostPort: %s, protocol: %s}]", number, protocol),
			check: func(t *testing.T, c *Cluster) {
				if got := c.warning(name, "FailedScheduling"); !strings.Contains(got, "port "+port+" in use by muster") {
					t.Errorf("the event does not name the port: %s", got)
				}
			},
		})
	}
}

// startDefaultNode runs the coordinator and the agent node-1 on one host, on free ports. The agent
// has machineImage and the default restrictions for pods. The host of node-2 has no server.
func startDefaultNode(t *testing.T, flags ...string) defaultNode {
	t.Helper()
	Binary(t)
	t.Parallel()
	flags = append([]string{"--allow-privileged-pods=false", "--run-as", "nobody"}, flags...)
	c := Start(t, 1, OnHosts(t, 2), WithColocatedAgent("node-1"), WithImages(flags...))
	if _, err := c.run(string(imagetest.Archive(t, machineImage, imagetest.BusyBox(t, sleepForever))), "image", "import", "-"); err != nil {
		t.Fatal(err)
	}
	return defaultNode{c}
}

// webPod returns a pod that serves the text "pod" on a port of all its addresses, or on the given
// ADDRESS:PORT.
func webPod(name, listen, fields string, spec ...string) string {
	script := "echo -n pod >/tmp/index.html; exec httpd -f -h /tmp -p " + listen
	return fastPod(name, fmt.Sprintf("image: %s, command: [sh, -c, %q], %s", machineImage, script, fields), spec...)
}

// defaultNode is the cluster that startDefaultNode returns.
type defaultNode struct{ *Cluster }

// serveOnNode runs a web server on the host of node-1. It answers "node", and counts its
// connections.
func (c defaultNode) serveOnNode(address string) (connections *atomic.Int32, stop func()) {
	c.t.Helper()
	var l net.Listener
	if err := c.net.Do("coordinator", func() (err error) {
		l, err = net.Listen("tcp", address)
		return err
	}); err != nil {
		c.t.Fatal(err)
	}
	connections = new(atomic.Int32)
	pages := http.NewServeMux()
	pages.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "node") })
	pages.Handle("/missing", http.NotFoundHandler())
	pages.Handle("/moved", http.RedirectHandler("/missing", http.StatusFound))
	server := &http.Server{
		Handler:   pages,
		ConnState: func(net.Conn, http.ConnState) { connections.Add(1) },
	}
	go func() { _ = server.Serve(l) }()
	c.t.Cleanup(func() { server.Close() })
	return connections, func() { server.Close() }
}

// answerAt returns the body that a client on another host gets from a port of node-1, or "" if it
// gets none.
func (c defaultNode) answerAt(port string) string {
	var conn net.Conn
	if c.net.Do("node-2", func() (err error) {
		conn, err = net.DialTimeout("tcp4", c.host("node-1")+":"+port, time.Second)
		return err
	}) != nil {
		return ""
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(5 * time.Second))
	fmt.Fprint(conn, "GET / HTTP/1.0\r\n\r\n")
	response, _ := io.ReadAll(conn)
	_, body, _ := strings.Cut(string(response), "\r\n\r\n")
	return body
}

func (c defaultNode) mustWarn(pod, reason, text string) {
	c.t.Helper()
	c.Eventually(30*time.Second, pod+" has a warning with "+text, func() bool { return strings.Contains(c.warning(pod, reason), text) })
}

func (c defaultNode) mustBeReady(pods ...string) {
	c.t.Helper()
	for _, name := range pods {
		c.Eventually(30*time.Second, name+" is ready", func() bool {
			p := c.Pod(name)
			return p.Ready()
		})
	}
}

func (c defaultNode) restartAgent(name string, flags ...string) {
	c.t.Helper()
	_ = c.Process(name).Signal(syscall.SIGTERM)
	c.Process(name).Wait(c.t, 15*time.Second)
	c.StartAgent(name, flags...)
}

func hostPort(port string) string { return "ports: [{containerPort: 80, hostPort: " + port + "}]" }

func TestOnHostsProgramsOfTheNodeKeepTheirPorts(t *testing.T) {
	c := startDefaultNode(t, "--host-port-allow", "23")
	c.serveOnNode(":23")
	c.serveOnNode("127.0.0.1:24")
	_, stop := c.serveOnNode(":22")
	c.Apply(webPod("early", "80", hostPort("22")) + webPod("allowed", "80", hostPort("23")) + webPod("loopback", "80", hostPort("24")) +
		webPod("late", "80", hostPort("25")) + webPod("udp", "80", "ports: [{containerPort: 80, hostPort: 22, protocol: UDP}]"))
	c.mustBeReady("udp")
	for _, port := range []string{"23", "24", "25"} {
		c.Eventually(30*time.Second, "port "+port+" leads to its pod", func() bool { return c.answerAt(port) == "pod" })
	}
	// The agent refuses the pod if the coordinator had not heard of the port yet.
	c.Eventually(30*time.Second, "an event names the conflict", func() bool {
		refusal := c.warning("early", "FailedScheduling") + c.warning("early", "FailedCreatePodSandBox")
		return strings.Contains(refusal, "port 22/TCP in use by a program of the node (see --host-port-allow)")
	})
	if got := c.answerAt("22"); got != "node" {
		t.Errorf("port 22 answers %q", got)
	}

	stop() // the program restarts slowly
	c.serveOnNode(":25")
	c.mustWarn("late", "HostPortConflict", "port 25/TCP in use by a program")
	c.Eventually(30*time.Second, "the new program gets its port", func() bool { return c.answerAt("25") == "node" })
	if got := c.answerAt("22"); got != "" {
		t.Errorf("during the restart of its program, port 22 answers %q", got)
	}
}

func TestOnHostsApplyNamesAConflictWithMustersPorts(t *testing.T) {
	c := startDefaultNode(t, "--allow-privileged-pods", "--http-listen", ":30001", "--host-port-allow", "30001")
	if log, _ := os.ReadFile(c.procs["node-1"].Log); !strings.Contains(string(log), "--host-port-allow has no effect") {
		t.Error("the agent does not warn that it ignores --host-port-allow 30001")
	}
	apply := func(manifest, want string) {
		t.Helper()
		cmd := exec.Command(c.bin, "apply", "-f", "-")
		var out strings.Builder
		cmd.Stdin = strings.NewReader(manifest)
		cmd.Stdout = &out
		cmd.Stderr = &out
		cmd.Env = append(os.Environ(), "MUSTER_CONFIG="+c.dataDir("coordinator")+"/client.yaml")
		_ = c.client(cmd) // only the Service is an error
		if !strings.Contains(out.String(), want) {
			t.Errorf("apply printed %q, want %q", &out, want)
		}
	}
	for _, server := range [][2]string{{"coordinator", "listen"}, {"coordinator", "http"}, {"coordinator", "gossip"}, {"node-1", "guard"}} {
		_, port, _ := net.SplitHostPort(c.Address(server[0], server[1]))
		want := "port " + port + "/TCP in use by muster"
		apply(webPod("forwarded-"+port, "80", hostPort(port)), want)
		apply(webPod("direct-"+port, port, "ports: [{containerPort: "+port+"}]", "hostNetwork: true"), want)
	}
	apply(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {a: b}}, template: {
  metadata: {labels: {a: b}}, spec: {containers: [{name: c, command: [sleep, "1000"], `+hostPort("30001")+`}]}}}}`,
		"port 30001/TCP in use by muster")
	apply("{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, ports: [{port: 80, nodePort: 30001}]}}",
		"node node-1 has port 30001/TCP in use by muster")

	// The port of a pod in the node's network is not a program's, so the next pod gets it at once.
	direct := webPod("direct", "8080", "ports: [{containerPort: 8080}]", "hostNetwork: true")
	c.Apply(direct)
	c.Eventually(30*time.Second, "the pod listens", func() bool { return c.answerAt("8080") == "pod" })
	c.Throughout(3*time.Second, "no conflict", func() bool { return c.warning("direct", "HostPortConflict") == "" })
	c.Muster("delete", "pod", "direct")
	c.Apply(direct)
	c.Eventually(20*time.Second, "the next pod listens", func() bool { return c.answerAt("8080") == "pod" })
}

// The coordinator moves to a port that is forwarded already, while the agent is stopped.
func TestOnHostsAgentReachesItsCoordinatorOnAForwardedPort(t *testing.T) {
	t.Parallel()
	for name, manifest := range map[string]string{
		"host port": webPod("web", "80", hostPort("30700")),
		"node port": strings.Replace(webPod("web", "80", ""), "name: web", "name: web, labels: {a: b}", 1) +
			"\n---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: NodePort, selector: {a: b}, " +
			"ports: [{port: 80, nodePort: 30700}]}}",
	} {
		t.Run(name, func(t *testing.T) {
			c := startDefaultNode(t)
			c.Apply(manifest)
			c.Eventually(30*time.Second, "the port leads to the pod", func() bool { return c.answerAt("30700") == "pod" })
			for _, server := range []string{"node-1", "coordinator"} {
				_ = c.Process(server).Signal(syscall.SIGTERM)
				c.Process(server).Wait(t, 15*time.Second)
			}
			c.join = c.host("coordinator") + ":30700"
			c.StartAgent("node-1")
			c.StartCoordinator()
			c.Apply(webPod("next", "80", ""))
			c.mustBeReady("next")
			c.Eventually(30*time.Second, "an event names the conflict", func() bool {
				return strings.Contains(c.Muster("get", "events"), "port 30700/TCP in use by muster")
			})
		})
	}
}

func TestOnHostsProbesAndHooksReachTheNodesLoopbackOnlyIfAllowed(t *testing.T) {
	c := startDefaultNode(t)
	connections, _ := c.serveOnNode(":8500")
	probed := func(name, listen, handler string) string {
		return webPod(name, listen, "readinessProbe: {periodSeconds: 1, timeoutSeconds: 5, "+handler+"}")
	}
	refused := map[string]string{
		"http": "httpGet: {host: 127.0.0.1, port: 8500}", "https": "httpGet: {host: 127.0.0.2, port: 8500, scheme: HTTPS}",
		"name": "httpGet: {host: localhost, port: 8500}", "ipv6": `tcpSocket: {host: "::1", port: 8500}`,
		"mapped": `tcpSocket: {host: "::ffff:127.0.0.1", port: 8500}`,
	}
	for name, handler := range refused {
		c.Apply(probed(name, "80", handler))
	}
	c.Apply(probed("address", "80", "httpGet: {port: 80, path: /missing}") +
		probed("loopback", "127.0.0.1:80", "httpGet: {host: localhost, port: 80, path: /missing}") +
		probed("node", "80", "httpGet: {host: localhost, port: 8500, path: /moved}"))
	c.Apply(probed("own", "127.0.0.1:8500", "httpGet: {host: localhost, port: 8500}") +
		webPod("hook", "80", "lifecycle: {postStart: {httpGet: {host: 127.0.0.1, port: 8500}}}"))
	for name := range refused {
		c.mustWarn(name, "Unhealthy", "--allow-probe-host")
	}
	c.mustWarn("hook", "FailedPostStartHook", "")
	c.mustBeReady("own")
	mustKeepAnswer := func(pod string, want bool) {
		t.Helper()
		var history string
		c.Eventually(time.Minute, pod+" gets status 404", func() bool {
			history, _ = c.Try("probe", "history", pod)
			return strings.Contains(history, "statuscode: 404")
		})
		if strings.Contains(history, "statuscode: 404: ") != want {
			t.Errorf("%s must have an answer: %v\n%s", pod, want, history)
		}
	}
	mustKeepAnswer("address", true)
	mustKeepAnswer("loopback", true)
	if connections.Load() > 0 {
		t.Error("the agent has connected to the node's server")
	}

	_ = c.Process("coordinator").Signal(syscall.SIGTERM)
	c.Process("coordinator").Wait(t, 15*time.Second)
	c.coordinatorFlags = []string{"--allow-probe-host", "127.0.0.1/32"}
	c.StartCoordinator()
	c.mustBeReady("http", "name", "mapped")
	mustKeepAnswer("node", false)
	if p := c.Pod("ipv6"); p.Ready() {
		t.Error("127.0.0.1/32 allows ::1")
	}
}

func TestOnHostsDefaultNodeRunsHostProgramsOnlyAsItsOwnUser(t *testing.T) {
	c := startDefaultNode(t)
	const program = `command: [sleep, "1000000"]`
	c.Apply(fastPod("plain", program) + fastPod("user", program+", securityContext: {runAsUser: 1234}") +
		fastPod("group", program, "securityContext: {supplementalGroups: [42]}") +
		webPod("image", "80", "", "securityContext: {runAsUser: 1234, fsGroup: 42}"))
	c.mustWarn("user", "FailedScheduling", "user 1234 (not in the agent's --host-user-allow)")
	c.mustWarn("group", "FailedScheduling", "group 42 (not in the agent's --host-group-allow)")
	c.mustBeReady("plain", "image")
	if groups := strings.Fields(c.Muster("exec", "plain", "--", "id", "-G")); len(groups) != 1 || groups[0] == "0" {
		t.Errorf("a host program has the groups %q", groups)
	}
	c.restartAgent("node-1", "--host-user-allow", "1234", "--host-group-allow", "42")
	c.mustBeReady("user", "group")

	c.restartAgent("node-1", "--require-image")
	c.Eventually(30*time.Second, "the node refuses host programs", func() bool {
		_, err := c.run(fastPod("later", program), "apply", "--dry-run=server", "-f", "-")
		return strings.Contains(fmt.Sprint(err), "--require-image")
	})
}
