package cluster

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// watchdogPath is the secret part of the cluster's --heartbeat.
const watchdogPath = "watchdog-s3cr3t"

// The steps share one cluster. Each leaves three healthy coordinators.
func TestOneCoordinatorGrowsToThreeThatActAsOne(t *testing.T) {
	Binary(t)
	received := &inbox{}
	web := httptest.NewServer(received)
	t.Cleanup(web.Close)
	g := startLocalGroup(t, "--lease-ttl=12s", "--snapshot-every=1h", "--heartbeat", web.URL+"/"+watchdogPath)
	g.inbox = received
	g.StartAgent("node-1")
	g.Apply(passwordSecret + "\n---\n" + strings.Replace(echoPod, "{name: echo}", "{name: echo, annotations: {muster.dev/failover: fast}}", 1))
	g.awaitSession("node-1", nil)

	g.step(t, "the second is a learner until the third joins", testGrowingOneByOne)
	g.step(t, "a refusal names the flag and keeps the token", testJoinRefusals)
	g.step(t, "an old client config and an agent find the others", testOldAddresses)
	g.step(t, "commands work through a follower", testCommandsThroughFollower)
	g.step(t, "a follower enforces roles and names the caller", testRolesThroughFollower)
	g.step(t, "only a coordinator reaches Raft or names a caller", testPeerAccess)
	g.step(t, "an outpost works through a follower and survives its loss", func(t *testing.T, g *localGroup) { testOutpost(t, g, web.URL) })
	g.step(t, "a paused leader catches up and reports no series twice", testPausedLeader)
	g.step(t, "snapshots are on each machine and hide the receivers", testSnapshotsOfAll)
	g.step(t, "a changed flag holds for all", testChangedSetting)
	g.step(t, "a wrong key and a lost store are refused", testDamagedDirectories)
	g.step(t, "a record of an unknown kind ends none", testUnknownKind)
	g.step(t, "metrics need no quorum", testMetricsWithoutQuorum)
}

func testGrowingOneByOne(t *testing.T, g *localGroup) {
	absences := func() int { return strings.Count(g.Muster("get", "events", "-A"), "NodeNotReady") }
	absencesAtJoin := absences()
	start := time.Now()
	steady := g.startWriting()
	stop := g.keepWriting()
	flags := g.joinFlags(0, 2)
	g.launchCoordinator(1, flags...)
	g.awaitLearner(1)
	g.kill(1)
	g.mustWrite(0, "without-learner")
	g.launchCoordinator(1)
	g.awaitLearner(1)
	if got := g.coordinators().GetFailuresTolerated(); got != 0 {
		t.Errorf("with a learner, %d coordinators may fail, want 0", got)
	}
	g.launchCoordinator(2, append(flags, "--join", g.address(1), "--lease-ttl=12s")...) // a flag with the cluster's value is allowed
	g.roles()
	g.mustHaveConfigMaps(2, stop()...)
	pause := steady.stop(start)
	t.Logf("the longest pause of writes was %v", pause)
	if pause > looseBound {
		t.Errorf("want at most %v", looseBound)
	}
	if lease := g.awaitSession("node-1", nil); lease.GetState() != musterv1.LeaseState_LEASE_STATE_OPEN {
		t.Errorf("the lease is %v", lease)
	}
	if absences() > absencesAtJoin {
		t.Error("the node has left Ready")
	}
	if starts := g.logged(coordinatorName(0), "coordinator is serving"); len(starts) != 1 {
		t.Errorf("the first coordinator has restarted: %q", starts)
	}
}

