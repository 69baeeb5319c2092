package cluster

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
)

// CI injects five faults once. "make soak" injects every fault three times, with 100 simulated
// agents and tight time bounds.
// MUSTER_ROUNDS=1 injects every fault once, with the sizes and bounds of CI. Each fault is a
// subtest that can run alone.

func TestOnHostsThreeCoordinatorsSurvive(t *testing.T) {
	testTakeovers(t, machinesConfig{}, 3*time.Second, 5*time.Second, func(f takeoverFault) bool { return !f.disk })
}

func TestOnHostsThreeCoordinatorsSurviveOnSmallDisks(t *testing.T) {
	testTakeovers(t, machinesConfig{ownDisks: true}, 3*time.Second, 5*time.Second, func(f takeoverFault) bool { return f.disk })
}

func TestOnHostsThreeCoordinatorsSurviveOnExternalEtcd(t *testing.T) {
	testTakeovers(t, machinesConfig{externalEtcd: true}, 4*time.Second, 6*time.Second, func(f takeoverFault) bool { return f.external })
}

// takeoverFault is a fault of a cluster with three machines.
type takeoverFault struct {
	name string
	// ci selects the fault for CI. external selects it for an external etcd too. disk means that it
	// needs machinesConfig.ownDisks.
	ci, external, disk bool
	// leaderStays means that the fault needs no takeover.
	leaderStays bool
	// losesMachine means that the leader's agent fails too, so the pods of that machine may move.
	losesMachine bool
	// stopsAgents means that the fault restarts agents, or keeps them from the leader. Their nodes
	// may leave Ready.
	stopsAgents bool
	// hiddenByFollowers means that agents that renew through followers notice the fault only at
	// their next direct renewal.
	hiddenByFollowers bool
	// losesQuorum means that fenced pods may restart, and that the goals for a takeover don't
	// apply.
	losesQuorum bool
	// lasts is the least duration of the fault in "make soak". The default is longer than a lease
	// and the wait after a takeover.
	lasts time.Duration
	// inject causes the fault. If it needs time to prepare, it sets r.began again.
	inject func(r *faultRound)
}

var takeoverFaults = []takeoverFault{
	{name: "leader-killed", ci: true, external: true, inject: func(r *faultRound) { r.killCoordinator(r.leader) }},
	{name: "leader-paused", ci: true, lasts: 20 * time.Second, inject: pauseLeader},
	{name: "two-of-three-killed", ci: true, losesQuorum: true, inject: killTwoOfThree},
	{name: "leader-cut-off-from-coordinators", ci: true, external: true, losesMachine: true, inject: func(r *faultRound) {
		r.cutLeaderFrom(machineName(r.followers[0]), machineName(r.followers[1]), etcdHost)
	}},
	{name: "leader-loses-power", ci: true, losesMachine: true, inject: powerLeaderOff},
	{name: "leader-cut-off-from-agents", stopsAgents: true, hiddenByFollowers: true, inject: func(r *faultRound) {
		r.cutLeaderFrom(outsideHost)
	}},
	{name: "leader-cut-off-from-all", external: true, losesMachine: true, inject: func(r *faultRound) {
		r.net.Cut(machineName(r.leader))
		r.repair = func() { r.net.Heal(machineName(r.leader)) }
	}},
	{name: "leader-stopped", inject: stopLeader},
	{name: "follower-killed", leaderStays: true, inject: func(r *faultRound) { r.killCoordinator(r.followers[r.number%2]) }},
	{name: "follower-paused", leaderStays: true, inject: func(r *faultRound) { r.pauseCoordinator(r.followers[r.number%2]) }},
	{name: "agents-know-only-the-leader", stopsAgents: true, inject: killOnlyKnownCoordinator},
	{name: "services-created-in-a-takeover", inject: contestServiceAddresses},
	{name: "leader-disk-hangs", disk: true, inject: freezeLeaderDisk},
	{name: "leader-disk-full", disk: true, inject: fillLeaderDisk},
}

