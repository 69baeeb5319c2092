package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
)

// If the outposts counted as nodes, five of seven would be lost, and failover would freeze.
func TestOnHostsOutpostsOnlyProbeAndDelayNoFailover(t *testing.T) {
	outposts := []string{"outpost-1", "outpost-2", "outpost-3", "outpost-4"}
	w := startWorld(t, worldConfig{nodes: 3, timed: true, spareHosts: outposts, names: "192.0.2.100 shop.example.test\n"})
	needProgram(t, "setpriv")
	w.Apply(strings.Replace(sleepers("web", 3), alwaysReady, "", 1))
	without := timeFailover(w, func() {})

	t.Log("four outposts join")
	program := filepath.Join(w.files, "muster") // the original may be in a directory that only root can enter
	w.runOn(internet, "install", "-m", "755", w.bin, program)
	var pids []int
	for _, name := range outposts {
		dir := filepath.Join(w.files, name)
		w.runOn(name, "install", "-d", "-m", "700", "-o", "65534", dir)
		pid, _ := w.daemon(name, "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--no-new-privs", program, "agent", "--outpost",
			"--data-dir", dir, "--node", name, "--join", w.join, "--check-ca", w.files+"/ca.crt",
			"--token", strings.TrimSpace(w.Muster("token", "create", "--role", "outpost", "--labels", "place=outside")))
		pids = append(pids, pid)
	}
	awaitOutposts := func(state string) {
		t.Helper()
		w.await(2*time.Minute, "four outposts are "+state, func() bool {
			r, err := w.api.Nodes.ListNodes(t.Context(), &musterv1.ListNodesRequest{})
			w.noError(err)
			return len(slices.DeleteFunc(r.GetNodes(), func(n *musterv1.Node) bool {
				return !n.GetInfo().GetOutpost() || !strings.HasSuffix(n.GetStatus().GetVerdict().String(), strings.ToUpper(state))
			})) == 4
		})
		if out := w.Muster("get", "nodes"); len(lines(out, state+",Outpost")) != 4 {
			t.Errorf("muster get nodes does not show four outposts as %s:\n%s", state, out)
		}
	}
	awaitOutposts("Ready")
	const fromOutposts = "from: {nodes: 4, nodeSelector: {place: outside}},"
	w.certify("shop.example.test", 90*day)
	w.Apply(checkManifest("shop", timing(t)+fromOutposts, shopURL) + checkManifest("private", quickly+fromOutposts, "http://10.1.2.3/") +
		checkManifest("blog", "periodSeconds: 12, timeoutSeconds: 2,"+fromOutposts, "http://192.0.2.101/") +
		podOn("outpost-1", "stray", `command: [sleep, "1000000"]`))
	w.awaitState("Up 4/4", "shop", "blog")
	w.await(w.patience(), "outposts deny private addresses", func() bool {
		return strings.Contains(w.target("private").GetMessage(), "this node is an outpost: start the agent with --check-allow 10.1.2.3")
	})
	w.Muster("delete", "check", "private")
	w.await(time.Minute, "the pod for an outpost has no node", func() bool {
		return strings.Contains(w.Muster("get", "pod", "stray"), "Unschedulable")
	})
	for i, name := range outposts {
		mustBeUnprivilegedAndClosed(w, name, pids[i])
	}
	mustRefuseSession(w, "outpost-1")

	t.Log("the outposts lose their links, and then a node dies")
	with := timeFailover(w, func() {
		for _, name := range outposts {
			w.net.Cut(name)
		}
		awaitOutposts("Unreachable")
	})
	t.Logf("the pods ran on other nodes after %v without outposts, and after %v with four lost outposts", without, with)
	if limit := without + pick(t, 10*time.Second, time.Second); with > limit { // the phase of the renewals varies by that much
		t.Errorf("want at most %v", limit)
	}

	t.Log("the outposts return, and one is deleted")
	for _, name := range outposts {
		w.net.Heal(name)
	}
	awaitOutposts("Ready")
	w.awaitState("Up 4/4", "shop", "blog")
	w.runOn(internet, "nft", "add rule inet faults input ip saddr "+w.host("outpost-4")+" ip daddr 192.0.2.100 counter")
	packets := func() string {
		out, err := tryOn(w.Cluster, internet, "nft", "list chain inet faults input")
		w.noError(err)
		return out
	}
	w.await(w.patience(), "outpost-4 probes", func() bool { return !strings.Contains(packets(), "packets 0 ") })
	w.Muster("delete", "node", "outpost-4", "--force") // its agent still runs
	w.awaitState("Up 3/3", "shop")
	w.await(w.patience(), "outpost-4 has stopped probing", func() bool {
		before := packets()
		w.Throughout(pick(t, 3*time.Second, time.Minute), "the deleted outpost has no vote", func() bool {
			return len(w.target("shop").GetVotes()) == 3
		})
		return packets() == before
	})
	if out := w.Muster("get", "nodes"); strings.Contains(out, "outpost-4") {
		t.Errorf("the deleted outpost is listed:\n%s", out)
	}
	for _, check := range []string{"shop", "blog"} { // the outposts have failed at both while they had no link
		if got, uptime := w.inbox.alerts("webhook", check), w.target(check).GetUptime(); len(got) > 0 || uptime != 1 {
			t.Errorf("check/%s has the alerts %q and an uptime of %v, want none and 1", check, got, uptime)
		}
	}
}