func testJoinRefusals(t *testing.T, g *localGroup) {
	_, follower, _ := g.roles()
	g.join = g.address(follower)
	nodeToken, flags := g.token(), g.joinFlags(follower, 1)
	refused := func(text string, more ...string) {
		t.Helper()
		g.mustFail(g.launchCoordinator(3, append(slices.Clone(flags), more...)...), text)
	}
	refused("--token", "--token", nodeToken)
	refused("--name "+coordinatorName(0)+" belongs to the coordinator at", "--name", coordinatorName(0))
	refused("--name node-1 is the name of a node", "--name", "node-1")
	// A refusal names the first flag in alphabetical order, but receivers may differ.
	refused("--lease-ttl differs", "--lease-ttl=13s", "--heartbeat=http://127.0.0.1:1/")
	refused("leave out --etcd-endpoints", "--etcd-endpoints=http://127.0.0.1:1")
	refused("--advertise", "--advertise=192.0.2.1")

	g.launchCoordinator(3, "--agent-grace=10s") // any flag replaces the previous ones
	g.awaitFile(3, "addresses.json")
	g.kill(3)
	refused("--join is set, but the data directory has a cluster of its own")

	for i := range 3 {
		g.mustFail(g.StartAgent("impostor", "--node", coordinatorName(i), "--token", nodeToken), "is the name of a coordinator")
		g.noError(os.RemoveAll(g.dataDir("impostor")))
	}
	tokens, err := callWithin(machinesPatience, g.api.Cluster.ListTokens, &musterv1.ListTokensRequest{})
	g.noError(err)
	for _, token := range []string{nodeToken, flags[len(flags)-1]} {
		if !slices.ContainsFunc(tokens.GetTokens(), func(k *musterv1.Token) bool { return strings.Contains(token, ":"+k.GetId()+":") }) {
			t.Errorf("a refusal has used up a token; the others are %v", tokens.GetTokens())
		}
	}
	g.roles()
}

// The user and the agent were given only the first coordinator.
func testOldAddresses(t *testing.T, g *localGroup) {
	g.useOnly(0)
	g.await("a command has added the others to client.yaml", func() bool {
		g.Muster("get", "nodes")
		conf, err := clientconfig.Load(filepath.Join(g.dataDir(g.clientAt), "client.yaml"))
		return err == nil && len(conf.Contexts[0].Coordinators) == 3
	})
	g.await("the agent knows all", func() bool { return len(lines(tail(filepath.Join(g.dataDir("node-1"), "coordinators")), "127.")) == 3 })
	lease, beats := g.awaitSession("node-1", nil), len(g.inbox.bodies(watchdogPath))
	leader, _, _ := g.roles()
	killServer(g.Cluster, "node-1")
	g.kill(0)
	g.StartAgent("node-1")
	g.awaitSession("node-1", lease)

	// The leader is now one that has joined, so it has the key and the settings from the cluster.
	g.mustReadPassword()
	if got := g.leaseTTL(); got != 12*time.Second {
		t.Errorf("the lease lasts %v, want 12s", got)
	}
	g.await("the new leader calls the watchdog", func() bool { return leader != 0 || len(g.inbox.bodies(watchdogPath)) > beats })
	g.launchCoordinator(0)
}

// leaseTTL returns the leader's setting, or 0 if the call fails.
func (g *localGroup) leaseTTL() time.Duration {
	return pollCall(g.api.Cluster.GetStatus, &musterv1.GetStatusRequest{}).GetLeaseTtl().AsDuration()
}

// follow starts a client command that keeps running. Its result waits for a line of output that has
// a text.
func (g *localGroup) follow(args ...string) (await func(text string)) {
	ctx, cancel := context.WithTimeout(g.t.Context(), machinesPatience)
	cmd := exec.CommandContext(ctx, g.bin, append(args, "--config", filepath.Join(g.dataDir(g.clientAt), "client.yaml"))...)
	out, err := cmd.StdoutPipe()
	g.noError(err)
	cmd.Stderr = g.t.Output()
	g.noError(cmd.Start())
	g.t.Cleanup(func() {
		cancel()
		_ = cmd.Wait()
	}) // it was killed
	output := bufio.NewScanner(out)
	return func(text string) {
		g.t.Helper()
		for output.Scan() {
			if strings.Contains(output.Text(), text) {
				return
			}
		}
		g.t.Fatalf("muster %v has ended without printing %q", args, text)
	}
}

