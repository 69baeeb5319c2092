package cluster

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// growthSteps are the moments at which a test kills a coordinator, in their order. Each function
// waits for its moment. Coordinator 1 is joining, and has just been started or is running.
var growthSteps = []struct {
	name  string
	await func(g *localGroup)
}{
	{"the token is used", nil}, // see loseJoinResponse
	{"the response is saved", func(g *localGroup) { g.awaitFile(1, "cluster.json") }},
	{"the store has a database", func(g *localGroup) { g.awaitFile(1, "etcd/member/snap/db") }},
	// The restarted member knows no other one yet. etcd 3.7 then replies to the URL in the header
	// X-PeerURLs of the leader's messages (rafthttp/util.go), so the leader's etcd must advertise
	// its real address from its first start.
	{"the store has a log", func(g *localGroup) { g.awaitFile(1, "etcd/member/wal") }},
	{"it is a learner", func(g *localGroup) { g.awaitLearner(1) }},
	{"the first vote is given", func(g *localGroup) {
		g.launchCoordinator(2, g.lastFlags[coordinatorName(1)]...)
		g.awaitMoment(0, "a learner is promoted", func() bool { return len(g.logged(coordinatorName(0), "coordinator has a vote")) > 0 })
	}},
}

// One cluster loses its joiner at every step. "make soak" also kills the leader, and gives each
// step a cluster of its own.
func TestGrowingCompletesAfterAKillAtEachStep(t *testing.T) {
	t.Parallel()
	roles := []string{"the leader", "the joiner"}
	for victim := pick(t, 1, 0); victim < len(roles); victim++ {
		role := roles[victim]
		for only := -1; only < pick(t, 0, len(growthSteps)); only++ {
			name := role + " at every step"
			if only >= 0 {
				name = role + " when " + growthSteps[only].name
			}
			t.Run(name, func(t *testing.T) {
				g := startLocalGroup(t)
				stop := g.keepWriting()
				g.loseJoinResponse(g.joinFlags(0, 2))
				for i, step := range growthSteps {
					if step.await != nil {
						step.await(g)
					}
					if only < 0 || only == i {
						if victim == 0 || i > 0 {
							g.kill(victim)
						}
						g.launchCoordinator(victim)
					}
					if i == 0 && g.Process(coordinatorName(1)).exited() {
						g.launchCoordinator(1)
					}
				}
				g.mustSurviveLossOfLeader(stop)
			})
		}
	}
}

func TestGrowingCompletesAfterKillsAtRandomTimes(t *testing.T) {
	onlyInSoak(t)
	t.Parallel()
	for round := range rounds(t) {
		t.Run(fmt.Sprint(round), func(t *testing.T) {
			g := startLocalGroup(t)
			stop, flags := g.keepWriting(), g.joinFlags(0, 2)
			g.launchCoordinator(1, flags...)
			g.launchCoordinator(2, flags...)
			for range 6 {
				victim, delay := rand.N(3), rand.N(600*time.Millisecond)
				t.Logf("after %v, %s is killed", delay, coordinatorName(victim))
				time.Sleep(delay)
				g.kill(victim)
				g.launchCoordinator(victim)
			}
			g.mustSurviveLossOfLeader(stop)
		})
	}
}

// mustSurviveLossOfLeader checks that three coordinators get a vote, and that the followers have
// all acknowledged writes.
func (g *localGroup) mustSurviveLossOfLeader(stopWriting func() []string) {
	g.t.Helper()
	leader, follower, _ := g.roles()
	written := stopWriting()
	g.kill(leader)
	g.mustWrite(follower, "after")
	g.mustHaveConfigMaps(follower, written...)
}

// loseJoinResponse leaves coordinator 1 as if it was killed between its request and the response.
// The test sends that request itself, with the key from the coordinator's directory.
func (g *localGroup) loseJoinResponse(flags []string) {
	g.t.Helper()
	leader := g.Process(coordinatorName(0)).Pid()
	g.signal(syscall.SIGSTOP, leader)
	g.launchCoordinator(1, flags...)
	g.awaitFile(1, "identity.pem")
	g.kill(1)
	g.signal(syscall.SIGCONT, leader)

	own, err := identity.Load(g.file(1, "identity.pem"))
	g.noError(err)
	directory, err := os.ReadFile(g.file(1, "directory.id"))
	g.noError(err)
	token, err := identity.ParseToken(flags[len(flags)-1])
	g.noError(err)
	// The leader connects to a joiner before it answers. With port 0, each start has another
	// address.
	joiner, err := net.Listen("tcp", g.listen[1])
	g.noError(err)
	defer joiner.Close()
	go func() {
		if conn, err := joiner.Accept(); err == nil {
			conn.Close()
		}
	}()
	req := &peerv1.JoinRequest{
		TokenId: token.ID, Secret: token.Secret, Name: coordinatorName(1), Directory: strings.TrimSpace(string(directory)),
		Address: joiner.Addr().String(), Capability: int32(spec.OwnCapability),
	}
	req.Csr, err = identity.Request(own.Key, req.GetName())
	g.noError(err)
	lost := &peerv1.JoinResponse{}
	g.noError(locator.Join(g.t.Context(), g.join, identity.JoinTLS(token), peerv1.PeerService_Join_FullMethodName, req, lost))
	if got := g.listed(1).GetMessage(); got != "has joined, but not started" {
		g.t.Errorf("the joiner's message is %q", got)
	}
}

