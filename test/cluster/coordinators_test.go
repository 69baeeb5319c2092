package cluster

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/clientconfig"
)

// localGroup is a cluster of up to four coordinators on loopback. It needs no root. Of the methods
// of machines, it can use those that only call the API.
type localGroup struct {
	*machines
	// listen has each coordinator's flag --listen. Each has an IP address of its own, so no other
	// test takes its port during a restart.
	listen []string
	// admin has the first coordinator's client.yaml from before the growth.
	admin clientconfig.Context
}

func onlyInSoak(t *testing.T) {
	t.Helper()
	if !soak(t) {
		t.Skip(`runs only in "make soak"`)
	}
}

// startLocalGroup makes the test parallel, and starts the first coordinator with the given flags.
func startLocalGroup(t *testing.T, flags ...string) *localGroup {
	t.Helper()
	g := newLocalGroup(t)
	t.Parallel()
	g.startFirst(flags...)
	return g
}

func newLocalGroup(t *testing.T, options ...Option) *localGroup {
	t.Helper()
	g := &localGroup{machines: &machines{
		Cluster: create(t, "", options...), lastFlags: map[string][]string{}, direct: make([]*grpc.ClientConn, 4),
	}}
	g.clientAt, g.repeatCommands = "user", true
	network, host := 1+rand.N(250), 1+rand.N(250)
	for i := range g.direct {
		g.listen = append(g.listen, fmt.Sprintf("127.0.%d.%d:0", network, host+i))
	}
	t.Cleanup(func() {
		for _, conn := range g.direct {
			if conn != nil {
				conn.Close()
			}
		}
	})
	return g
}

func (g *localGroup) startFirst(flags ...string) {
	g.t.Helper()
	g.launchCoordinator(0, flags...)
	g.awaitFile(0, "addresses.json")
	conf, err := clientconfig.Load(g.file(0, "client.yaml"))
	g.noError(err)
	g.admin = conf.Contexts[0]
	g.awaitServing(0)
	g.listen[0], g.join = g.address(0), g.address(0) // a lone coordinator does not keep its port
	g.useOnly(0)
	g.api, err = client.FromConfig(filepath.Join(g.dataDir(g.clientAt), "client.yaml"), "muster")
	g.noError(err)
	g.t.Cleanup(func() { g.api.Close() })
}

// step runs a subtest that later ones depend on.
func (g *localGroup) step(t *testing.T, name string, test func(*testing.T, *localGroup)) {
	t.Helper()
	if !t.Run(name, func(t *testing.T) { test(t, &localGroup{g.in(t), g.listen, g.admin}) }) {
		t.FailNow()
	}
}

func (g *localGroup) file(i int, name string) string { return filepath.Join(g.coordinatorDir(i), name) }
func (g *localGroup) address(i int) string           { return g.Address(coordinatorName(i), "listen") }
func (g *localGroup) kill(i int) {
	g.t.Helper()
	killServer(g.Cluster, coordinatorName(i))
}

// terminate stops a server gracefully.
func (g *localGroup) terminate(name string) {
	g.t.Helper()
	p := g.Process(name)
	g.signal(syscall.SIGTERM, p.Pid())
	p.Wait(g.t, machinesPatience)
	if !p.cmd.ProcessState.Success() {
		g.t.Fatalf("%s has ended with %s", name, p.cmd.ProcessState)
	}
}

// launchCoordinator starts a coordinator, and does not wait for it. Without flags, it uses those of
// the last start.
func (g *localGroup) launchCoordinator(i int, flags ...string) *Process {
	g.t.Helper()
	g.noError(os.RemoveAll(g.file(i, "addresses.json")))
	host, _, _ := strings.Cut(g.listen[i], ":")
	return g.runServer(coordinatorName(i), flags, "coordinator", "--data-dir", g.coordinatorDir(i), "--name", coordinatorName(i),
		"--listen", g.listen[i], "--http-listen", host+":0", "--gossip-listen", host+":0")
}

// startServing is like launchCoordinator, but waits until the coordinator accepts calls.
func (g *localGroup) startServing(i int, flags ...string) {
	g.t.Helper()
	g.launchCoordinator(i, flags...)
	g.awaitServing(i)
}

// awaitServing waits until a coordinator accepts calls, and sets its entry of g.direct.
func (g *localGroup) awaitServing(i int) {
	g.t.Helper()
	g.awaitFile(i, "addresses.json")
	if g.direct[i] != nil {
		g.direct[i].Close()
	}
	cfg, err := g.admin.TLS()
	g.noError(err)
	g.direct[i] = g.dial(i, cfg)
}

// dial returns a connection that reaches only one coordinator.
func (g *localGroup) dial(i int, cfg *tls.Config) *grpc.ClientConn {
	g.t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+g.address(i), grpc.WithTransportCredentials(credentials.NewTLS(cfg)),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}, MinConnectTimeout: time.Minute,
		}))
	g.noError(err)
	return conn
}

// awaitMoment polls often enough to catch a step of a coordinator's start. It fails if that
// coordinator exits.
func (g *localGroup) awaitMoment(i int, what string, cond func() bool) {
	g.t.Helper()
	for start, p := time.Now(), g.Process(coordinatorName(i)); !cond(); time.Sleep(2 * time.Millisecond) {
		if p.exited() || time.Since(start) > machinesPatience {
			g.t.Fatalf("%s has exited (%v) or is too slow, before: %s", p.Name, p.exited(), what)
		}
	}
}

func (g *localGroup) awaitFile(i int, name string) {
	g.t.Helper()
	g.awaitMoment(i, name+" exists", func() bool {
		_, err := os.Stat(g.file(i, name))
		return err == nil
	})
}

