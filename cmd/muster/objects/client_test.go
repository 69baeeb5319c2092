package objects

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/admin"
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/integrations"
	"github.com/musterhq/muster/cmd/muster/machine"
	"github.com/musterhq/muster/cmd/muster/proberun"
	"github.com/musterhq/muster/cmd/muster/workloads"
	"github.com/musterhq/muster/coordinator/leader"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// Main runs a client command and returns its exit status.
func Main(ctx context.Context, args []string, env cli.Env) int {
	o := &command.Options{Env: env}
	root := cli.NewRoot(slices.Concat(
		Commands(o),
		workloads.PodCommands(o, proberun.Command(o)),
		admin.Commands(o, machine.RestoreCommand(env)),
		[]*cobra.Command{integrations.DiscoverCommand(env), integrations.ConvertCommand(env)},
	)...)
	return cli.Run(ctx, root, args, env)
}

// shell runs commands in-process with its own environment variables.
type shell struct {
	t   *testing.T
	env map[string]string
}

// newShell returns a shell whose commands connect to the cluster f. If f is nil, there is no client
// config.
func newShell(t *testing.T, f *cluster) *shell {
	t.Helper()
	s := &shell{t, map[string]string{"HOME": t.TempDir()}}
	if f != nil {
		conf := clientconfig.Config{Contexts: []clientconfig.Context{f.target}}
		s.env["MUSTER_CONFIG"] = filepath.Join(t.TempDir(), "client.yaml")
		if err := conf.Save(s.env["MUSTER_CONFIG"]); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func (s *shell) environ() []string {
	var all []string
	for k, v := range s.env {
		all = append(all, k+"="+v)
	}
	return all
}

type result struct {
	status         int
	stdout, stderr string
}

func (s *shell) run(args ...string) result { return s.runWith("", args...) }

func (s *shell) runWith(stdin string, args ...string) result {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	var stdout, stderr bytes.Buffer
	status := Main(ctx, args, cli.Env{Stdin: strings.NewReader(stdin), Stdout: &stdout, Stderr: &stderr,
		Getenv: func(k string) string { return s.env[k] }, Environ: s.environ})
	if ctx.Err() != nil {
		s.t.Fatalf("muster %s did not return", strings.Join(args, " "))
	}
	return result{status, stdout.String(), stderr.String()}
}

// ok runs a command that must succeed.
func (s *shell) ok(args ...string) string {
	s.t.Helper()
	a := s.run(args...)
	if a.status != 0 {
		s.t.Fatalf("muster %s: exit %d: %s", strings.Join(args, " "), a.status, a.stderr)
	}
	return a.stdout
}

func TestUnsupportedTypesAreRejectedByName(t *testing.T) {
	s := newShell(t, nil)
	for line, name := range map[string]string{
		"get replicasets": "type replicasets", "get rs web": "type replicasets", "get namespaces": "type namespaces",
		"delete rs x": "type replicasets",
	} {
		a := s.run(strings.Fields(line)...)
		if want := name + ": not built yet\n"; a.status != 1 || a.stderr != want || a.stdout != "" {
			t.Errorf("%s: exit %d, %q, want 1 and %q", line, a.status, a.stderr, want)
		}
	}
}

func TestUsageErrorsExitWith2AndPointToHelp(t *testing.T) {
	s := newShell(t, newCluster(t))
	for line, want := range map[string]string{
		"probe":                               "a command is missing",
		"get":                                 "a type is missing",
		"get frobs":                           `unknown type "frobs"`,
		"get pods --nope":                     "unknown flag: --nope",
		"get pods -o xml":                     "-o xml: unknown format",
		"get pods -o jsonpath":                "-o jsonpath: want",
		"get pods -o jsonpath={.a[}":          "jsonpath",
		"get pods web -l a=b":                 "a name and -l",
		"get pods web -A":                     "a name and -A",
		"get pods --failing":                  "are for probes",
		"get probes --kind frob":              "want liveness, readiness or startup",
		"get pods,nodes -w":                   "-w watches one type",
		"get members -w":                      "cannot be watched",
		"get events --for pods":               "want TYPE/NAME",
		"get members -l a=b":                  "can't be selected by labels",
		"get pod/a b":                         "want TYPE/NAME",
		"get pod a/b":                         "a name has no slash",
		"describe events":                     "describe does not support events",
		"apply":                               "-f is required",
		"apply -f x --dry-run=maybe":          "want none, server or client",
		"apply -f x --prune":                  "--prune needs -l",
		"apply -f x --prune --selector=":      "--prune needs -l",
		"diff -f x --prune":                   "--prune needs -l",
		"apply -f x --prune -l a=b -l c":      "-l is given 2 times",
		"apply -f x -l a=b,,":                 "an empty requirement",
		"apply x":                             `unknown command "x"`,
		"delete pod":                          "want a name, -l SELECTOR or --all",
		"delete pod a --all":                  "cannot be used together",
		"delete pod a --grace-period -1":      "at least 0",
		"delete events x":                     "cannot be deleted",
		"delete pods -l a=b -f x":             "-f cannot be used together",
		"delete deploy a --allow-second-copy": "requires pod names",
		"wait pod/a":                          "--for is required",
		"wait --for=frob pod/a":               "want condition=",
		"wait --for=delete pods":              "want a name",
		"wait --for=condition=Ready probe/a":  "cannot wait for probes",
		"wait --for=condition= pod/a":         "want condition=TYPE",
		"wait --for=delete=x pod/a":           "delete takes no value",
		"logs":                                "either a name or -l",
		"logs a -l app=web":                   "either a name or -l",
		"logs a -c b --all-containers":        "--all-containers and -c",
		"logs node/a":                         "want a pod",
		"logs a --tail -2":                    "--tail",
		"logs a -f --previous":                "--previous and -f",
		"move":                                "accepts 1 arg(s)",
		"scale deployment/a":                  "--replicas is required",
		"scale pod/a --replicas 1":            "want deployment/NAME",
		"scale deployment/a --replicas 1 --current-replicas -2": "at least 0, or -1",
		"rollout":                          "a command is missing",
		"rollout status":                   "a type is missing",
		"rollout restart pod/a":            "want deployment/NAME",
		"rollout undo deployments":         "want deployment/NAME",
		"drain":                            "requires at least 1 arg(s)",
		"drain n1 --grace-period -2":       "at least 0, or -1",
		"drain n1 --dry-run=maybe":         "want none, server or client",
		"token create --role king":         "want node, outpost, coordinator, viewer, responder, editor or admin",
		"token create --name ada":          "--name needs --api",
		"token create --api --name ada":    "--api needs --role",
		"token create --api --role viewer": "--api needs --name",
		"token create --api --uses 2":      "--uses cannot be used with --api",
		"probe history a --limit 10001":    "--limit",
		"status --timeout -1s":             "must not be negative",
	} {
		a := s.run(strings.Fields(line)...)
		if a.status != 2 || !strings.Contains(a.stderr, want) || !strings.Contains(a.stderr, "--help") || a.stdout != "" {
			t.Errorf("%q: exit %d, %q, want 2 and %q", line, a.status, a.stderr, want)
		}
	}
}

func TestClientConfigPrecedence(t *testing.T) {
	s := newShell(t, nil)
	if a := s.run("status"); a.status != 1 || !strings.HasPrefix(a.stderr, "no cluster: start one") {
		t.Errorf("without any config: %d %q", a.status, a.stderr)
	}
	save := func(path, name string, more ...clientconfig.Context) string {
		c := clientconfig.Config{CurrentContext: name, Contexts: append(more, clientconfig.Context{Name: name, Server: name + ":1"})}
		if err := c.Save(path); err != nil {
			t.Fatal(err)
		}
		return path
	}
	save(filepath.Join(s.env["HOME"], ".config", "muster", "config.yaml"), "home", clientconfig.Context{Name: "other", Server: "o:1"})
	env, flag := save(filepath.Join(t.TempDir(), "c"), "env"), save(filepath.Join(t.TempDir(), "c"), "flag")
	current := func(args ...string) string {
		for line := range strings.Lines(s.ok(append([]string{"config", "get-contexts"}, args...)...)) {
			if f := strings.Fields(line); f[0] == "*" {
				return f[1]
			}
		}
		return ""
	}
	if got := current(); got != "home" {
		t.Errorf("config in HOME: %q", got)
	}
	s.env["MUSTER_CONTEXT"] = "other"
	if got := current(); got != "other" {
		t.Errorf("with MUSTER_CONTEXT: %q", got)
	}
	if got := current("--context", "home"); got != "home" {
		t.Errorf("with --context: %q", got)
	}
	delete(s.env, "MUSTER_CONTEXT")
	s.env["MUSTER_CONFIG"] = env
	s.env["HOME"] = "/nowhere"
	if got := current(); got != "env" {
		t.Errorf("with MUSTER_CONFIG, whatever HOME is: %q", got)
	}
	if got := current("--config=" + flag); got != "flag" {
		t.Errorf("with --config: %q", got)
	}
	s.env["MUSTER_CONFIG"] = "/nowhere/c.yaml"
	if a := s.run("status"); a.status != 1 || !strings.Contains(a.stderr, "no client config /nowhere/c.yaml: start a cluster") {
		t.Errorf("missing config file: %d %q", a.status, a.stderr)
	}
}

// Root may run "muster config export" into a directory that another user owns, for example to renew
// Prometheus's certificate.
// That user must not be able to redirect root's writes with a symlink.
func TestConfigExportDoesNotFollowLinksOutOfTheDirectory(t *testing.T) {
	dir, outside := t.TempDir(), filepath.Join(t.TempDir(), "passwd")
	if err := os.Symlink(outside, filepath.Join(dir, "key.pem")); err != nil {
		t.Fatal(err)
	}
	a := newShell(t, newCluster(t)).run("config", "export", dir)
	if _, err := os.Stat(outside); err == nil || a.status != 1 {
		t.Errorf("the link was followed: %+v", a)
	}
}

func TestConfigViewHidesKeysAndExportWritesThem(t *testing.T) {
	s := newShell(t, newCluster(t))
	if out := s.ok("config", "view"); strings.Contains(out, "PRIVATE KEY") || !strings.Contains(out, "BEGIN CERTIFICATE") {
		t.Errorf("config view: %s", out)
	}
	dir := filepath.Join(t.TempDir(), "pem")
	if a := s.run("config", "export", "--role", "node", dir); a.status != 2 || !strings.Contains(a.stderr, "want viewer, responder,") {
		t.Errorf("a node's certificate is exported: %+v", a)
	}
	out := s.ok("config", "export", dir)
	if !strings.HasPrefix(out, "grpcurl -cacert "+dir+"/ca.pem") {
		t.Errorf("config export printed %q", out)
	}
	for name, want := range map[string]string{"ca.pem": "CERTIFICATE", "cert.pem": "CERTIFICATE", "key.pem": "PRIVATE KEY"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil || !strings.Contains(string(b), "BEGIN "+want) {
			t.Errorf("%s: %s, %v", name, b, err)
		}
		if fi, err := os.Stat(filepath.Join(dir, name)); err != nil || fi.Mode().Perm() != 0o600 {
			t.Errorf("%s: mode %v, %v, want 0600", name, fi.Mode(), err)
		}
	}
	if a := s.run("config", "use-context", "nope"); a.status != 1 || !strings.Contains(a.stderr, `no context "nope": want one of test`) {
		t.Errorf("use-context with an unknown name: %d %q", a.status, a.stderr)
	}
	if out := s.ok("config", "use-context", "test"); out != "current context is now \"test\"\n" {
		t.Errorf("use-context: %q", out)
	}
}

func TestConnectionErrorsSuggestNextStep(t *testing.T) {
	f := newCluster(t)
	target := f.target
	s := newShell(t, nil)
	use := func(c clientconfig.Context) {
		s.env["MUSTER_CONFIG"] = filepath.Join(t.TempDir(), "c.yaml")
		conf := clientconfig.Config{Contexts: []clientconfig.Context{c}}
		if err := conf.Save(s.env["MUSTER_CONFIG"]); err != nil {
			t.Fatal(err)
		}
	}
	down := target
	down.Server = "127.0.0.1:1"
	use(down)
	if a := s.run("status"); a.status != 1 ||
		a.stderr != `cannot reach 127.0.0.1:1 (context "test"): connection refused: check that the coordinator is running, `+
			`start a cluster with "muster `+
			`dev", or pass --context`+"\n" {
		t.Errorf("closed port: %d %q", a.status, a.stderr)
	}
	other := newCluster(t).target
	other.Server = target.Server
	use(other)
	if a := s.run("status"); a.status != 1 || !strings.Contains(a.stderr,
		"does not accept this context's certificates, or is another cluster") || strings.Count(a.stderr, "\n") != 1 {
		t.Errorf("another cluster's certificates: %d %q", a.status, a.stderr)
	}
	broken := target
	broken.Key = "x"
	use(broken)
	if a := s.run("status"); a.status != 1 || !strings.Contains(a.stderr, `context "test": certificate and key`) {
		t.Errorf("a broken key: %d %q", a.status, a.stderr)
	}
	use(target)
	fail[*musterv1.GetStatusRequest](f, status.Error(codes.Internal, "internal error"))
	fail[*musterv1.GetEventRequest](f, status.Error(codes.Unimplemented, "unknown method"))
	if a := s.run("status"); a.status != 1 || !strings.Contains(a.stderr, "failed: internal error: see its log for the cause") {
		t.Errorf("an internal error: %d %q", a.status, a.stderr)
	}
	if a := s.run("get", "event/x"); a.status != 1 || !strings.Contains(a.stderr, "does not support this call") {
		t.Errorf("an unknown call: %d %q", a.status, a.stderr)
	}
}

func TestAPodIsNotCalledMissingBecauseItsLookupFailed(t *testing.T) {
	f := newCluster(t)
	fail[proto.Message](f, errors.New("the store is busy"))
	if a := newShell(t, f).run("logs", "nope"); a.status != 1 || strings.Contains(a.stderr, "not found in namespace") {
		t.Errorf("exit %d, %q", a.status, a.stderr)
	}
}

func TestAPIErrorsSuggestNextStep(t *testing.T) {
	f := newCluster(t)
	p := webPod("web", "n1", true)
	p.FailoverClass = musterv1.FailoverClass_FAILOVER_CLASS_STAY
	f.setPod(p)
	f.setNode(readyNode())
	s := newShell(t, f)
	for line, want := range map[string]string{
		"get pod nope":      `pod "nope" not found in namespace "default": "muster get pods -A" lists them`,
		"get pod nope -n x": `pod "nope" not found in namespace "x"`,
		"get node nope":     `node "nope" not found: "muster get nodes" lists them`,
		"describe po nope":  `pod "nope" not found`,
		"delete deploy no":  `deployment "no" not found`,
		"logs nope":         `pod "nope" not found`,
		"move nope":         `pod "nope" not found`,
		"cordon nope":       `node "nope" not found`,
		"delete node n1": "n1 has a connected agent (--force disconnects it): stop its agent, " +
			"let its pods move if it has any, and delete it again",
		"move web":                         leader.ErrSecondInstanceRisk.Error() + ": pass --accept-risk",
		"resume":                           "failover is not frozen",
		"token revoke nope":                `no token "nope": "muster token list" shows the ids`,
		"scale deployment/no --replicas 1": `deployment "no" not found`,
		"rollout status deployment/no":     `deployment "no" not found`,
		"rollout pause deployment/no":      `deployment "no" not found`,
		"drain nope":                       `node "nope" not found`,
		"get pdb no":                       `poddisruptionbudget "no" not found`,
		"delete pdb no":                    `poddisruptionbudget "no" not found`,
	} {
		a := s.run(strings.Fields(line)...)
		if a.status != 1 || !strings.Contains(a.stderr, want) || a.stdout != "" || strings.Count(a.stderr, "\n") != 1 {
			t.Errorf("%s: exit %d, %q, want 1 and one line with %q", line, a.status, a.stderr, want)
		}
	}
	if out := s.ok("move", "web", "--accept-risk"); out != "pod/web moving\n" {
		t.Errorf("move --accept-risk: %q", out)
	}
}

func TestAgesHaveTwoUnitsAtMost(t *testing.T) {
	for d, want := range map[time.Duration]string{
		-time.Second: "0s", 0: "0s", 119 * time.Second: "119s", 2 * time.Minute: "2m",
		190 * time.Second: "3m10s", 15*time.Minute + time.Second: "15m",
		179 * time.Minute: "179m", 3*time.Hour + 5*time.Minute: "3h5m", 20*time.Hour + 5*time.Minute: "20h",
		49 * time.Hour: "2d1h", 400 * time.Hour: "16d",
	} {
		if got := display.Duration(d); got != want {
			t.Errorf("display.Duration(%v) = %s, want %s", d, got, want)
		}
	}
}

func TestPodStatusColumn(t *testing.T) {
	unscheduled := func(p *musterv1.Pod, age time.Duration) {
		p.Node, p.Status.Phase = "", musterv1.PodPhase_POD_PHASE_PENDING
		p.Status.Conditions[0].Reason, p.Meta.CreateTime = "Unschedulable", timestamppb.New(time.Now().Add(-age))
	}
	waiting := func(r string) *musterv1.ContainerState {
		return &musterv1.ContainerState{State: &musterv1.ContainerState_Waiting{Waiting: &musterv1.ContainerWaiting{Reason: r}}}
	}
	ended := func(code, signal int32, r string) *musterv1.ContainerState {
		return &musterv1.ContainerState{
			State: &musterv1.ContainerState_Terminated{Terminated: &musterv1.ContainerTerminated{ExitCode: code, Signal: signal, Reason: r}},
		}
	}
	for want, change := range map[string]func(*musterv1.Pod){
		"Running":               func(*musterv1.Pod) {},
		"Pending,Unschedulable": func(p *musterv1.Pod) { unscheduled(p, time.Minute) },
		"Pending": func(p *musterv1.Pod) {
			unscheduled(p, 0)
			p.Status.Containers[0].State = waiting("ContainerCreating")
		},
		"ContainerCreating": func(p *musterv1.Pod) {
			p.Status.Phase, p.Status.Containers[0].State = musterv1.PodPhase_POD_PHASE_PENDING, waiting("ContainerCreating")
		},
		"Evicted":               func(p *musterv1.Pod) { p.Status.Reason = "Evicted" },
		"CrashLoopBackOff":      func(p *musterv1.Pod) { p.Status.Containers[0].State = waiting("CrashLoopBackOff") },
		"Completed":             func(p *musterv1.Pod) { p.Status.Containers[0].State = ended(0, 0, "Completed") },
		"ExitCode:3":            func(p *musterv1.Pod) { p.Status.Containers[0].State = ended(3, 0, "") },
		"Signal:9":              func(p *musterv1.Pod) { p.Status.Containers[0].State = ended(137, 9, "") },
		"Init:1/2":              func(p *musterv1.Pod) { initializing(p, ended(0, 0, "Completed"), waiting("PodInitializing")) },
		"Init:Error":            func(p *musterv1.Pod) { initializing(p, ended(1, 0, "Error"), waiting("PodInitializing")) },
		"Init:CrashLoopBackOff": func(p *musterv1.Pod) { initializing(p, ended(0, 0, "Completed"), waiting("CrashLoopBackOff")) },
		"Terminating": func(p *musterv1.Pod) {
			p.Meta.DeleteTime = timestamppb.Now()
			p.Status.Containers[0].State = waiting("x")
		},
	} {
		p := webPod("web", "n1", true)
		change(p)
		if got := display.PodStatus(p); got != want {
			t.Errorf("podStatus = %s, want %s", got, want)
		}
	}
}

// initializing makes p a pending pod with one init container per state.
func initializing(p *musterv1.Pod, states ...*musterv1.ContainerState) {
	p.Status.Phase = musterv1.PodPhase_POD_PHASE_PENDING
	p.Status.Conditions = nil
	for _, s := range states {
		p.Spec.InitContainers = append(p.Spec.InitContainers, &musterv1.Container{})
		p.Status.InitContainers = append(p.Status.InitContainers, &musterv1.ContainerStatus{State: s})
	}
}
