package cluster

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// echoPod reads each connection to EOF and echoes the data. It listens on the pod IP, or on the
// address in its first argument.
const echoPod = `apiVersion: v1
kind: Pod
metadata: {name: echo}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: main
    ports: [{name: tcp, containerPort: 8080}]
    env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
    command:
    - perl
    - -e
    - |
      use Socket; socket(S,PF_INET,SOCK_STREAM,0); setsockopt(S,SOL_SOCKET,SO_REUSEADDR,1); $SIG{CHLD}="IGNORE";
      bind(S,sockaddr_in(8080,inet_aton($ARGV[0] || $ENV{IP}))) or die "bind: $!"; listen(S,64);
      while(accept(C,S)){ if(!fork){ local $/; my $all=<C>; syswrite(C,$all); exit } close C }
    readinessProbe: # it listens
      periodSeconds: 1
      exec: {command: [perl, -MIO::Socket::INET, -e, 'for ($ENV{IP}, "127.0.0.1") { exit 0 if IO::Socket::INET->new("$_:8080") } exit 1']}
`

// forwardScript runs port-forward for an open and a closed pod port, sends requests to both, and
// stops the command.
const forwardScript = `
touch out
"$MUSTER" port-forward pod/echo 18080:tcp 18081:81 --address 127.0.0.1 >out 2>err &
forward=$!
for i in $(seq 300); do [ $(grep -c Forwarding out) = 2 ] && break; sleep 0.1; done
ask() { perl -e 'use Socket; socket(S,PF_INET,SOCK_STREAM,0); connect(S,sockaddr_in($ARGV[0],INADDR_LOOPBACK)) or die;
  syswrite(S,"hello"); shutdown(S,1); sysread(S,$b,99); print $b' $1; }
ask 18081
asked=""
for i in 1 2 3; do ask 18080 & asked="$asked $!"; done
wait $asked
kill $forward
wait $forward
echo " exit $?"
cat err
`

func mustForward(t *testing.T, c *Cluster, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-c", forwardScript)
	cmd.Env = append(os.Environ(), "MUSTER="+c.bin, "MUSTER_CONFIG="+filepath.Join(c.dataDir(c.clientAt), "client.yaml"))
	cmd.Dir = t.TempDir()
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := c.client(cmd); err != nil {
		t.Errorf("%v: %s", err, out.String())
	}
	if !strings.HasPrefix(out.String(), "hellohellohello exit 0\n") || strings.Count(out.String(), "\n") != 2 ||
		!strings.Contains(out.String(), want) {
		t.Errorf("unexpected output:\n%s", out.String())
	}
}

func TestPortsOfAPodAreForwarded(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	c.Apply(echoPod)
	c.Eventually(20*time.Second, "the pod is ready", func() bool {
		p := c.Pod("echo")
		return p.Ready()
	})
	mustForward(t, c, "port 81 of pod/echo: ")
}

// The agent connects from inside the pod's network namespace, so it can reach servers that listen
// only on loopback.
func TestOnHostsPortsOnAPodsLoopbackAreForwarded(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 1, OnHosts(t, 1))
	c.Apply(echoPod + `    args: ["127.0.0.1"]` + "\n")
	c.Eventually(20*time.Second, "the pod is ready", func() bool {
		p := c.Pod("echo")
		return p.Ready()
	})
	mustForward(t, c, "nothing listens there")
}

func TestApplyingGetOutputChangesNothing(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	c.Apply(`apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  replicas: 2
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: c, image: x, command: [sleep, "1000000"]}]
`)
	c.Eventually(20*time.Second, "both run", func() bool { return c.running("app=site", 2) })
	for _, what := range []string{"all", "pods", "deployment/site"} {
		for _, format := range []string{"yaml", "json"} {
			// Retry, because the status may change between "get" and "apply". In that case, "apply"
			// prints a warning.
			c.Eventually(10*time.Second, "the output of get "+what+" applies cleanly", func() bool {
				code, out, problems := c.runWithStatus(c.Muster("get", what, "-o", format), "apply", "-f", "-")
				if code != 0 || strings.Contains(out, "configured") || strings.Contains(out, "created") {
					t.Fatalf("exit %d, %s%s", code, out, problems)
				}
				return problems == ""
			})
		}
	}
	before := c.Muster("get", "pods", "-o", "name")
	if code, out, problems := c.runWithStatus(before, "diff", "-f", "-"); code < 2 || out != "" || problems == "" {
		t.Errorf("diff of an invalid manifest: %d %q %q", code, out, problems)
	}
	code, out, problems := c.runWithStatus(strings.Replace(c.Muster("get", "deployment/site", "-o", "yaml"),
		"replicas: 2", "replicas: 3", 1), "diff", "-f", "-")
	if code != 1 || !strings.Contains(out, "-  replicas: 2\n+  replicas: 3\n") {
		t.Errorf("diff: %d %q %q", code, out, problems)
	}
}