// faultRound is one injection of a fault.
type faultRound struct {
	*machines
	// number counts the rounds of a fault from 0.
	number int
	// leader and followers are the machines' roles before the fault.
	leader    int
	followers []int
	// began is the time of the fault.
	began time.Time
	// inject sets these functions. during runs when the agents are back, repair ends the fault, and
	// after runs when the cluster is healthy again.
	during, repair, after func()
}

// testTakeovers injects the selected faults into one cluster. The goals are for the median and the
// worst of all rounds.
func testTakeovers(t *testing.T, cfg machinesConfig, median, worst time.Duration, selected func(takeoverFault) bool) {
	all := os.Getenv("MUSTER_ROUNDS") != ""
	if !all && (cfg.ownDisks || cfg.externalEtcd || cfg.forwarded) {
		t.Skip(`runs in "make soak", or with MUSTER_ROUNDS=1`)
	}
	cfg.simulated, cfg.timed = pick(t, 10, 100), true
	m := startThreeMachines(t, cfg)
	m.startPods()
	var writes, agents []time.Duration
	for _, f := range takeoverFaults {
		if !selected(f) || !f.ci && !all {
			continue
		}
		passed := t.Run(f.name, func(t *testing.T) {
			for number := range pick(t, 1, 3) {
				write, back := f.run(&faultRound{machines: m.in(t), number: number})
				isHidden := cfg.forwarded && f.hiddenByFollowers
				goal := 2 * worst
				if isHidden {
					goal = directRenewalInterval + worst
				}
				if !f.losesQuorum && !f.leaderStays && !isHidden {
					writes, agents = append(writes, write), append(agents, back)
				} else if limit := pick(t, looseBound, goal); back > limit {
					t.Errorf("the agents are back after %v, want at most %v", back, limit)
				}
			}
		})
		if !passed {
			break // the cluster may be damaged, so later faults would fail for no reason of their own
		}
	}
	mustMeetGoals(t, "a write succeeds", writes, median, worst)
	mustMeetGoals(t, "all agents are back", agents, median, worst)
	m.mustRepeatAlertsUnchanged()
}

// looseBound replaces the time bounds outside of "make soak", where other tests load the machine.
const looseBound = 30 * time.Second

func mustMeetGoals(t *testing.T, what string, took []time.Duration, median, worst time.Duration) {
	t.Helper()
	if len(took) == 0 {
		return
	}
	slices.Sort(took)
	gotMedian, gotWorst := (took[(len(took)-1)/2]+took[len(took)/2])/2, took[len(took)-1]
	t.Logf("%d takeovers: %s after a median of %v, at worst %v", len(took), what, gotMedian, gotWorst)
	median = pick(t, looseBound, median)
	worst = pick(t, looseBound, worst)
	if gotMedian > median || gotWorst > worst {
		t.Errorf("%s too late: want a median of at most %v, and at worst %v", what, median, worst)
	}
}