func testCommandsThroughFollower(t *testing.T, g *localGroup) {
	leader, follower, _ := g.roles()
	g.Eventually(machinesPatience, "the pod is ready", func() bool {
		p := g.Pod("echo")
		return p.Ready()
	})

	g.useOnly(follower)
	text := strings.Repeat("0123456789abcdef", 200_000) // more than the flow control window
	if back, err := g.run(text, "exec", "echo", "-i", "--", "cat"); err != nil || back != text {
		t.Errorf("%d bytes came back of %d, %v", len(back), len(text), err)
	}
	g.useOnly(follower)
	mustForward(t, g.Cluster, "port 81 of pod/echo: ")

	file := filepath.Join(g.Dir, "through-follower.snapshot")
	g.useOnly(follower)
	g.Muster("snapshot", "save", file)
	if got := g.Muster("snapshot", "verify", file, "-o", "jsonpath={.kinds.pods}"); got != "1" {
		t.Errorf("the snapshot has %q pods, want 1", got)
	}
	for _, method := range []string{"ExecPod", "PortForwardPod", "SaveSnapshot"} {
		g.mustHaveAudited(leader, "user/admin", method, "via=")
	}

	g.useOnly(follower)
	watch := g.follow("get", "configmaps", "--watch")
	watch("without-learner")
	g.mustWrite(leader, "watched")
	watch("watched")

	g.Apply(fastPod("talker", `command: [sh, -c, "i=0; while :; do echo line $((i+=1)); sleep 0.2; done"]`))
	g.Eventually(machinesPatience, "the talker runs", func() bool {
		p := g.Pod("talker")
		return p.Ready()
	})
	g.useOnly(follower)
	logs := g.follow("logs", "-f", "talker")
	logs("line 1")
	logs(fmt.Sprint("line ", len(lines(g.Muster("logs", "talker"), "line"))+2))
	g.Muster("delete", "pod", "talker", "--wait=false", "--ignore-not-found")

	g.join = g.address(follower)
	g.StartAgent("node-2")
	g.awaitSession("node-2", nil)
	g.mustHaveAudited(leader, "AgentService/Join", "node=node-2", "via=")
	g.terminate("node-2")
}

// mustHaveAudited waits for a line of a coordinator's audit log that has all the texts.
func (g *localGroup) mustHaveAudited(i int, texts ...string) {
	g.t.Helper()
	g.await(fmt.Sprintf("%s has audited %q", coordinatorName(i), texts), func() bool {
		return len(g.logged(coordinatorName(i), append(texts, "audit")...)) > 0
	})
}

// login gets a user's certificate through one coordinator.
func (g *localGroup) login(through int, name, role string) *tls.Config {
	g.t.Helper()
	token, err := identity.ParseToken(g.token("--role", role))
	g.noError(err)
	key, err := identity.NewKey()
	g.noError(err)
	csr, err := identity.Request(key, name)
	g.noError(err)
	conn := g.dial(through, identity.JoinTLS(token))
	defer conn.Close()
	r, err := callWithin(machinesPatience, musterv1.NewClusterServiceClient(conn).Login,
		&musterv1.LoginRequest{TokenId: token.ID, Secret: token.Secret, Csr: csr})
	g.noError(err)
	own, err := identity.NewCredentials(key, r.GetCertificate(), r.GetCa())
	g.noError(err)
	return tlsWith(own)
}

func tlsWith(own *identity.Credentials) *tls.Config {
	holder := &identity.Holder{}
	holder.Set(own.TLS())
	return identity.ClientTLS(holder, own.CA)
}

// tlsOf returns a client's configuration with the certificate in a server's identity.pem.
func (g *localGroup) tlsOf(file string) *tls.Config {
	g.t.Helper()
	own, err := identity.Load(file)
	g.noError(err)
	return tlsWith(own)
}