// timeFailover calls prepare, and kills a node that has a pod of the Deployment web. It returns the
// time until three pods are ready on other nodes, and then starts the node again. In "make soak" it
// returns the median of five rounds.
func timeFailover(w *world, prepare func()) time.Duration {
	nodesOfReadyPods := func() (nodes []string) {
		r, err := w.api.Pods.ListPods(w.t.Context(), &musterv1.ListPodsRequest{Filter: &musterv1.PodFilter{LabelSelector: "app=web"}})
		w.noError(err)
		for _, p := range r.GetPods() {
			if containers := p.GetStatus().GetContainers(); len(containers) == 1 && containers[0].GetReady() {
				nodes = append(nodes, p.GetNode())
			}
		}
		return nodes
	}
	prepare()
	var times []time.Duration
	for range pick(w.t, 1, 5) {
		w.await(time.Minute, "three pods are ready", func() bool { return len(nodesOfReadyPods()) == 3 })
		w.Throughout(pick(w.t, 0, 10*time.Second), "three pods are ready", func() bool { return len(nodesOfReadyPods()) == 3 })
		victim, start := nodesOfReadyPods()[0], time.Now()
		w.KillMachine(victim)
		w.Eventually(time.Minute, "three pods are ready on other nodes than "+victim, func() bool {
			nodes := nodesOfReadyPods()
			return len(nodes) == 3 && !slices.Contains(nodes, victim)
		})
		times = append(times, time.Since(start).Round(time.Millisecond))
		w.net.Boot(victim)
		w.connect(victim)
		w.StartAgent(victim)
		w.await(time.Minute, victim+" is Ready again", func() bool { return slices.Contains(w.ReadyNodes(), victim) })
	}
	w.t.Logf("failovers: %v", times)
	slices.Sort(times)
	return times[len(times)/2]
}

// mustBeUnprivilegedAndClosed checks that an outpost is the only process of its host, has no
// privileges, and listens on no port.
func mustBeUnprivilegedAndClosed(w *world, host string, pid int) {
	if all := w.net.Processes(host); len(all) != 1 || all[0].PID != pid {
		w.t.Errorf("%s has the processes %v, want only %d", host, all, pid)
	}
	state, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	w.noError(err)
	if !regexp.MustCompile(`(?s)\nUid:(\t65534){4}\n.*\nCapPrm:\t0+\n`).Match(state) {
		w.t.Errorf("%s has privileges:\n%s", host, state)
	}
	listening := func(host string) string {
		out, err := tryOn(w.Cluster, host, "ss", "--no-header", "--listening", "--tcp", "--udp", "--numeric")
		w.noError(err)
		return out
	}
	if listening("coordinator") == "" {
		w.t.Fatal("ss shows no port of the coordinator")
	}
	// The socket of a DNS query looks like a listener for a moment.
	w.await(10*time.Second, host+" listens on no port", func() bool { return listening(host) == "" })
}

