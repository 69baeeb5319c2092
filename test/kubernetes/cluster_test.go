package kubernetes

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/test/bench/simhost"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

const (
	// control is the host of the control plane and of the DNS server.
	control = "control"
	// patience limits each wait. An alert needs a minute of failures, and a Secret takes as long to
	// reach a pod.
	patience = 5 * time.Minute
)

// nodes are the hosts that run a kubelet. Each is in a zone of its own.
var nodes = []string{"node-1", "node-2", "node-3"}

// cluster is a Kubernetes on simulated hosts.
type cluster struct {
	t   testing.TB
	net *simhosttest.Net
	// dir has the servers' files and logs. Scripts start there.
	dir string
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startCluster(t testing.TB) *cluster {
	if os.Getenv("MUSTER_KUBELET") == "" {
		t.Skip("needs Kubernetes and a release: make soak SUITE=kubernetes runs it")
	}
	dir, err := os.MkdirTemp("/var/tmp", "muster-kubernetes-") // /tmp may be in memory
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	must(t, os.Chmod(dir, 0o755))
	must(t, os.CopyFS(dir, os.DirFS("testdata")))
	busyBox := imagetest.BusyBox(t, imagetest.Config{User: "65534", Env: []string{"PATH=/bin"}, Entrypoint: []string{"sleep", "inf"}},
		imagetest.File{Name: "www/"}, imagetest.File{Name: "www/index.html", Content: "open"})
	must(t, os.WriteFile(filepath.Join(dir, "busybox.tar"), imagetest.Archive(t, "docker.io/library/busybox:test", busyBox), 0o644))
	fabric := simhost.Fabric{Shape: simhost.Flat} // the Nodes have direct routes to each other's pods
	c := &cluster{t, simhosttest.NewOn(t, fabric, append([]string{control}, nodes...)...), dir}
	t.Cleanup(c.explainFailure)
	c.sh("sh control.sh")
	var starting errgroup.Group
	for _, node := range nodes {
		starting.Go(func() error {
			_, err := c.tryOn(node, "sh node.sh")
			return err
		})
	}
	must(t, starting.Wait())
	c.sh("kubectl wait --for condition=Ready --timeout 2m nodes --all")
	return c
}

// explainFailure shows the pods and the end of all logs if the test has failed.
func (c *cluster) explainFailure() {
	if c.t.Failed() {
		out, err := c.try(`set +e; tail -n 5 *.log */*.log; kubectl get pods -o wide; kubectl get events --field-selector type=Warning
			for pod in $(kubectl get pods -o name); do timeout 5 kubectl logs "$pod" --all-containers --prefix --ignore-errors --tail 40; done`)
		c.t.Log(out, err)
	}
}

// try is tryOn for the control plane's host.
func (c *cluster) try(script string) (string, error) { return c.tryOn(control, script) }

// tryOn runs a script on a host, and returns its stdout without the last line break. The error
// includes its stderr.
func (c *cluster) tryOn(host, script string) (string, error) {
	var addresses []string
	for _, node := range nodes {
		addresses = append(addresses, c.net.Address(node))
	}
	var stdout, stderr strings.Builder
	cmd := exec.Command("timeout", "600", "sh", "-ec", `cd "$HOME"; `+script)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.Env = []string{
		"HOME=" + c.dir, "KUBECONFIG=" + c.dir + "/kubeconfig",
		"ADDRESS=" + c.net.Address(host), "CONTROL=" + c.net.Address(control), "NODES=" + strings.Join(addresses, " "),
		"MUSTER_KUBELET=" + os.Getenv("MUSTER_KUBELET"), "MUSTER_DIST=" + os.Getenv("MUSTER_DIST"),
		"PATH=" + os.Getenv("MUSTER_KUBELET") + ":/usr/sbin:/usr/bin:/sbin:/bin",
	}
	err := c.net.Start(host, cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, &stderr)
	}
	return strings.TrimSuffix(stdout.String(), "\n"), err
}

// sh is like try, but an error fails the test.
func (c *cluster) sh(script string) string {
	c.t.Helper()
	return c.shOn(control, script)
}

// shOn is like tryOn, but an error fails the test.
func (c *cluster) shOn(host, script string) string {
	c.t.Helper()
	out, err := c.tryOn(host, script)
	if err != nil {
		c.t.Fatal(out, err)
	}
	return out
}

// await calls try until it succeeds.
func (c *cluster) await(try func() error) {
	c.t.Helper()
	for start := time.Now(); ; time.Sleep(300 * time.Millisecond) {
		err := try()
		if err == nil || time.Since(start) > patience {
			must(c.t, err)
			return
		}
	}
}

// prints returns an error unless the output of the script matches the pattern.
func (c *cluster) prints(script, pattern string) error {
	out, err := c.try(script)
	if err == nil && !regexp.MustCompile(pattern).MatchString(out) {
		err = fmt.Errorf("%s does not print %s:\n%s", script, pattern, out)
	}
	return err
}

func (c *cluster) awaitOutput(script, pattern string) {
	c.t.Helper()
	c.await(func() error { return c.prints(script, pattern) })
}

// serve runs an HTTP server on a port of the control plane's host until the test ends.
func (c *cluster) serve(port string, handler http.Handler) {
	server, listener := c.listen(port, handler)
	go server.Serve(listener)
}

// listen is like serve, but the caller starts the server.
func (c *cluster) listen(port string, handler http.Handler) (*http.Server, net.Listener) {
	var listener net.Listener
	must(c.t, c.net.Do(control, func() (err error) {
		listener, err = net.Listen("tcp", ":"+port)
		return err
	}))
	server := &http.Server{Handler: handler}
	c.t.Cleanup(func() { server.Close() })
	return server, listener
}