func testRolesThroughFollower(t *testing.T, g *localGroup) {
	leader, follower, _ := g.roles()
	viewer, editor := g.dial(follower, g.login(follower, "vera", "viewer")), g.dial(follower, g.login(follower, "ed", "editor"))
	defer viewer.Close()
	defer editor.Close()
	_, read := musterv1.NewPodServiceClient(viewer).ListPods(t.Context(), &musterv1.ListPodsRequest{})
	_, write := musterv1.NewConfigMapServiceClient(editor).UpdateConfigMap(t.Context(), configMapWith("by-ed", "", 0))
	if read != nil || write != nil {
		t.Errorf("a viewer's read: %v; an editor's write: %v", read, write)
	}
	_, write = musterv1.NewConfigMapServiceClient(viewer).UpdateConfigMap(t.Context(), configMapWith("by-vera", "", 0))
	_, remove := musterv1.NewCoordinatorServiceClient(editor).DeleteCoordinator(t.Context(), &musterv1.DeleteCoordinatorRequest{Name: "x"})
	if status.Code(write) != codes.PermissionDenied || status.Code(remove) != codes.PermissionDenied {
		t.Errorf("a viewer's write: %v; an editor's removal of a coordinator: %v; want PermissionDenied", write, remove)
	}
	g.mustHaveAudited(leader, "user/ed (editor)", "name=by-ed", "via=")
	g.mustHaveAudited(follower, "user/vera (viewer)", "name=by-vera", "denied")
}

func testPeerAccess(t *testing.T, g *localGroup) {
	leader, follower, _ := g.roles()
	admin, err := g.admin.TLS()
	g.noError(err)
	nobody := admin.Clone()
	nobody.GetClientCertificate = nil
	inName := func(role identity.Role) context.Context {
		named := identity.Principal{Kind: identity.KindUser, Name: "nina", Role: role}
		return metadata.AppendToOutgoingContext(t.Context(), "muster-caller", named.URI().String())
	}
	for who, cfg := range map[string]*tls.Config{
		"a coordinator": g.tlsOf(g.file(follower, "identity.pem")), "a node": g.tlsOf(filepath.Join(g.dataDir("node-1"), "identity.pem")),
		"an admin": admin, "no certificate": nobody,
	} {
		allowed := who == "a coordinator"
		for _, i := range []int{leader, follower} {
			peer := cfg.Clone()
			peer.ServerName = identity.PeerServerName
			// In TLS 1.3, a client learns of the refusal only when it reads.
			if body, err := getHTTPS(peer, "https://"+g.address(i)+"/members", ""); (err == nil) != allowed ||
				allowed && !strings.Contains(body, g.address(leader)) {
				t.Errorf("%s asks %s for the members of Raft: %q, %v", who, coordinatorName(i), body, err)
			}
		}
		conn := g.dial(leader, cfg)
		secrets := musterv1.NewSecretServiceClient(conn)
		_, err := secrets.ListSecrets(inName(identity.RoleAdmin), &musterv1.ListSecretsRequest{})
		if allowed && err != nil || !allowed && !strings.Contains(fmt.Sprint(err), "only a coordinator may name another caller") {
			t.Errorf("%s names an admin: %v", who, err)
		}
		_, err = secrets.ListSecrets(inName(identity.RoleViewer), &musterv1.ListSecretsRequest{})
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s names a viewer, and lists Secrets: %v, want PermissionDenied", who, err)
		}
		conn.Close()
	}
}

// getHTTPS returns the body of a response with the status 200. The token is optional.
func getHTTPS(cfg *tls.Config, url, token string) (string, error) {
	req, err := http.NewRequestWithContext(context.Background(), http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: cfg, DisableKeepAlives: true}, Timeout: time.Minute}).Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, body)
	}
	return string(body), err
}

// awaitOutpostVote creates a check that only outposts probe, and waits for its verdict.
func (c *Cluster) awaitOutpostVote(check, url string) {
	c.t.Helper()
	c.Apply(checkManifest(check, "periodSeconds: 2, timeoutSeconds: 2, from: {nodes: 1, nodeSelector: {place: outside}},", url))
	c.Eventually(machinesPatience, "the outpost has voted on "+check, func() bool {
		out, _ := c.Try("get", "checks", check) // the next attempt may succeed
		return regexp.MustCompile(`\sUp\s.*1/1`).MatchString(out)
	})
}

func testOutpost(t *testing.T, g *localGroup, url string) {
	_, follower, _ := g.roles()
	g.start("outpost", "agent", "--outpost", "--data-dir", g.dataDir("outpost"), "--node", "outpost",
		"--check-allow", "127.0.0.1", "--join", g.address(follower), "--token", g.token("--role", "outpost", "--labels", "place=outside"))
	g.awaitOutpostVote("before", url)
	g.kill(follower)
	g.awaitOutpostVote("after", url)
	if got := len(g.logged("outpost", "session opened")); got < 2 {
		t.Errorf("the outpost has opened %d sessions, so it did not use the follower", got)
	}
	g.launchCoordinator(follower)
}

