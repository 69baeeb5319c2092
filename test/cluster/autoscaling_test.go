package cluster

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	fixedMachines = 5
	// In each round, these real and simulated machines come and go. One more real machine takes the
	// name of a lost one.
	scalingRounds, realPerRound, simulatedPerRound = 4, 5, 144
	// lostPrefix begins the name of each machine that does not shut down in order.
	lostPrefix = "lost-"
	// keeperNode has the pods between two rounds.
	keeperNode = lostPrefix + "keeper"
	// apiReplicas is more than the fixed machines that may run that workload.
	apiReplicas = 4
	// podsAtRest counts the pods between two rounds: of writer, web, logs and api.
	podsAtRest = 1 + 2 + 1 + apiReplicas
)

// scalingGroup starts machines from one token, as an autoscaling group does.
type scalingGroup struct {
	*machines
	joinToken   string
	fromOutside grpc.DialOption
	systemd     *fakeSystemd
	freeHosts   []string
	booted      int
	// keeper is the server that now runs keeperNode.
	keeper  string
	writers *Writers
}

func TestOnHostsSixHundredEphemeralMachinesNeedNoCommand(t *testing.T) {
	onlyInSoak(t)
	g := startScalingGroup(t)
	before := g.countRecords()

	// The first round has the real waits, so that each alert has time to begin.
	g.playRound(0)
	time.Sleep(80 * time.Second)
	if n := len(g.groupNodes()); n < simulatedPerRound {
		t.Errorf("only %d nodes are left during their wait", n)
	}
	g.restartCoordinators("MUSTER_COORDINATOR_DELETION_SPEEDUP=120")
	g.awaitDeletions()
	for round := 1; round < scalingRounds; round++ {
		g.playRound(round)
		g.awaitDeletions()
	}

	total := g.booted + scalingRounds*simulatedPerRound
	// These records have their own limits: events, departures and latencies go after some time,
	// revocations when their certificates expire, and failovers beyond the newest 1,000.
	mayGrow := map[string]int{
		"events": 10 * total, "config/departure": 3 * g.booted, "checkseries": 10, "config/node": total, "failovers": 3 * g.booted,
		"alerts": 5, "config": 10, "deployrevisions": scalingRounds,
	}
	g.awaitState("the records of the deleted nodes are gone", func() bool {
		for family, n := range g.countRecords() {
			if n > before[family]+mayGrow[family] {
				t.Logf("%s: %d records, and %d at first", family, n, before[family])
				return false
			}
		}
		return true
	})
	alerts := g.inbox.alerts("", "")
	for _, alert := range alerts {
		if !strings.Contains(alert, " "+lostPrefix) {
			t.Errorf("an alert is about no lost machine: %s", alert)
		}
	}
	if !slices.Contains(alerts, "firing NodeLost "+lostPrefix+"0-0") {
		t.Error("a loss of power has raised no alert")
	}
	for i := range 3 {
		if frozen := g.logged(coordinatorName(i), "failover is frozen", "nodes lost"); len(frozen) > 0 {
			t.Error(frozen)
		}
	}
	t.Logf("%d machines, %d real; %d instances of the fenced pod; alerts: %q\nrecords before: %v\nrecords after: %v",
		total, g.booted, g.instances(), alerts, before, g.countRecords())
}