// listed returns the leader's description of a coordinator, or nil.
func (g *localGroup) listed(i int) *musterv1.Coordinator {
	for _, c := range g.coordinators().GetCoordinators() {
		if c.GetName() == coordinatorName(i) {
			return c
		}
	}
	return nil
}

func (g *localGroup) awaitLearner(i int) {
	g.t.Helper()
	g.awaitServing(i)
	g.await(coordinatorName(i)+" is a learner that says why", func() bool {
		c := g.listed(i)
		return c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER && c.GetVersion() != "" &&
			strings.Contains(c.GetMessage(), "gets its vote together with one more coordinator")
	})
}

func TestCoordinatorsAreReplacedAndRemoved(t *testing.T) {
	g := startLocalGroup(t)
	g.growToThree()
	g.mustWrite(0, "kept")
	g.replaceAndShrink(t, true)
}

func TestCoordinatorsAreReplacedAndRemovedOnExternalEtcd(t *testing.T) {
	g := newLocalGroup(t)
	t.Parallel()
	endpoints := "--etcd-endpoints=" + etcdtest.Start(t, etcdtest.Config{}).URL
	g.startFirst(endpoints)
	flags := g.joinFlags(0, 2)
	g.launchCoordinator(1, flags...)
	g.launchCoordinator(2, append(flags, endpoints)...)
	g.awaitVoters(0, 1, 2)
	if stores, _ := filepath.Glob(filepath.Join(g.Dir, "*", "etcd")); len(stores) > 0 {
		t.Errorf("there are embedded stores: %v", stores)
	}
	if got := g.coordinators().GetFailuresTolerated(); got != 2 {
		t.Errorf("%d coordinators may fail, want 2", got)
	}
	g.mustWrite(0, "kept")
	g.replaceAndShrink(t, false)
}

// replaceAndShrink replaces one of three coordinators, and then removes two.
func (g *localGroup) replaceAndShrink(t *testing.T, embedded bool) {
	mustBeRemoved := func(g *localGroup, i int) {
		g.t.Helper()
		g.mustFail(g.Process(coordinatorName(i)), "removed")
		g.mustFail(g.launchCoordinator(i), "removed")
	}
	g.step(t, "a dead one needs no force, and another takes its name and address", func(t *testing.T, g *localGroup) {
		leader, dead, other := g.roles()
		g.listen[dead] = g.address(dead)
		g.kill(dead)
		g.await("the leader misses it", func() bool {
			c := g.listed(dead)
			return c != nil && !c.GetReachable()
		})
		if embedded {
			if _, err := g.Try("delete", "coordinator", coordinatorName(other), "--force"); !strings.Contains(fmt.Sprint(err), "quorum") {
				t.Fatalf("the removal of the last running follower: %v, want an error about the quorum", err)
			}
		}
		g.Muster("delete", "coordinator", coordinatorName(dead), "--ignore-not-found")
		g.awaitVoters(leader, other)
		g.mustFail(g.launchCoordinator(dead), "removed")
		g.noError(os.RemoveAll(g.coordinatorDir(dead)))
		g.launchCoordinator(dead, g.joinFlags(other, 1)...)
		g.awaitVoters(0, 1, 2)
	})
	var left []int
	g.step(t, "a running follower exits", func(t *testing.T, g *localGroup) {
		leader, follower, other := g.roles()
		_, err := g.Try("delete", "coordinator", coordinatorName(follower), "--ignore-not-found") // the command may be repeated
		if embedded {
			if !strings.Contains(fmt.Sprint(err), "--force") {
				t.Fatalf("got %v, want an error that names --force", err)
			}
			_, err = g.Try("delete", "coordinator", coordinatorName(follower), "--force", "--ignore-not-found")
		}
		g.noError(err)
		mustBeRemoved(g, follower)
		left = []int{leader, other}
	})
	g.step(t, "the leader hands over and exits", func(t *testing.T, g *localGroup) {
		leader := g.awaitVoters(left...)
		g.Muster("delete", "coordinator", coordinatorName(leader), "--ignore-not-found")
		mustBeRemoved(g, leader)
		left = []int{left[0] + left[1] - leader}
	})
	g.step(t, "the last one stays, and restarts alone", func(t *testing.T, g *localGroup) {
		last := g.awaitVoters(left...)
		if _, err := g.Try("delete", "coordinator", coordinatorName(last), "--force"); !strings.Contains(fmt.Sprint(err), "quorum") {
			t.Fatalf("the removal of the last coordinator: %v, want an error about the quorum", err)
		}
		g.kill(last)
		g.startServing(last)
		g.mustWrite(last, "alone")
		g.mustHaveConfigMaps(last, "kept")
	})
}