// metrics returns a page of a coordinator's HTTPS port.
func (g *localGroup) metrics(i int, path, token string) string {
	g.t.Helper()
	cfg, err := g.admin.TLS()
	g.noError(err)
	if token != "" {
		cfg.GetClientCertificate = nil
	}
	page, err := getHTTPS(cfg, "https://"+g.Address(coordinatorName(i), "http")+path, token)
	g.noError(err)
	return page
}

// ownMetric matches the metrics that describe one coordinator, and not the cluster.
var ownMetric = regexp.MustCompile(`^(go|process|target|otel)_|` +
	`^muster_(build|ca|certificate|scraper_certificate|data|disk|store|snapshot)_|` +
	`^muster_coordinator_(is_leader|has_leader|leader_changes_seen_total|forwarded_renewals_total)$|^muster_failovers_total$`)

// The paused coordinator was the leader, so it also has to drop the cluster's metrics.
func testPausedLeader(t *testing.T, g *localGroup) {
	paused, follower, other := g.roles()
	database := func() os.FileInfo {
		info, err := os.Stat(g.file(paused, "etcd/member/snap/db"))
		g.noError(err)
		return info
	}
	before, pid := database(), g.Process(coordinatorName(paused)).Pid()
	g.signal(syscall.SIGSTOP, pid)
	leader, _ := g.awaitLeader(follower, other)
	var writers errgroup.Group
	var revision atomic.Int64
	for i := range 8 {
		writers.Go(func() error {
			for n, deadline := 0, time.Now().Add(5*machinesPatience); n < pick(t, 50, 1000); {
				r, err := callWithin(machinesPatience, musterv1.NewConfigMapServiceClient(g.direct[leader]).UpdateConfigMap,
					configMapWith(fmt.Sprint("missed-", i), fmt.Sprint(n), 0))
				if err == nil {
					n++
					revision.Store(r.GetConfigMap().GetMeta().GetRevision())
				} else if time.Now().After(deadline) {
					return err
				}
			}
			return nil
		})
	}
	g.noError(writers.Wait())
	g.signal(syscall.SIGCONT, pid)
	g.awaitCaches(revision.Load())
	if os.SameFile(before, database()) {
		t.Error("the coordinator has caught up without a snapshot from Raft")
	}

	leader, _, _ = g.roles()
	for i := range 3 {
		var shared []string
		for _, m := range metricServed.FindAllStringSubmatch(g.metrics(i, "/metrics", "")+g.metrics(i, "/metrics/checks", ""), -1) {
			if !ownMetric.MatchString(m[1]) {
				shared = append(shared, m[1])
			}
		}
		if i == leader && !slices.Contains(shared, "muster_nodes") || i != leader && len(shared) > 0 {
			t.Errorf("%s leads, and %s reports %v about the cluster", coordinatorName(leader), coordinatorName(i), shared)
		}
		if agents := g.metrics(i, "/discovery/agents", ""); !strings.Contains(agents, "node-1") {
			t.Errorf("%s lists the agents %s", coordinatorName(i), agents)
		}
	}
}

func testSnapshotsOfAll(t *testing.T, g *localGroup) {
	for i := range 3 {
		var settings struct{ Sealed []byte }
		_, err := snapshot.Read(g.awaitSnapshot(i), func(r snapshot.Record) error {
			if bytes.Contains(r.Value, []byte(watchdogPath)) {
				t.Errorf("the record %s shows the URL of --heartbeat", r.Key)
			}
			if r.Key != "config/settings" {
				return nil
			}
			blob, err := wire.Codec{}.Decode(r.Family(), r.Value)
			g.noError(err)
			return json.Unmarshal(blob.(*spec.Blob).Data, &settings)
		})
		g.noError(err)
		if len(settings.Sealed) == 0 || bytes.Contains(settings.Sealed, []byte(watchdogPath)) {
			t.Errorf("the snapshot of %s has the settings %q", coordinatorName(i), settings.Sealed)
		}
	}
}

