package cluster

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/image/imagetest"
)

// environmentPods is a manifest template with the placeholders IMAGE and USER. The test applies it
// twice: with an image, and without one. Without an image, containers run programs of the node.
const environmentPods = `apiVersion: v1
kind: Service
metadata: {name: my-db}
spec: {clusterIP: None, selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Pod
metadata: {name: as-user}
spec:
  securityContext: {USER}
  containers:
  - name: main
    image: "IMAGE"
    command: [sh, -c, 'trap "echo reloaded" HUP; trap exit TERM; echo hello > /dev/stdout; while :; do sleep 0.2; done']
    readinessProbe: {periodSeconds: 1, timeoutSeconds: 10, exec: {command: [sh, -ec, 'echo looking > /dev/stderr; kill -0 1']}}
---
apiVersion: v1
kind: Pod
metadata: {name: broker-0}
spec:
  restartPolicy: Never
  containers: [{name: main, image: "IMAGE", command: [env]}]
---
apiVersion: v1
kind: Pod
metadata: {name: message}
spec:
  restartPolicy: Never
  containers:
  - {name: default, image: "IMAGE", command: [sh, -ec, 'printf "no %s" disk >> /dev/termination-log; exit 7']}
  - {name: user, image: "IMAGE", command: [sh, -ec, 'printf "no %s" disk >> /dev/termination-log; exit 7'], securityContext: {USER}}
  - {name: log, image: "IMAGE", command: [sh, -c, 'echo no disk; exit 7'], terminationMessagePolicy: FallbackToLogsOnError}
---
apiVersion: v1
kind: Pod
metadata: {name: typo}
spec:
  containers: [{name: main, image: "IMAGE", command: [no-such-program, --flag]}]
`

// awaitOutput repeats a client command until its output contains the string want. It returns the
// output, which is stdout followed by stderr.
func awaitOutput(c *Cluster, command, want string) string {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(100 * time.Millisecond) {
		_, stdout, stderr := c.runWithStatus("", strings.Fields(command)...)
		if strings.Contains(stdout+stderr, want) {
			return stdout + stderr
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("muster %s: want %q in\n%s%s", command, want, stdout, stderr)
		}
	}
}

func TestContainersGetKubernetesEnvironmentWithAndWithoutAnImage(t *testing.T) {
	t.Parallel()
	public, private := imagetest.NewRegistry(t), imagetest.NewRegistry(t)
	image := public.Push(t, "busybox:1", imagetest.BusyBox(t, imagetest.Config{}))
	secret := private.Push(t, "app:1", imagetest.BusyBox(t, imagetest.Config{User: "app", Cmd: []string{"id"}}))
	login := private.RequirePassword("me", "password")

	c := Start(t, 0)
	flags, hostUser := []string{"--images", "run", "--allow-privileged-pods=false"}, ""
	const user = "runAsUser: 1000, runAsGroup: 1000"
	if os.Geteuid() == 0 {
		flags, hostUser = append(flags, "--run-as", "nobody", "--host-user-allow", "1000", "--host-group-allow", "1000"), user
	}
	c.StartAgent("node-1", flags...)
	for ns, with := range map[string]struct{ image, user string }{"host": {"", hostUser}, "image": {image, user}} {
		c.Apply(strings.NewReplacer("IMAGE", with.image, "USER", with.user, "metadata: {", "metadata: {namespace: "+ns+", ").
			Replace(environmentPods))
	}
	c.Apply(fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: login}\ntype: kubernetes.io/dockerconfigjson\n"+
		"stringData: {.dockerconfigjson: %q}", login))
	for _, p := range []struct{ name, image, policy, secret string }{
		{"allowed", secret, "", "login"}, {"denied", secret, "", ""}, {"never", image + "0", "Never", ""}, {"invalid", "No Name", "", ""},
	} {
		c.Apply(fmt.Sprintf("apiVersion: v1\nkind: Pod\nmetadata: {name: %s}\nspec: {restartPolicy: Never, imagePullSecrets: [{name: %s}], "+
			"containers: [{name: main, image: %q, imagePullPolicy: %q}]}", p.name, cmp.Or(p.secret, "missing"), p.image, p.policy))
	}

	const status = " -o jsonpath={.status.containerStatuses[*]"
	for _, ns := range []string{"host", "image"} {
		await := func(command, want string) string {
			t.Helper()
			return awaitOutput(c, command+" -n "+ns, want)
		}
		await("get pod as-user", "1/1")
		await("logs as-user", "hello")
		c.Muster("exec", "-n", ns, "as-user", "--", "sh", "-ec", "echo direct > /proc/1/fd/1; kill -HUP 1")
		await("logs as-user", "direct\nreloaded")

		await("logs broker-0", "HOSTNAME=broker-0\n")
		await("logs broker-0", "MY_DB_SERVICE_HOST=my-db."+ns+".svc.cluster.local\nMY_DB_SERVICE_PORT=5432\n")

		await("get pod message"+status+".state.terminated.exitCode}", "7 7 7")
		await("get pod message"+status+".state.terminated.message}", "no disk no disk no disk")
		await("describe pod message", "  no disk\n")
		await("why message", "(exit code 7): no disk")

		await("get pod typo", "CrashLoopBackOff") // this state follows the second failed start
		await("get pod typo"+status+".lastState.terminated.exitCode}", "128")
		for _, command := range []string{"describe pod typo", "why typo", "logs typo"} {
			out := await(command, "executable file not found in $PATH")
			if !strings.Contains(out, "no-such-program") || strings.Contains(out, "crashed") || strings.Contains(out, "killed") {
				t.Errorf("%s in %s:\n%s", command, ns, out)
			}
		}
	}
	awaitOutput(c, "logs allowed", "uid=1000(app)")
	awaitOutput(c, "get pod allowed"+status+".imageID}", "/app@sha256:")
	awaitOutput(c, "describe pod denied", "FailedToRetrieveImagePullSecret")
	for pod, reason := range map[string]string{"denied": "ImagePullBackOff", "never": "ErrImageNeverPull", "invalid": "InvalidImageName"} {
		for _, verb := range []string{"get pod ", "why ", "logs "} {
			awaitOutput(c, verb+pod, reason)
		}
	}
}