// run injects the fault and repairs it. It returns the time from the fault until a write succeeds,
// and until all agents are back.
// The test asks for the agents through the API, so the second time is never the shorter one.
func (f takeoverFault) run(r *faultRound) (write, back time.Duration) {
	t := r.t
	r.awaitHealthy()
	pods := r.awaitPodsAtHome()
	if r.cfg.forwarded {
		r.awaitForwarding(r.forwardedOnHost)
	}
	readySince := r.readySince()
	history, writes := r.recordHistory(), r.startWriting()
	r.leader, _ = r.awaitLeader(0, 1, 2)
	r.followers = []int{(r.leader + 1) % 3, (r.leader + 2) % 3}
	oldLeases, lost := r.leases(), ""
	if f.losesMachine {
		lost = nodeName(r.leader)
	}

	r.during = func() {}
	r.repair = func() {}
	r.after = func() {}
	r.began = time.Now()
	f.inject(r)
	injected, succeeded := time.Now(), time.Time{} // a write that began earlier may have missed the fault
	r.await("a write succeeds", func() bool {
		succeeded = writes.firstAfter(injected)
		return !succeeded.IsZero()
	})
	write = succeeded.Sub(r.began).Round(time.Millisecond)
	r.await("all agents are back", func() bool {
		nodes := r.nodes()
		return len(nodes) == len(oldLeases) && !slices.ContainsFunc(nodes, func(n *musterv1.Node) bool {
			old := !f.leaderStays && n.GetLease().GetSession() == oldLeases[n.GetMeta().GetName()].GetSession()
			return n.GetMeta().GetName() != lost && (!n.GetSessionUp() || old)
		})
	})
	back = r.elapsed()
	t.Logf("round %d, at %s, %s led: a write succeeds after %v, all agents are back after %v",
		r.number+1, r.began.Format("15:04:05.000"), coordinatorName(r.leader), write, back)
	r.during()
	if soak(t) {
		if f.losesMachine {
			r.awaitFencedPodElsewhere(pods["fenced-"+lost].Epoch)
		}
		time.Sleep(cmp.Or(f.lasts, 16*time.Second) - r.elapsed())
	}

	r.repair()
	r.awaitHealthy()
	r.after()
	history.mustBeLinearizable()
	pause := writes.stop(succeeded)
	t.Logf("the longest later pause of the writes, with the repair, is %v", pause)
	if pause > pick(t, looseBound, 5*time.Second) {
		t.Error("that pause is too long")
	}
	r.mustHaveSingleWriters()
	if r.cfg.forwarded && !f.losesQuorum && !f.stopsAgents {
		delete(readySince, lost)
		r.mustStayReady(readySince)
	}
	now := r.podInstances()
	for name, was := range pods {
		is := now[name]
		if f.losesQuorum && was.Fenced {
			is.Container, is.Restarts, is.Ready = was.Container, was.Restarts, was.Ready
		}
		if was.Node != lost && is != was {
			t.Errorf("pod %s of a healthy machine was %+v and is %+v", name, was, is)
		}
	}
	for _, p := range r.procs {
		if p.exited() {
			t.Errorf("%s has exited: %s", p.Name, p.cmd.ProcessState)
		}
	}
	return write, back
}

func (r *faultRound) elapsed() time.Duration { return time.Since(r.began).Round(time.Millisecond) }

// mustBeWithin logs the time since the fault, and checks it in "make soak".
func (r *faultRound) mustBeWithin(limit time.Duration, what string) {
	r.t.Helper()
	took := r.elapsed()
	r.t.Logf("%s after %v", what, took)
	if took > pick(r.t, looseBound+limit, limit) {
		r.t.Errorf("want at most %v", limit)
	}
}

// leases returns the lease of each node.
func (m *machines) leases() map[string]*musterv1.NodeLease {
	m.t.Helper()
	leases := map[string]*musterv1.NodeLease{}
	m.await("the nodes are listed", func() bool {
		for _, n := range m.nodes() {
			leases[n.GetMeta().GetName()] = n.GetLease()
		}
		return len(leases) > 0
	})
	return leases
}

// steadyWriter writes through package client, one call at a time. Its deadline is long, so only the
// client can end a call to a coordinator that is silent.
type steadyWriter struct {
	end func()

	mu sync.Mutex
	// succeeded has the start and the end of each successful call.
	succeeded [][2]time.Time
}

func (m *machines) startWriting() *steadyWriter {
	w := &steadyWriter{}
	w.end = repeatCalls(m.t, func() {
		start := time.Now()
		if _, err := callWithin(looseBound, m.api.ConfigMaps.UpdateConfigMap, configMapWith("steady", start.String(), 0)); err == nil {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.succeeded = append(w.succeeded, [2]time.Time{start, time.Now()})
		}
	})
	return w
}