func testChangedSetting(t *testing.T, g *localGroup) {
	changed := 1
	if leader, _, _ := g.roles(); leader == changed {
		changed = 2
	}
	mustHaveNewValues := func() {
		t.Helper()
		g.roles()
		g.await("the node's lease lasts 15s", func() bool { return g.leases()["node-1"].GetTtl().AsDuration() == 15*time.Second })
		for i := range 3 {
			g.await(coordinatorName(i)+" saves a snapshot every 2h", func() bool {
				return strings.Contains(g.metrics(i, "/metrics", ""), "\nmuster_snapshot_interval_seconds 7200\n")
			})
		}
		g.await("the leader's setting is 15s", func() bool { return g.leaseTTL() == 15*time.Second })
	}
	g.terminate(coordinatorName(changed))
	g.launchCoordinator(changed, append(g.lastFlags[coordinatorName(changed)], "--lease-ttl=15s", "--snapshot-every=2h")...)
	mustHaveNewValues()

	g.terminate(coordinatorName(0))
	g.launchCoordinator(0)
	mustHaveNewValues()
	if len(g.logged(coordinatorName(0), "the cluster's settings replace", "--lease-ttl", "--snapshot-every")) == 0 {
		t.Error("the first coordinator does not log that its flags are ignored")
	}
}

func testDamagedDirectories(t *testing.T, g *localGroup) {
	// without runs a function while a coordinator is stopped and lacks a file.
	without := func(i int, name string, test func(path string)) {
		g.roles()
		g.terminate(coordinatorName(i))
		path, flags := g.file(i, name), g.lastFlags[coordinatorName(i)]
		g.noError(os.Rename(path, path+".kept"))
		test(path)
		g.noError(os.RemoveAll(path))
		g.noError(os.Rename(path+".kept", path))
		g.launchCoordinator(i, flags...)
	}
	without(1, "secrets.key", func(path string) {
		g.mustFail(g.launchCoordinator(1), "secrets.key is missing", "copy it from another coordinator")
		g.noError(os.WriteFile(path, []byte(strings.Repeat("ab", 32)+"\n"), 0o600))
		g.mustFail(g.launchCoordinator(1), "secrets.key from another coordinator")
	})
	without(0, "etcd", func(string) {
		hint := "muster delete coordinator " + coordinatorName(0)
		g.mustFail(g.launchCoordinator(0), "has no store", hint)
		g.awaitLeader(1, 2)
		g.mustFail(g.launchCoordinator(0, g.joinFlags(1, 1)...), hint)
	})
	g.roles()
	g.mustReadPassword()
}

// A coordinator that starts without a quorum must report that too.
func testMetricsWithoutQuorum(t *testing.T, g *localGroup) {
	leader, follower, other := g.roles()
	token := g.apiToken("scraper", "viewer")
	// etcd 3.7 writes to disk that an entry is committed only with the next entry (wal.Save). A
	// member that is killed before that needs a quorum to apply the entry again. So another write
	// must follow, when all members have applied the token.
	for _, name := range []string{"applies-token", "saves-token"} {
		g.mustWrite(leader, name)
		status, err := callWithin(looseBound, g.api.Cluster.GetStatus, &musterv1.GetStatusRequest{})
		g.noError(err)
		g.awaitCaches(status.GetRevision())
	}
	mustReportNoLeader := func(i int) {
		t.Helper()
		g.await(coordinatorName(i)+" reports that it has no leader", func() bool {
			page := g.metrics(i, "/metrics", token)
			return strings.Contains(page, "\nmuster_coordinator_has_leader 0\n") && !strings.Contains(page, "muster_nodes")
		})
	}
	g.kill(follower)
	g.kill(other)
	mustReportNoLeader(leader)
	g.kill(leader)
	g.startServing(follower)
	mustReportNoLeader(follower)
	g.launchCoordinator(other)
	g.mustWrite(follower, "after-outage")
	g.launchCoordinator(leader)
	g.roles()
}