// startScalingGroup starts the fixed machines and the keeper. The group runs a fenced pod, two
// Deployments, a DaemonSet and a check with eachNode.
func startScalingGroup(t *testing.T) *scalingGroup {
	const hosts = fixedMachines + realPerRound + 2
	g := &scalingGroup{machines: startThreeMachines(t, machinesConfig{spare: hosts - 3, timed: true}), systemd: newFakeSystemd(t)}
	g.repeatCommands = true
	g.fromOutside = (&world{Cluster: g.Cluster}).fromHost(outsideHost)
	g.join = strings.Join([]string{g.apiAddress(0), g.apiAddress(1), g.apiAddress(2)}, ",")
	g.systemd.setState("stopping")
	go io.Copy(io.Discard, g.systemd.socket)
	for i := 3; i < fixedMachines; i++ {
		g.runAgent(i, "--join", g.join, "--token", g.token(), "--labels", "orderly=true")
	}
	for i := fixedMachines; i < hosts; i++ {
		g.freeHosts = append(g.freeHosts, machineName(i))
	}
	g.joinToken = g.token("--ephemeral", "--uses", "200")
	g.keeper = g.boot(keeperNode)
	g.writers = g.NewWriters("counter")
	// In each round, the keeper is lost with all pods of these workloads. Such relapses rightly add
	// up to WorkloadUnavailable.
	const muted = spec.AnnotationAlert + `: "false"`
	mute := strings.NewReplacer("fenced}", "fenced, "+muted+"}", "{name: web}", "{name: web, annotations: {"+muted+"}}")
	g.Apply(strings.Replace(mute.Replace(g.writers.Manifest("writer")), "spec:\n", "spec:\n  nodeSelector: {pool: real}\n", 1))
	inGroup := strings.NewReplacer("    spec:\n", "    spec:\n      nodeSelector: {pool: real}\n")
	g.Apply(inGroup.Replace(mute.Replace(sleepers("web", 2))))
	g.Apply(strings.NewReplacer("Deployment", "DaemonSet", "  replicas: 1\n", "").Replace(inGroup.Replace(sleepers("logs", 1))))
	// This workload sees only orderly shutdowns, so it must raise no alert.
	g.Apply(strings.Replace(sleepers("api", apiReplicas), "    spec:\n", "    spec:\n      nodeSelector: {orderly: \"true\"}\n", 1))
	site := g.serveHTTP(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	g.Apply(fmt.Sprintf(`{apiVersion: muster.dev/v1, kind: Check, metadata: {name: site},
  spec: {targets: [%q], from: {eachNode: true, nodeSelector: {pool: real}}}}`, site))
	g.awaitState("everything is ready", func() bool { return len(g.ReadyNodes()) == fixedMachines+1 && g.running("", podsAtRest) })
	return g
}

// boot starts a real machine with an empty disk, and returns the name of its server.
func (g *scalingGroup) boot(node string) string {
	g.booted++
	server := fmt.Sprint("real-", g.booted)
	g.hostOf[server] = g.freeHosts[0]
	g.freeHosts = g.freeHosts[1:]
	g.noError(os.Mkdir(g.dataDir(server), 0o711)) // otherwise StartAgent creates a token
	labels := fmt.Sprint("pool=real,orderly=", node != keeperNode)
	g.systemd.startAgent(g.Cluster, server, "--node", node, "--token", g.joinToken, "--labels", labels)
	return server
}

// switchOff ends a real machine, and prepares its host for the next one.
func (g *scalingGroup) switchOff(server string) {
	host := g.hostOf[server]
	g.net.Kill(host)
	g.net.Boot(host)
	g.net.Heal(host)
	g.preferForCPU(host)
	g.freeHosts = append(g.freeHosts, host)
}

func (g *scalingGroup) playRound(round int) {
	start := time.Now()
	var servers []string
	for i := range realPerRound {
		servers = append(servers, g.boot(fmt.Sprintf("orderly-real-%d-%d", round, i)))
	}
	daemonsRun := func() bool { return g.running("app=logs", realPerRound+1) }
	g.awaitState("the new machines run the DaemonSet", daemonsRun)
	g.Muster("rollout", "restart", "deployment/api")
	g.Muster("rollout", "status", "deployment/api")
	if pods := g.Muster("get", "pods", "-l", "app=api", "-o", "wide"); !strings.Contains(pods, "orderly-real-") {
		g.t.Errorf("no pod of api is on a machine that will shut down:\n%s", pods)
	}
	var simulation errgroup.Group
	simulation.Go(func() error { return g.simulateRound(round) })

	// A machine that is only cut off keeps running, so only the fence can stop its pod.
	lost, instances := g.keeper, g.instances()
	if round%2 == 0 {
		g.net.Cut(g.hostOf[lost])
	} else {
		g.net.Kill(g.hostOf[lost])
	}
	g.keeper = g.boot(keeperNode)
	g.awaitState("the fenced pod has moved, and a new machine has the lost one's name", func() bool {
		return g.instances() > instances && len(g.logged(g.keeper, "session opened")) > 0 && daemonsRun()
	})
	g.switchOff(lost)

	instances = g.instances()
	for _, server := range servers {
		g.signal(syscall.SIGTERM, g.Process(server).Pid())
	}
	for _, server := range servers {
		g.Process(server).Wait(g.t, time.Minute)
		g.switchOff(server)
	}
	g.await("the fenced pod has moved again", func() bool { return g.instances() > instances })
	g.noError(simulation.Wait())
	g.t.Logf("round %d took %v", round, time.Since(start).Round(time.Second))
}

// instances counts the instances of the fenced pod so far. It fails the test if two have
// overlapped.
func (g *scalingGroup) instances() int {
	epochs, err := g.writers.Epochs()
	g.noError(err)
	return len(epochs)
}

func (g *scalingGroup) groupNodes() []string {
	all := strings.Fields(g.Muster("get", "nodes", "-o", "name"))
	return slices.DeleteFunc(all, func(n string) bool { return strings.Contains(n, "node-") })
}

// awaitState is like await, for a condition that is costly to test.
func (g *scalingGroup) awaitState(what string, cond func() bool) {
	g.t.Helper()
	if !poll(machinesPatience, 2*time.Second, cond) {
		g.t.Fatalf("timed out waiting until: %s", what)
	}
}

func (g *scalingGroup) awaitDeletions() {
	g.awaitState("only the keeper is left", func() bool { return len(g.groupNodes()) == 1 && g.running("", podsAtRest) })
}

// restartCoordinators restarts one coordinator after the other, with an environment variable.
func (g *scalingGroup) restartCoordinators(variable string) {
	for i := range 3 {
		old := g.Process(coordinatorName(i))
		g.signal(syscall.SIGTERM, old.Pid())
		old.Wait(g.t, time.Minute)
		g.await("the leader misses the coordinator", func() bool { return g.coordinators().GetFailuresTolerated() == 0 })
		g.env = []string{variable}
		g.runCoordinator(i)
		g.await("the coordinator is back", func() bool { return g.coordinators().GetFailuresTolerated() == 1 })
	}
}

// countRecords counts the stored records by their family. Revocations and departures are counted
// apart.
func (g *scalingGroup) countRecords() map[string]int {
	file := filepath.Join(g.Dir, rand.Text())
	g.Muster("snapshot", "save", file)
	counts := map[string]int{}
	_, err := snapshot.Read(file, func(r snapshot.Record) error {
		family := r.Family()
		for _, prefix := range []string{"config/node", "config/departure"} {
			if strings.HasPrefix(r.Key, prefix) {
				family = prefix
			}
		}
		counts[family]++
		return nil
	})
	g.noError(err)
	return counts
}

// simulateRound runs the simulated machines of a round. The first two lose power. The next
// three pairs want the same name, so one of each waits until the other is gone.
func (g *scalingGroup) simulateRound(round int) error {
	ctx, cancel := context.WithTimeout(g.t.Context(), 2*machinesPatience)
	defer cancel()
	var running errgroup.Group
	running.SetLimit(16)
	for i := range simulatedPerRound {
		prefix, number := "orderly-", i
		if i < 2 {
			prefix = lostPrefix
		} else if i < 8 {
			number -= i % 2
		}
		m := simulatedMachine{group: g, node: fmt.Sprintf("%s%d-%d", prefix, round, number), address: fmt.Sprintf("198.18.%d.%d", round, i+1)}
		running.Go(func() error { return m.live(ctx) })
	}
	return running.Wait()
}

// simulatedMachine uses the API of agents, but runs no pods. Nothing answers at its address.
type simulatedMachine struct {
	group         *scalingGroup
	node, address string
}

// live joins the cluster, stays until it has a pod CIDR, and leaves.
func (m simulatedMachine) live(ctx context.Context) error {
	token, err := identity.ParseToken(m.group.joinToken)
	if err != nil {
		return err
	}
	key, err := identity.NewKey()
	if err != nil {
		return err
	}
	csr, err := identity.Request(key, m.node)
	if err != nil {
		return err
	}
	request := &agentv1.JoinRequest{TokenId: token.ID, Secret: token.Secret, Node: m.node, Csr: csr, Capability: int32(spec.OwnCapability)}
	var creds *identity.Credentials
	err = m.retry(ctx, identity.JoinTLS(token), func(api agentv1.AgentServiceClient) error {
		joined, err := api.Join(ctx, request)
		if err == nil {
			creds, err = identity.NewCredentials(key, joined.GetCertificate(), joined.GetCa())
		}
		return err
	})
	if err != nil {
		return err
	}
	var holder identity.Holder
	holder.Set(creds.TLS())
	return m.retry(ctx, identity.AgentTLS(&holder, creds.CA), func(api agentv1.AgentServiceClient) error { return m.runSession(ctx, api) })
}

// retry tries one coordinator after the other, until a call succeeds or ctx ends.
func (m simulatedMachine) retry(ctx context.Context, conf *tls.Config, call func(agentv1.AgentServiceClient) error) error {
	for {
		var err error
		for address := range strings.SplitSeq(m.group.join, ",") {
			var conn *grpc.ClientConn
			conn, err = grpc.NewClient("passthrough:///"+address, m.group.fromOutside, grpc.WithTransportCredentials(credentials.NewTLS(conf)))
			if err != nil {
				return err
			}
			err = call(agentv1.NewAgentServiceClient(conn))
			conn.Close()
			if err == nil {
				return nil
			}
		}
		if !wake.Sleep(ctx, 2*time.Second) {
			return fmt.Errorf("machine %s: %w", m.node, err)
		}
	}
}

func (m simulatedMachine) runSession(ctx context.Context, api agentv1.AgentServiceClient) error {
	stream, err := api.Connect(ctx)
	if err != nil {
		return err
	}
	info := &musterv1.NodeInfo{
		Address: m.address, GuardAddress: m.address + ":7704", DataDirId: m.address, BootId: m.address,
		Network: musterv1.NetworkMode_NETWORK_MODE_HOST_GW, Capability: int32(spec.OwnCapability),
	}
	hello := &agentv1.Hello{Node: m.node, DataDirId: m.address, BootId: m.address, Session: time.Now().UnixMicro(), Info: info}
	_ = stream.Send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: hello}}) // Recv returns the error
	if _, err := stream.Recv(); err != nil {
		return err
	}
	powered, powerOff := context.WithCancel(ctx)
	defer powerOff()
	renewals, err := api.Renew(ctx)
	if err != nil {
		return err
	}
	go func() {
		for number := uint64(1); powered.Err() == nil; number++ {
			_ = renewals.Send(&agentv1.RenewRequest{Session: hello.GetSession(), Number: number, Synced: true})
			wake.Sleep(powered, 500*time.Millisecond)
		}
	}()
	for {
		message, err := stream.Recv()
		if err != nil {
			return err
		}
		if message.GetNetwork().GetPodCidr() != "" {
			break
		}
	}
	if strings.HasPrefix(m.node, lostPrefix) {
		powerOff()
		time.Sleep(4 * time.Second) // a connection that ends sooner would show that the machine still runs
		return nil
	}
	info.ShuttingDown = true
	_ = stream.Send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Info{Info: info}})
	_ = stream.CloseSend()
	for {
		if _, err := stream.Recv(); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}
