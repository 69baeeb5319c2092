package cluster

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/agent/image/imagetest"
)

var sleepForever = imagetest.Config{Cmd: []string{"sleep", "1000000"}}

// fastPod returns the manifest of a bare pod with the failover class "fast". The container's fields
// must be in YAML flow style.
// Any further arguments are added as lines of the pod's spec.
func fastPod(name, container string, more ...string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %s, annotations: {muster.dev/failover: fast}}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, %s}]
  %s
`, name, container, strings.Join(more, "\n  "))
}

// nodesWith returns the nodes that list the image in status.images.
func (c *Cluster) nodesWith(image string) (nodes []string) {
	for line := range strings.Lines(c.Muster("get", "nodes", "-o", `jsonpath={range .items[*]}{.metadata.name} {..names[*]}{"\n"}{end}`)) {
		if words := strings.Fields(line); slices.Contains(words, image) {
			nodes = append(nodes, words[0])
		}
	}
	return nodes
}

// eventuallyPrints waits until the output of a client command contains a text.
func (c *Cluster) eventuallyPrints(text string, args ...string) {
	c.t.Helper()
	c.Eventually(30*time.Second, fmt.Sprintf("%v prints %q", args, text), func() bool { return strings.Contains(c.Muster(args...), text) })
}

func TestImagePodsOfALostNodeRunElsewhereWithoutTheRegistry(t *testing.T) {
	Binary(t)
	t.Parallel()
	registry := imagetest.NewRegistry(t)
	readOnly := []imagetest.File{{Name: "ro/", Mode: 0o555}, {Name: "ro/f"}} // a non-root agent must be able to delete these
	image := registry.Push(t, "app:1", imagetest.BusyBox(t, sleepForever, readOnly...))
	c := Start(t, 4, WithImages())
	c.Apply(fmt.Sprintf(`apiVersion: v1