// firstAfter returns the end of the first successful call that began after the given time, or zero
// if there is none yet.
func (w *steadyWriter) firstAfter(t time.Time) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, call := range w.succeeded {
		if call[0].After(t) {
			return call[1]
		}
	}
	return time.Time{}
}

// stop ends the writes, and returns the longest time without a success since the given time.
func (w *steadyWriter) stop(since time.Time) (longest time.Duration) {
	w.end()
	for _, call := range append(w.succeeded, [2]time.Time{1: time.Now()}) {
		if call[1].After(since) {
			longest, since = max(longest, call[1].Sub(since)), call[1]
		}
	}
	return longest.Round(time.Millisecond)
}

func (r *faultRound) killCoordinator(i int) {
	killServer(r.Cluster, coordinatorName(i))
	r.repair = func() { r.runCoordinator(i) }
}

func (r *faultRound) cutLeaderFrom(hosts ...string) {
	for _, host := range hosts {
		r.net.CutOneWay(machineName(r.leader), host)
		r.net.CutOneWay(host, machineName(r.leader))
	}
	r.repair = func() { r.net.Heal(machineName(r.leader)) }
}

func pauseLeader(r *faultRound) { r.pauseCoordinator(r.leader) }

func (r *faultRound) pauseCoordinator(i int) {
	pid := r.Process(coordinatorName(i)).Pid()
	r.signal(syscall.SIGSTOP, pid)
	r.repair = func() { r.signal(syscall.SIGCONT, pid) }
}

// A lone coordinator extends the leases when it stops. One of three must not, because that would
// delay the next failover.
func stopLeader(r *faultRound) {
	p := r.Process(coordinatorName(r.leader))
	r.signal(syscall.SIGTERM, p.Pid())
	r.during = func() {
		for node, lease := range r.leases() {
			if ttl := lease.GetTtl().AsDuration(); ttl != r.LeaseTTL {
				r.t.Fatalf("the lease of %s lasts %v, want %v", node, ttl, r.LeaseTTL)
			}
		}
		p.Wait(r.t, machinesPatience)
		if !p.cmd.ProcessState.Success() {
			r.t.Errorf("%s has ended with %s", p.Name, p.cmd.ProcessState)
		}
	}
	r.repair = func() { r.runCoordinator(r.leader) }
}

// One agent also restarts while the leader is dead, so it needs the addresses on its disk.
func killOnlyKnownCoordinator(r *faultRound) {
	before := r.leases()
	for i := range 3 {
		killServer(r.Cluster, nodeName(i))
		r.runAgent(i, "--join", r.apiAddress(r.leader))
	}
	r.await("the restarted agents have sessions", func() bool {
		now := r.leases()
		return !slices.ContainsFunc([]int{0, 1, 2}, func(i int) bool { return now[nodeName(i)].GetSession() == before[nodeName(i)].GetSession() })
	})
	r.awaitHealthy()
	r.began = time.Now()
	r.killCoordinator(r.leader)
	killServer(r.Cluster, nodeName(r.followers[0]))
	r.runAgent(r.followers[0])
}

