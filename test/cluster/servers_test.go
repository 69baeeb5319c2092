package cluster

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/agent/supervisor"
)

// A realServer describes how to test a real server program, such as nginx, in a pod. Its image is
// built by internal/tools/images.
type realServer struct {
	name, image string
	port        int
	// volume is a volume source in YAML. It is empty if the pod has no volume.
	volume string
	// dataPath is the mount path of the volume.
	dataPath string
	// request is a bash command that sends a request to the server from inside the container.
	request string
	// answer is text that the server's response must contain.
	answer string
	// logged is text that the server must log for each request.
	logged string
	// write is a bash command that stores the text "kept" in the server. It is empty if the test
	// stores no data.
	write string
	// read is a bash command that fetches the stored text from the server and prints it. The test
	// runs it after a restart.
	read string
	// exitCode is the expected exit code after the server has handled its stop signal.
	exitCode int
	// stopLog is text that the server must log when it stops.
	stopLog string
}

// killed is the exit code of a server without a handler for its stop signal. As process 1, it
// ignores the signal.
const killed = 128 + int(syscall.SIGKILL)

func realServers(hostPath string) []realServer {
	get := func(port int) string {
		return fmt.Sprintf(`exec 3<>/dev/tcp/$HOSTNAME/%d && printf 'GET /?test HTTP/1.0\r\n\r\n' >&3 && cat <&3`, port)
	}
	postgres := func(name, volume string) realServer {
		const psql = "PGPASSWORD=$POSTGRES_PASSWORD psql -h localhost -U postgres -At "
		return realServer{
			name: name, image: "postgres", port: 5432, volume: volume, dataPath: "/var/lib/postgresql/data",
			request: psql + `-c "set log_statement = 'all'" -c "select 6 * 7"`, answer: "42", logged: "select 6 * 7",
			write: psql + `-c "create table t as select 'kept'"`, read: psql + `-c "table t"`, stopLog: "received fast shutdown request",
		}
	}
	const terminated = 128 + int(syscall.SIGTERM)
	return []realServer{
		{name: "nginx", image: "nginx", port: 80, request: get(80), answer: "nginx on nginx", logged: "GET /?test"},
		{
			name: "redis", image: "redis", port: 6379, request: "redis-cli save", answer: "OK", logged: "DB saved on disk",
			stopLog: "ready to exit",
		},
		postgres("postgres-emptydir", "emptyDir: {}"),
		postgres("postgres-hostpath", "hostPath: {type: DirectoryOrCreate, path: "+hostPath+"}"),
		{
			name: "java", image: "java", port: 8080, request: get(8080), logged: "GET /?test", exitCode: terminated,
			answer: "heap=192Mi cpus=1\n", // the JVM takes a quarter of the memory limit
		},
		{
			name: "python", image: "python", port: 8080, request: get(8080), logged: "GET /?test", exitCode: killed,
			answer: "www-data computed 45",
		},
	}
}

// manifest returns the server's pod. Its liveness probe fails once the file /restart exists in the
// container's writable layer.
func (s realServer) manifest(registry string) string {
	text := fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s}