kind: Secret
metadata: {name: login}
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: %q}
`, registry.RequirePassword("ann", "secret")) + fastPod("app", "image: "+image, "serviceAccountName: app"))
	c.eventuallyPrints("unauthorized", "describe", "pod", "app")
	c.Apply("{apiVersion: v1, kind: ServiceAccount, metadata: {name: app}, imagePullSecrets: [{name: login}]}")
	c.Eventually(30*time.Second, "a second node has the image", func() bool { return c.running("", 1) && len(c.nodesWith(image)) == 2 })
	from := c.Pod("app").Spec.NodeName
	standby := slices.DeleteFunc(c.nodesWith(image), func(n string) bool { return n == from })[0]
	// Make the standby node the busiest node. If the scheduler still chooses it, the reason must be
	// the cached image.
	for i := range 4 {
		c.Apply(fastPod(fmt.Sprint("busy-", i), "command: [sleep, infinity]", "nodeSelector: {kubernetes.io/hostname: "+standby+"}"))
	}
	c.Eventually(30*time.Second, "all pods run", func() bool { return c.running("", 5) })

	back := make(chan struct{})
	registry.SetHook(func(_ http.ResponseWriter, r *http.Request) bool {
		select {
		case <-back:
		case <-r.Context().Done():
		}
		return false
	})
	killed := time.Now()
	c.KillMachine(from)
	c.Eventually(20*time.Second, "the pod runs on "+standby, func() bool {
		p := c.Pod("app")
		return p.Spec.NodeName == standby && p.Ready()
	})
	t.Logf("ready elsewhere %v after the node's death; the target is 4s", time.Since(killed).Round(time.Millisecond))
	close(back)
	c.Eventually(30*time.Second, "a third node has the image", func() bool { return len(c.nodesWith(image)) == 3 })
}

func TestImageCommandManagesTheImagesOfNodes(t *testing.T) {
	Binary(t)
	t.Parallel()
	registry := imagetest.NewRegistry(t)
	pulled := registry.Push(t, "pulled:1", imagetest.BusyBox(t, sleepForever))
	const imported = "registry.example.com/imported:1"
	noise := make([]byte, 4<<20) // makes the image too large for the gRPC buffers between client and agent
	rand.Read(noise)
	large := imagetest.BusyBox(t, sleepForever, imagetest.File{Name: "noise", Content: string(noise)})
	archive := string(imagetest.Archive(t, imported, large))
	c := Start(t, 2, WithImages())
	c.StartAgent("node-3", "--images=ignore")
	c.Eventually(30*time.Second, "node-3 is Ready", func() bool { return len(c.ReadyNodes()) == 3 })
	expect := func(stdin, args, stdout, stderr string) {
		t.Helper()
		got, err := c.run(stdin, strings.Fields("image "+args)...)
		if got != stdout || (err != nil) != (stderr != "") || !strings.Contains(fmt.Sprint(err), stderr) {
			t.Errorf("muster image %s: %q, %v; want %q and the error %q", args, got, err, stdout, stderr)
		}
	}
	expect("", "pull --node node-2,node-3 "+pulled, "node-2: pulled "+pulled+"\n", "exit status 1: node-3: images are not supported")
	expect("", "pull "+registry.Host+"/missing:1", "", "exit status 1: node-1: ")
	expect("", "list --node nowhere", "", "node nowhere: not found")
	expect("", "remove --node= "+pulled, "", "exit status 2")
	expect(archive[:len(archive)/2], "import - --node node-1", "", "exit status 1: node-1: ")
	expect("", "list -o jsonpath={.items[*].node}", "node-2", "")
	expect(archive, "import -", "node-1: imported "+imported+"\nnode-2: imported "+imported+"\n", "")
	expect("", "list -o name", pulled+"\n"+imported+"\n", "")
	if log, _ := os.ReadFile(c.Process("coordinator").Log); !strings.Contains(string(log), imported) {
		t.Errorf("the audit log lacks the imported image:\n%s", log)
	}

	c.Eventually(10*time.Second, "node-2 reports its image", func() bool { return len(c.nodesWith(pulled)) == 1 })
	c.Apply(fastPod("app", "imagePullPolicy: Never, image: "+pulled))
	c.Eventually(30*time.Second, "the pod runs", func() bool { return c.running("", 1) })
	expect("", "remove "+pulled, "node-1: does not have "+pulled+"\n", "image is in use")
	expect("", "remove --node node-1 "+imported, "node-1: removed "+imported+"\n", "")
	expect("", "remove "+imported, "node-1: does not have "+imported+"\nnode-2: removed "+imported+"\n", "")
	expect("", "remove --node node-1 "+imported, "node-1: does not have "+imported+"\n", "not found")
	c.Eventually(10*time.Second, "no node reports the removed image", func() bool { return len(c.nodesWith(imported)) == 0 })
}

func TestNodeUsesItsRegistryCredentialsAndHidesThem(t *testing.T) {
	Binary(t)
	t.Parallel()
	registry := imagetest.NewRegistry(t)
	image := registry.Push(t, "app:1", imagetest.BusyBox(t, sleepForever))
	dir, err := os.MkdirTemp("/var/tmp", "muster-auth-") // not in /tmp, which is always hidden from pods
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	auth := filepath.Join(dir, "config.json")
	if err := errors.Join(os.Chmod(dir, 0o755), os.WriteFile(auth, registry.RequirePassword("ann", "secret"), 0o644)); err != nil {
		t.Fatal(err)
	}
	c := Start(t, 1, WithImages("--registry-auth", auth, "--allow-privileged-pods=false", "--run-as="))
	c.Apply(fastPod("host", "command: [sleep, infinity]") + fastPod("app", `command: [sleep, "1000000"], image: `+image))
	c.Eventually(30*time.Second, "the pods run", func() bool { return c.running("", 2) })
	if got := c.Muster("exec", "host", "--", "cat", auth); got != "" {
		t.Errorf("a pod reads the node's credentials: %s", got)
	}

	// Restart the node with --images=refuse, while the pod "app" is still bound to it. The agent
	// must refuse that pod, instead of running its command directly on the host.
	c.KillMachine("node-1")
	c.StartAgent("node-1", "--images=refuse")
	c.eventuallyPrints("this node refuses images", "describe", "pod", "app")
}

func TestPodLeavesANodeWhoseDiskIsTooSmallForItsImage(t *testing.T) {
	c, dir := startWithSmallDisk(t, WithImages())
	// A pull leaves a tenth of the disk free. If that is less than 16 MiB, DiskPressure can end a
	// slow pull before it fails.
	// So the disk grows to the smallest size that docs/reference/limits.md allows, and a file takes
	// the new space.
	if err := unix.Mount("", dir, "", unix.MS_REMOUNT, "size=256m"); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "filler"), make([]byte, 160<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	registry := imagetest.NewRegistry(t)
	big := registry.Push(t, "big:1", imagetest.BusyBox(t, sleepForever, imagetest.File{Name: "big", Content: strings.Repeat("x", 100<<20)}))
	small := registry.Push(t, "small:1", imagetest.BusyBox(t, sleepForever))
	c.Muster("cordon", "node-1")
	c.Apply(fastPod("big", "image: "+big))
	c.eventuallyPrints("1 with no space left for image "+big, "describe", "pod", "big")
	c.eventuallyPrints("NoSpaceForImage", "describe", "node", "node-2")
	c.Apply(fastPod("small", "image: "+small))
	c.Eventually(30*time.Second, "a small image runs on node-2", func() bool { return c.running("", 1) })
	c.Muster("uncordon", "node-1")
	c.Eventually(60*time.Second, "the big image runs on node-1", func() bool { return c.running("", 2) })
}