// killTwoOfThree returns when the two start again, and the round's times count from then. The
// survivor is a follower at first, and the leader in the second round.
func killTwoOfThree(r *faultRound) {
	survivor := (r.leader + 2 + r.number) % 3
	victims := []int{(survivor + 1) % 3, (survivor + 2) % 3}
	before := r.fastProcesses()
	if len(before) != 3 {
		r.t.Fatalf("the fast pods have the processes %v, want three", before)
	}
	r.began = time.Now()
	for _, i := range victims {
		killServer(r.Cluster, coordinatorName(i))
	}
	read := func() error {
		_, err := callWithin(looseBound, r.api.ConfigMaps.GetConfigMap, &musterv1.GetConfigMapRequest{Name: "steady"})
		return err
	}
	write := func() error {
		_, err := callWithin(looseBound, r.api.ConfigMaps.UpdateConfigMap, configMapWith("refused", "a", 0))
		return err
	}
	command := func() error {
		_, err := r.Try("get", "pods")
		return err
	}
	noQuorum := func(err error) bool { return err != nil && strings.Contains(err.Error(), "no quorum") }
	r.await("a read fails for lack of a quorum", func() bool { return noQuorum(read()) })
	r.mustBeWithin(6*time.Second, "a read fails for lack of a quorum")
	var calls sync.WaitGroup
	for name, call := range map[string]func() error{"a read": read, "a write": write, "a command": command} {
		calls.Go(func() {
			start := time.Now()
			err := call()
			took := time.Since(start).Round(time.Millisecond)
			r.t.Logf("%s takes %v: %v", name, took, err)
			if !noQuorum(err) || took > pick(r.t, looseBound, 5*time.Second) {
				r.t.Errorf(`%s must fail quickly with "no quorum"`, name)
			}
		})
	}
	calls.Wait()
	time.Sleep(pick(r.t, 0, 2*r.LeaseTTL) - r.elapsed())
	if now := r.fastProcesses(); !slices.Equal(now, before) {
		r.t.Errorf("the fast pods had the processes %v, and have %v", before, now)
	}
	r.began = time.Now()
	for _, i := range victims {
		r.runCoordinator(i)
	}
	r.after = func() {
		r.await("the refused write has had no effect", func() bool {
			_, err := callWithin(looseBound, r.api.ConfigMaps.GetConfigMap, &musterv1.GetConfigMapRequest{Name: "refused"})
			return errors.Is(err, client.ErrNotFound)
		})
	}
}