// A restore writes the database outside of Raft. etcd 3.7 sends a new member only the log, unless
// that log begins with a snapshot.
func TestFollowersSnapshotIsRestoredAndGrowsToThreeAgain(t *testing.T) {
	g := startLocalGroup(t, "--snapshot-every=1h", "--lease-ttl=12s")
	g.StartAgent("node-1")
	g.Apply(sleepers("web", 1) + "\n---\n" + passwordSecret)
	g.Eventually(machinesPatience, "the pod is ready", func() bool { return g.running("app=web", 1) })
	before, lease := g.instances("app=web"), g.awaitSession("node-1", nil)
	g.growToThree()
	file := g.awaitSnapshot(2)
	g.await("the agent knows the follower", func() bool {
		return strings.Contains(tail(filepath.Join(g.dataDir("node-1"), "coordinators")), g.address(2))
	})

	// Only the follower's machine is left, with its snapshot and its key.
	g.listen[2] = g.address(2)
	old := filepath.Join(g.Dir, "old")
	for i := range 3 {
		g.kill(i)
	}
	g.noError(os.Rename(g.coordinatorDir(2), old))
	g.Muster("snapshot", "restore", strings.Replace(file, g.coordinatorDir(2), old, 1), "--data-dir", g.coordinatorDir(2),
		"--secrets-key", filepath.Join(old, "secrets.key"))
	g.mustFail(g.launchCoordinator(2), "leave out --join")
	g.launchCoordinator(2, "--snapshot-keep=3") // a default value, in place of the flags of the join
	g.awaitVoters(2)
	lease = g.awaitSession("node-1", lease)

	flags := g.joinFlags(2, 2)
	for i := range 2 {
		g.noError(os.RemoveAll(g.coordinatorDir(i)))
		g.launchCoordinator(i, flags...)
	}
	g.kill(g.awaitVoters(0, 1, 2))
	lease = g.awaitSession("node-1", lease)
	if lease.GetTtl().AsDuration() < 12*time.Second {
		t.Errorf("the lease lasts %v, want the setting from the snapshot", lease.GetTtl().AsDuration())
	}
	g.mustReadPassword()
	g.Eventually(machinesPatience, "the pod is unchanged:\n"+before, func() bool { return g.instances("app=web") == before })
}

// awaitSnapshot returns the path of a coordinator's first scheduled snapshot.
func (g *localGroup) awaitSnapshot(i int) string {
	g.t.Helper()
	var files []string
	g.await(coordinatorName(i)+" has saved a snapshot", func() bool {
		files, _ = filepath.Glob(g.file(i, "snapshots/muster-*.snapshot")) // the pattern is valid
		return len(files) > 0
	})
	return files[0]
}

const passwordSecret = "{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: b}}"

func (g *localGroup) mustReadPassword() {
	g.t.Helper()
	if got := g.Muster("get", "secret", "db", "-o", "jsonpath={.data.password}"); got != "Yg==" {
		g.t.Errorf("the Secret has %q, want b in base64", got)
	}
}

// testUnknownKind writes a record as a newer version would. For that, the test takes the place of a
// follower.
func testUnknownKind(t *testing.T, g *localGroup) {
	_, follower, _ := g.roles()
	g.kill(follower)
	s, err := etcd.Open(t.Context(), etcd.Config{ // the member needs no listener, because it can dial the others
		Dir: g.file(follower, "etcd"), Codec: wire.Codec{}, Log: slog.New(slog.DiscardHandler), Peers: &etcd.Peers{
			Identity: g.file(follower, "identity.pem"), CA: g.file(follower, "ca.pem"), ServerName: identity.PeerServerName, Several: true,
		},
	})
	g.noError(err)
	var revision int64
	g.await("the record is written", func() bool {
		toaster := store.Write{Key: store.Key{Family: "toasters", Name: "a"}, Value: &spec.Blob{}}
		revision, err = s.Commit(t.Context(), store.Txn{Then: []store.Write{toaster}})
		return err == nil
	})
	g.noError(s.Close())
	g.launchCoordinator(follower)
	g.roles()
	g.awaitCaches(revision)
}

// awaitCaches waits until three coordinators have read the store up to a revision.
func (g *localGroup) awaitCaches(revision int64) {
	g.t.Helper()
	for i := range 3 {
		conn := g.dial(i, g.tlsOf(g.file(0, "identity.pem")))
		g.await(fmt.Sprint(coordinatorName(i), " has the revision ", revision), func() bool {
			return pollCall(peerv1.NewPeerServiceClient(conn).Heartbeat, &peerv1.HeartbeatRequest{}).GetRevision() >= revision
		})
		conn.Close()
	}
}