// logged returns the lines of a server's log that have all the texts. The log includes the server's
// earlier runs.
func (c *Cluster) logged(server string, texts ...string) []string {
	c.t.Helper()
	log, err := os.ReadFile(c.Process(server).Log)
	c.noError(err)
	return slices.DeleteFunc(lines(string(log), ""), func(line string) bool {
		return slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(line, text) })
	})
}

// useOnly gives the next client command the address of one coordinator. The command adds those of
// the others to its file.
func (g *localGroup) useOnly(i int) {
	g.t.Helper()
	target := g.admin
	target.Server = g.address(i)
	g.noError((&clientconfig.Config{Contexts: []clientconfig.Context{target}}).Save(filepath.Join(g.dataDir(g.clientAt), "client.yaml")))
}

// joinFlags returns the flags with which a number of coordinators can join through the given one.
func (g *localGroup) joinFlags(through, uses int) []string {
	g.t.Helper()
	return []string{"--join", g.address(through), "--token", g.token("--role", "coordinator", "--uses", fmt.Sprint(uses))}
}

// growToThree lets two coordinators join together, and returns the leader.
func (g *localGroup) growToThree() int {
	g.t.Helper()
	flags := g.joinFlags(0, 2)
	g.launchCoordinator(1, flags...)
	g.launchCoordinator(2, flags...)
	return g.awaitVoters(0, 1, 2)
}

// awaitVoters waits until the cluster has exactly the given coordinators, and all are healthy and
// have a vote. It returns the leader.
func (g *localGroup) awaitVoters(all ...int) (leader int) {
	g.t.Helper()
	var want []string
	for _, i := range all {
		g.awaitServing(i)
		want = append(want, coordinatorName(i)+" "+g.address(i))
	}
	slices.Sort(want)
	g.await(fmt.Sprint("the healthy voters are ", want), func() bool {
		var got []string
		list := pollCall(musterv1.NewCoordinatorServiceClient(g.direct[all[0]]).ListCoordinators, &musterv1.ListCoordinatorsRequest{})
		for _, c := range list.GetCoordinators() {
			if c.GetRole() == musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER || c.GetMessage() != "" || c.GetVersion() == "" {
				return false
			}
			got = append(got, c.GetName()+" "+c.GetAddress())
		}
		return slices.Equal(got, want)
	})
	leader, _ = g.awaitLeader(all...)
	return leader
}

// roles returns the leader and the followers of three healthy coordinators.
func (g *localGroup) roles() (leader, follower, other int) {
	g.t.Helper()
	leader = g.awaitVoters(0, 1, 2)
	return leader, (leader + 1) % 3, (leader + 2) % 3
}

// mustFail waits until a server exits with an error. The last line of its log must have all the
// texts.
func (g *localGroup) mustFail(p *Process, texts ...string) {
	g.t.Helper()
	p.Wait(g.t, machinesPatience)
	all := g.logged(p.Name)
	last := all[len(all)-1]
	if p.cmd.ProcessState.ExitCode() != 1 || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(last, text) }) {
		g.t.Errorf("%s has ended with %s and %q, want status 1 and %q", p.Name, p.cmd.ProcessState, last, texts)
	}
}

// keepWriting creates ConfigMaps until its result is called. That function returns the names of the
// acknowledged ones.
func (g *localGroup) keepWriting() (stop func() []string) {
	var written []string
	end := repeatCalls(g.t, func() {
		name := fmt.Sprint("written-", rand.Uint64())
		if _, err := callWithin(machinesPatience, g.api.ConfigMaps.UpdateConfigMap, configMapWith(name, "", 0)); err == nil {
			written = append(written, name)
		}
	})
	return func() []string {
		end()
		return written
	}
}

// mustHaveConfigMaps reads ConfigMaps through one coordinator. It waits only for a leader.
func (g *localGroup) mustHaveConfigMaps(through int, names ...string) {
	g.t.Helper()
	var list *musterv1.ListConfigMapsResponse
	g.await("the ConfigMaps are listed", func() bool {
		list = pollCall(musterv1.NewConfigMapServiceClient(g.direct[through]).ListConfigMaps, &musterv1.ListConfigMapsRequest{})
		return list != nil
	})
	if len(names) == 0 {
		g.t.Error("no write has succeeded")
	}
	for _, name := range names {
		if !slices.ContainsFunc(list.GetConfigMaps(), func(m *musterv1.ConfigMap) bool { return m.GetMeta().GetName() == name }) {
			g.t.Errorf("the ConfigMap %s is lost", name)
		}
	}
}

// mustWrite waits until a write through one coordinator succeeds.
func (g *localGroup) mustWrite(through int, name string) {
	g.t.Helper()
	g.await("a write through "+coordinatorName(through)+" succeeds", func() bool {
		return pollCall(musterv1.NewConfigMapServiceClient(g.direct[through]).UpdateConfigMap, configMapWith(name, "", 0)) != nil
	})
}

// awaitSession waits until a node is Ready in another session than the given one, and returns the
// new session.
func (g *localGroup) awaitSession(node string, old *musterv1.NodeLease) (lease *musterv1.NodeLease) {
	g.t.Helper()
	g.await(node+" is Ready in a new session", func() bool {
		n := pollCall(g.api.Nodes.GetNode, &musterv1.GetNodeRequest{Name: node}).GetNode()
		lease = g.leases()[node]
		return n.GetSessionUp() && n.GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY && lease.GetSession() != old.GetSession()
	})
	return lease
}