// One check has notified before the loss, and the target of another one fails in the moment of the
// loss. Both stay Down for the rest of the test.
func powerLeaderOff(r *faultRound) {
	var broken atomic.Bool
	url := r.serveHTTP(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		if broken.Load() || request.URL.Path == "/early" {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	early, late := fmt.Sprint("early-", r.number), fmt.Sprint("late-", r.number)
	const fields = "periodSeconds: 1, timeoutSeconds: 1, alertAfterSeconds: 1,"
	r.Apply(checkManifest(early, fields, url+"/early") + checkManifest(late, fields, url+"/late"))
	r.await("one check has notified, and the other is Up", func() bool {
		targets := pollCall(r.api.Checks.ListCheckTargets, &musterv1.ListCheckTargetsRequest{Filter: &musterv1.CheckTargetFilter{Name: late}})
		return len(r.inbox.alerts("webhook", early)) > 0 && len(targets.GetTargets()) == 1 && stateOf(targets.GetTargets()[0]) == "Up 3/3"
	})
	lost := nodeName(r.leader)
	epoch := r.podInstances()["fenced-"+lost].Epoch

	r.began = time.Now()
	broken.Store(true)
	r.powerOff(r.leader)
	off := time.Now()
	r.during = func() {
		r.await("the fast pod runs elsewhere", func() bool {
			return slices.ContainsFunc(slices.Collect(maps.Values(r.podInstances())), func(p podInstance) bool {
				return !p.Fenced && p.Home == lost && p.Node != lost && p.Ready
			})
		})
		r.mustBeWithin(6*time.Second, "the fast pod runs elsewhere")
		r.awaitFencedPodElsewhere(epoch)
		r.mustBeWithin(r.LeaseTTL+10*time.Second, "the fenced pod runs elsewhere")
		r.mustCountFailoversFromLoss(lost, off)
		r.await("the check that has failed with the leader notifies", func() bool { return len(r.inbox.alerts("webhook", late)) > 0 })
	}
	r.repair = func() { r.powerOn(r.leader) }
}

// awaitFencedPodElsewhere waits until the outside counter of the old leader's machine has a later
// epoch than the given one.
func (r *faultRound) awaitFencedPodElsewhere(epoch int64) {
	r.t.Helper()
	r.await("the fenced pod writes from another machine", func() bool { return slices.Max(r.mustHaveOneWriter(r.counters[r.leader])) > epoch })
}

// mustCountFailoversFromLoss checks the records of the node's two pods. The node has lost its power
// between r.began and off.
func (r *faultRound) mustCountFailoversFromLoss(node string, off time.Time) {
	r.t.Helper()
	type failover struct {
		Pod, From string
		Time      time.Time
		TotalMS   float64 `json:"total_ms"`
	}
	var list struct{ Items []failover }
	r.await("muster get failovers has both pods", func() bool {
		list.Items = nil
		err := r.JSON(&list, "get", "failovers")
		list.Items = slices.DeleteFunc(list.Items, func(f failover) bool {
			return f.From != node || f.Time.Add(time.Duration(f.TotalMS*float64(time.Millisecond))).Before(r.began)
		})
		return err == nil && len(list.Items) == 2
	})
	for _, f := range list.Items {
		r.t.Logf("the failover of %s counts %.0f ms, from %v after the loss", f.Pod, f.TotalMS, f.Time.Sub(r.began).Round(time.Millisecond))
		if f.Time.Sub(off) > pick(r.t, time.Second, 100*time.Millisecond) || r.began.Sub(f.Time) > pick(r.t, looseBound, 2*time.Second) {
			r.t.Error("it must count from the last sign of life before the loss")
		}
	}
}

// mustRepeatAlertsUnchanged checks that each check has had only one alert. Delivery is at least
// once, so it may have come again.
func (m *machines) mustRepeatAlertsUnchanged() {
	m.t.Helper()
	first := map[string]string{}
	for _, body := range m.inbox.bodies("webhook") {
		var message struct {
			Alerts []struct {
				Status, StartsAt string
				Labels           map[string]string
			}
		}
		m.noError(json.Unmarshal([]byte(body), &message))
		for _, a := range message.Alerts {
			check, text := a.Labels["check"], fmt.Sprint(a)
			// The machines and the leader do flap in this test.
			if a.Labels["node"]+a.Labels["coordinator"] != "" || a.Labels["alertname"] == "LeaderFlapping" {
				continue
			}
			first[check] = cmp.Or(first[check], text)
			if text != first[check] || a.Labels["alertname"] != "CheckDown" {
				m.t.Errorf("the webhook has got %s, and first %s", text, first[check])
			}
		}
	}
}

// The clients of all three coordinators ask for the same address until one of them gets it. So the
// paused leader wakes up with a request for an address that it believes to be free.
func contestServiceAddresses(r *faultRound) {
	var mu sync.Mutex
	var next netip.Addr
	given, asked := map[string]string{}, 0
	create := func(machine int) {
		mu.Lock()
		asked++
		service := &musterv1.Service{
			Meta: &musterv1.ObjectMeta{Name: fmt.Sprint("contest-", asked)}, Spec: &musterv1.ServiceSpec{Ports: []*musterv1.ServicePort{{Port: 80}}},
		}
		wanted := next
		if wanted.IsValid() {
			service.Spec.ClusterIp = wanted.String()
		}
		mu.Unlock()
		response, err := callWithin(3*time.Second, musterv1.NewServiceServiceClient(r.direct[machine]).CreateService,
			&musterv1.CreateServiceRequest{Service: service})
		mu.Lock()
		defer mu.Unlock()
		if err == nil {
			given[service.GetMeta().GetName()] = response.GetService().GetSpec().GetClusterIp()
		}
		switch {
		case wanted != next:
		case err == nil:
			next = netip.MustParseAddr(response.GetService().GetSpec().GetClusterIp()).Next()
		case reason.Of(err) == reason.Invalid:
			next = netip.Addr{} // the address is taken or outside of the range, so let the coordinator choose the next one
		}
	}
	awaitMore := func() {
		count := func() int {
			mu.Lock()
			defer mu.Unlock()
			return len(given)
		}
		want := count() + 10
		r.await("ten more Services are created", func() bool { return count() >= want })
	}
	stop := repeatCalls(r.t, func() { create(0) }, func() { create(1) }, func() { create(2) })
	awaitMore()
	r.began = time.Now()
	pauseLeader(r)
	resume := r.repair
	r.during, r.repair = func() {
		awaitMore()
		resume()
		awaitMore()
		stop()
	}, func() {}
	r.after = func() {
		var list *musterv1.ListServicesResponse
		r.await("the Services are listed", func() bool {
			list = pollCall(r.api.Services.ListServices, &musterv1.ListServicesRequest{PageSize: 5000})
			return list != nil
		})
		owners := map[string]string{}
		for _, s := range list.GetServices() {
			name, address := s.GetMeta().GetName(), s.GetSpec().GetClusterIp()
			if owners[address] != "" {
				r.t.Errorf("%s and %s both have the address %s", owners[address], name, address)
			}
			owners[address] = name
		}
		for name, address := range given {
			if owners[address] != name {
				r.t.Errorf("%s was given %s, which now belongs to %q", name, address, owners[address])
			}
		}
		r.t.Logf("%d requests have created %d Services", asked, len(owners))
		r.Muster("delete", "services", "--all")
	}
}

// With etcd 3.7.5, a commit of the database that hangs blocks all reads. No write then reaches
// Raft's log, so Raft keeps its leader.
func freezeLeaderDisk(r *faultRound) {
	r.repair = freezeDisk(r.t.(*testing.T), r.disks[r.leader])
	r.began = time.Now()
}

// freezeDisk blocks all writes to a file system. A shell thaws it when its input ends. So it also
// does that if the test's process is killed.
func freezeDisk(t *testing.T, mountPoint string) (thaw func()) {
	needProgram(t, "fsfreeze")
	const script = `trap '' PIPE; fsfreeze --freeze "$0" || exit; echo; read -r _; fsfreeze --unfreeze "$0"`
	cmd := exec.Command("sh", "-c", script, mountPoint)
	cmd.Stderr, cmd.SysProcAttr = t.Output(), &syscall.SysProcAttr{Setsid: true}
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		t.Fatal(err)
	}
	thaw = sync.OnceFunc(func() {
		if err := errors.Join(in.Close(), cmd.Wait()); err != nil {
			t.Errorf("freeze and thaw the disk: %v", err)
		}
	})
	t.Cleanup(thaw)
	if _, err := bufio.NewReader(out).ReadByte(); err != nil {
		t.Fatal(err)
	}
	return thaw
}

// The store has a reserve, so the fault begins with the large write after which the leader can't
// renew it. The old leader may exit later, when it can't store the writes of the new one.
func fillLeaderDisk(r *faultRound) {
	filler, rest := filepath.Join(r.disks[r.leader], "filler"), filepath.Join(r.disks[r.leader], "rest")
	// Writing all these bytes would stall the other disks too. The command fails for lack of space,
	// and keeps the blocks that it got.
	_ = exec.Command("fallocate", "--length", fmt.Sprint(machineDiskBytes), filler).Run()
	fill(r.t.(*testing.T), rest)
	r.await("the leader's disk is reported as full", func() bool {
		r.began = time.Now()
		pollCall(r.api.ConfigMaps.UpdateConfigMap, configMapWith("ballast", r.began.String()+strings.Repeat("x", 400<<10), 0))
		return slices.ContainsFunc(r.coordinators().GetCoordinators(), func(c *musterv1.Coordinator) bool {
			return c.GetName() == coordinatorName(r.leader) && strings.Contains(c.GetMessage(), "disk is full")
		})
	})
	r.repair = func() {
		r.noError(errors.Join(os.Remove(filler), os.Remove(rest)))
		if r.Process(coordinatorName(r.leader)).exited() {
			r.runCoordinator(r.leader)
		}
	}
}
