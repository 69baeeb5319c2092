package kubernetes

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
	"github.com/musterhq/muster/test/bench/simhost/simhosttest"
)

const (
	nodeName = "node-1"
	// patience limits each wait. An alert needs a minute of failures, and a Secret takes as long to reach a pod.
	patience = 5 * time.Minute
)

// node is a Kubernetes cluster on one simulated host.
type node struct {
	t   *testing.T
	net *simhosttest.Net
	// dir has the servers' files and logs. Scripts start there.
	dir string
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func startNode(t *testing.T) *node {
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
	n := &node{t, simhosttest.New(t, nodeName), dir}
	t.Cleanup(n.explainFailure)
	n.sh("sh node.sh")
	return n
}

// explainFailure shows the pods and the end of all logs if the test has failed.
func (n *node) explainFailure() {
	if n.t.Failed() {
		out, err := n.try(`set +e; tail -n 5 *.log; kubectl get pods -o wide; kubectl get events --field-selector type=Warning
			for pod in $(kubectl get pods -o name); do kubectl logs "$pod" --all-containers --prefix --ignore-errors --tail 40; done`)
		n.t.Log(out, err)
	}
}

// try runs a script on the node, and returns its stdout without the last line break. The error includes its stderr.
func (n *node) try(script string) (string, error) {
	var stdout, stderr strings.Builder
	cmd := exec.Command("timeout", "600", "sh", "-ec", `cd "$HOME"; `+script)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.Env = []string{
		"HOME=" + n.dir, "KUBECONFIG=" + n.dir + "/kubeconfig", "NODE=" + n.net.Address(nodeName),
		"MUSTER_KUBELET=" + os.Getenv("MUSTER_KUBELET"), "MUSTER_DIST=" + os.Getenv("MUSTER_DIST"),
		"PATH=" + os.Getenv("MUSTER_KUBELET") + ":/usr/sbin:/usr/bin:/sbin:/bin",
	}
	err := n.net.Start(nodeName, cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, &stderr)
	}
	return strings.TrimSuffix(stdout.String(), "\n"), err
}

// sh is like try, but an error fails the test.
func (n *node) sh(script string) string {
	n.t.Helper()
	out, err := n.try(script)
	if err != nil {
		n.t.Fatal(out, err)
	}
	return out
}

// await calls try until it succeeds.
func (n *node) await(try func() error) {
	n.t.Helper()
	for start := time.Now(); ; time.Sleep(time.Second) {
		err := try()
		if err == nil || time.Since(start) > patience {
			must(n.t, err)
			return
		}
	}
}

// serve runs an HTTP server on a port of the node until the test ends.
func (n *node) serve(port string, handler http.Handler) {
	var listener net.Listener
	must(n.t, n.net.Do(nodeName, func() (err error) {
		listener, err = net.Listen("tcp", ":"+port)
		return err
	}))
	server := &http.Server{Handler: handler}
	go server.Serve(listener)
	n.t.Cleanup(func() { server.Close() })
}