spec:
  containers:
  - name: main
    image: %s/%s:1
    env: [{name: POSTGRES_PASSWORD, value: example}]
    resources: {limits: {cpu: 1, memory: 768Mi}, requests: {cpu: 250m}}
    readinessProbe: {tcpSocket: {port: %d}, periodSeconds: 1}
    livenessProbe: {exec: {command: [test, "!", -e, /restart]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 1}
`, s.name, registry, s.image, s.port)
	if s.volume != "" {
		text += fmt.Sprintf("    volumeMounts: [{name: data, mountPath: %s}]\n  volumes: [{name: data, %s}]\n", s.dataPath, s.volume)
	}
	if s.exitCode == killed {
		text += "  terminationGracePeriodSeconds: 1\n"
	}
	return text
}

// serverCluster is a cluster that runs the images of real servers.
type serverCluster struct{ *Cluster }

// mustPrint runs a bash command in a pod and checks that the output contains the string want.
func (c serverCluster) mustPrint(pod, command, want string) {
	c.t.Helper()
	if got, err := c.Try("exec", pod, "--", "bash", "-c", command); err != nil || !strings.Contains(got, want) {
		c.t.Errorf("%s: %s: got %q, %v, want %q", pod, command, got, err, want)
	}
}

func (c serverCluster) requestsLogged(s realServer) int {
	return strings.Count(c.Muster("logs", s.name), s.logged)
}

// mustServe waits until the server's pod is Ready and the callback returns true. It then sends a
// request, and checks the response and the server's log. The parameter state appears only in
// failure messages.
func (c serverCluster) mustServe(s realServer, state string, reached func(Pod) bool) {
	c.t.Helper()
	c.Eventually(5*time.Minute, s.name+" is Ready "+state, func() bool {
		p := c.Pod(s.name)
		if p.Restarts() > 1 {
			log, _ := c.Try("logs", s.name, "--previous", "--tail", "20")
			c.t.Fatalf("%s keeps restarting:\n%s", s.name, log)
		}
		if !p.Ready() || !reached(p) {
			return false
		}
		_, err := c.Try("exec", s.name, "--", "true") // a restarted agent may not be connected yet
		return err == nil
	})
	before := c.requestsLogged(s)
	c.mustPrint(s.name, s.request, s.answer)
	c.Eventually(time.Minute, s.name+" logs the request "+state, func() bool { return c.requestsLogged(s) > before })
}

// serveImages runs a registry at the given address on the coordinator's host. The registry contains
// the servers' images, which are loaded from the archives in dir.
func (c *Cluster) serveImages(address, dir string, servers []realServer) {
	c.t.Helper()
	registry := imagetest.NewRegistry(c.t)
	for _, s := range servers {
		image, err := tarball.ImageFromPath(filepath.Join(dir, s.image+".tar"), nil)
		if err != nil {
			c.t.Fatal(err)
		}
		registry.Push(c.t, s.image+":1", image)
	}
	var listener net.Listener
	if err := c.net.Do("coordinator", func() (err error) {
		listener, err = net.Listen("tcp", address)
		return err
	}); err != nil {
		c.t.Fatal(err)
	}
	server := &http.Server{Handler: registry, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	c.t.Cleanup(func() { server.Close() })
}

// writeLogLines is a bash command that writes a number of lines with 1,000 bytes to the container's
// log.
//
// Some servers begin as root, and change their user. Only that user may then look into /proc/1/fd,
// because root lacks CAP_SYS_PTRACE.
// But the pipe still belongs to root, so the writer keeps CAP_DAC_OVERRIDE.
const writeLogLines = `as_server=
if [ ! -O /proc/1 ]; then
	as_server="setpriv --reuid $(stat -c %%u /proc/1) --regid $(stat -c %%g /proc/1) --keep-groups"
	as_server="$as_server --inh-caps +dac_override --ambient-caps +dac_override"
fi
yes $(printf %%0999d 0) | head -n %d | $as_server sh -c 'cat >/proc/1/fd/1'`

func TestRealServersRunOnDefaultNodes(t *testing.T) {
	images := os.Getenv("MUSTER_IMAGES")
	if images == "" {
		t.Skip("needs images of real servers: make soak SUITE=images runs it")
	}
	shared := t.TempDir() // all hosts have the same file system, so a hostPath acts as shared storage
	servers := realServers(filepath.Join(shared, "postgres"))
	c := serverCluster{Start(t, 0, OnHosts(t, 2), WithLease(30*time.Second, 30*time.Second))}
	registry := c.host("coordinator") + ":5000"
	c.serveImages(registry, images, servers)
	nodes := []string{"node-1", "node-2"}
	// The first three flags restore the defaults, which StartAgent overrides.
	flags := []string{"--images=", "--run-as=", "--allow-privileged-pods=false", "--insecure-registry", registry, "--host-path-allow", shared}
	for _, node := range nodes {
		c.StartAgent(node, flags...)
	}
	c.Eventually(time.Minute, "all nodes are Ready", func() bool { return len(c.ReadyNodes()) == len(nodes) })
	restarts := func(n int) func(Pod) bool { return func(p Pod) bool { return p.Restarts() == n } }

	t.Log("start")
	for _, s := range servers {
		c.Apply(s.manifest(registry))
	}
	for _, s := range servers {
		c.mustServe(s, "at its first attempt", restarts(0))
		c.mustPrint(s.name, "cat /proc/self/uid_map", " 65536\n")
		if s.write != "" {
			c.mustPrint(s.name, s.write, "")
		}
	}

	t.Log("restart of the agents")
	before := c.instances("")
	for _, node := range nodes {
		c.signal(syscall.SIGKILL, c.Process(node).Pid())
		c.Process(node).Wait(t, time.Minute)
		c.StartAgent(node, flags...)
	}
	for _, s := range servers {
		c.mustServe(s, "after its agent's restart", restarts(0))
	}

	t.Log("log rotation")
	for _, s := range servers {
		c.mustPrint(s.name, fmt.Sprintf(writeLogLines, 2*supervisor.MaxLogFile/1000), "")
		c.Eventually(time.Minute, s.name+"'s oldest log is deleted", func() bool { return c.requestsLogged(s) == 0 })
		c.mustServe(s, "after log rotation", restarts(0))
	}
	if after := c.instances(""); after != before {
		t.Errorf("the containers were\n%sand are\n%s", before, after)
	}

	t.Log("restart of the containers")
	for _, s := range servers {
		_, _ = c.Try("exec", s.name, "--", "touch", "/restart") // the restart may interrupt the command
	}
	for _, s := range servers {
		c.mustServe(s, "after its restart", restarts(1))
		last := c.Pod(s.name).Status.ContainerStatuses[0].LastState.Terminated
		log := c.Muster("logs", s.name, "--previous", "--tail", "20")
		if last == nil || last.ExitCode != s.exitCode || !strings.Contains(log, s.stopLog) {
			t.Errorf("%s ended with %+v, want exit code %d and %q in its log:\n%s", s.name, last, s.exitCode, s.stopLog, log)
		}
		if s.read != "" {
			c.mustPrint(s.name, s.read, "kept")
		}
	}

	t.Log("move")
	for _, s := range servers {
		from := c.Pod(s.name).Spec.NodeName
		c.Muster("move", s.name)
		c.mustServe(s, "on the other node", func(p Pod) bool { return p.Spec.NodeName != from })
		if strings.HasPrefix(s.volume, "hostPath") {
			c.mustPrint(s.name, s.read, "kept")
		}
	}
	c.mustLeaveNothing()
}