// mustRefuseSession checks that an outpost's certificate opens neither a node's session nor the
// API.
func mustRefuseSession(w *world, outpost string) {
	creds, err := identity.Load(filepath.Join(w.files, outpost, "identity.pem"))
	w.noError(err)
	var holder identity.Holder
	holder.Set(creds.TLS())
	conn, err := grpc.NewClient("passthrough:///"+w.join, w.fromHost(outpost),
		grpc.WithTransportCredentials(credentials.NewTLS(identity.ClientTLS(&holder, creds.CA))))
	w.noError(err)
	defer conn.Close()
	session, err := agentv1.NewAgentServiceClient(conn).Connect(w.t.Context())
	if err == nil {
		_, err = session.Recv()
	}
	_, listErr := musterv1.NewSecretServiceClient(conn).ListSecrets(w.t.Context(), &musterv1.ListSecretsRequest{})
	if status.Code(err) != codes.PermissionDenied || status.Code(listErr) != codes.PermissionDenied {
		w.t.Errorf("a session fails with %v, and a list of Secrets with %v; want PermissionDenied for both", err, listErr)
	}
}

func TestOnlyATokenOrAnAdminLabelsAnOutpost(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	restart := func(tokenFlags ...string) {
		if running := c.Process("home"); running != nil {
			c.noError(running.Signal(syscall.SIGKILL))
			running.Wait(t, time.Minute)
		}
		token := c.Muster(append([]string{"token", "create", "--role", "outpost"}, tokenFlags...)...)
		c.start("home", "agent", "--outpost", "--data-dir", c.dataDir("home"), "--node", "home", "--join", c.join,
			"--token", strings.TrimSpace(token), "--labels", "site=forged,kubernetes.io/hostname=m2,topology.kubernetes.io/zone=forged")
	}
	wantLabels := func(sessions int, want string) {
		t.Helper()
		c.Eventually(time.Minute, "the outpost has the labels "+want, func() bool {
			return len(c.logged("home", "session opened")) >= sessions && strings.HasSuffix(c.Muster("get", "nodes", "--show-labels"), " "+want+"\n")
		})
	}
	restart("--labels", "site=office,tier=")
	wantLabels(1, "kubernetes.io/hostname=home,site=office,tier=")
	if len(c.logged("home", "--labels is ignored")) != 1 {
		t.Error("the outpost does not warn about its --labels")
	}

	editor := "--config=" + c.exportUser("editor", "ed") + "/client.yaml"
	for _, change := range []string{"site=lab", "site-", "tier-", "new=", "kubernetes.io/hostname=m2"} {
		if _, err := c.Try("label", "node", "home", change, "--overwrite", editor); !strings.Contains(fmt.Sprint(err), "only an admin") {
			t.Errorf("an editor's %s gets %v", change, err)
		}
	}
	c.Muster("label", "node", "home", "tier-")
	c.Muster("label", "node", "home", "site=lab", "--overwrite")
	c.Muster("annotate", "node", "home", "owner=ed", editor)
	restart()
	wantLabels(2, "kubernetes.io/hostname=home,site=lab")

	t.Log("the deleted outpost joins again with its unused token")
	c.Muster("delete", "node", "home", "--force")
	wantLabels(3, "kubernetes.io/hostname=home")
	t.Log("it also does so if it was deleted before it connected")
	c.Muster("delete", "node", "home", "--force")
	restart("--labels", "site=new")
	wantLabels(4, "kubernetes.io/hostname=home,site=new")
}
