package cluster

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
)

// spawnerEnv is an environment variable that makes the test binary call [spawn] instead of running
// the tests. Its value is a duration, which is passed to [spawn].
const spawnerEnv = "MUSTER_TEST_SPAWN"

func TestMain(m *testing.M) {
	etcdtest.Main()
	if period := os.Getenv(spawnerEnv); period != "" {
		spawn(period)
	}
	os.Exit(m.Run())
}

// spawn runs "true" once per period until stdin is closed. It then prints the number of runs and
// the total CPU time in nanoseconds.
func spawn(period string) {
	d, err := time.ParseDuration(period)
	if err != nil {
		panic(err)
	}
	end := make(chan struct{})
	go func() {
		bufio.NewReader(os.Stdin).ReadByte()
		close(end)
	}()
	tick := time.NewTicker(d)
	for n := 0; ; n++ {
		select {
		case <-tick.C:
			if _, err := exec.Command("true").CombinedOutput(); err != nil {
				panic(err)
			}
		case <-end:
			var self, children syscall.Rusage
			syscall.Getrusage(syscall.RUSAGE_SELF, &self)
			syscall.Getrusage(syscall.RUSAGE_CHILDREN, &children)
			fmt.Println(n, self.Utime.Nano()+self.Stime.Nano()+children.Utime.Nano()+children.Stime.Nano())
			os.Exit(0)
		}
	}
}

// cpuTime returns the total CPU time of the processes, excluding their children.
func cpuTime(t testing.TB, pids []int) (sum time.Duration) {
	t.Helper()
	for _, pid := range pids {
		tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
		for _, f := range tasks {
			b, err := os.ReadFile(f)
			if err != nil {
				continue
			}
			ns, err := strconv.ParseInt(strings.Fields(string(b))[0], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			sum += time.Duration(ns)
		}
	}
	return sum
}

// containerUsage returns the total CPU time of a node's pods, and the PIDs of their processes.
func containerUsage(t *testing.T, m *cgroup.Manager) (sum time.Duration, pids map[int]bool) {
	t.Helper()
	pods, err := m.List()
	if err != nil {
		t.Fatal(err)
	}
	pids = map[int]bool{}
	for _, name := range pods {
		g := m.Pod(name)
		cpu, _, err := g.Usage()
		if err != nil {
			t.Fatal(err)
		}
		sum += cpu
		all, err := g.Processes()
		if err != nil {
			t.Fatal(err)
		}
		for _, pid := range all {
			pids[pid] = true
		}
	}
	return sum, pids
}

// attempts returns the total number of probe attempts. It counts only the attempts since each
// probe's result last changed, so the caller must keep the results stable.
func attempts(c *Cluster) (sum int) {
	c.t.Helper()
	var list struct {
		Items []struct {
			RunLength int `json:"run_length"`
		}
	}
	if err := c.JSON(&list, "get", "probes"); err != nil {
		c.t.Fatal(err)
	}
	for _, p := range list.Items {
		sum += p.RunLength
	}
	return sum
}

func TestAnExecProbeCostsLittleMoreThanItsCommand(t *testing.T) {
	const pods, probes = 110, 3
	const window = 2 * time.Minute
	if rounds(t) < 20 {
		t.Skip("a benchmark of two minutes: make soak runs it")
	}
	c := Start(t, 1)
	probe := func(kind string) string { return kind + ": {exec: {command: [\"true\"]}, periodSeconds: 10}" }
	c.Apply(strings.Replace(sleepers("costly", pods), alwaysReady,
		strings.Join([]string{probe("livenessProbe"), probe("readinessProbe")}, "\n        ")+
			"\n      - name: second\n        command: [sleep, \"1000000\"]\n        "+probe("readinessProbe"), 1))
	c.Eventually(2*time.Minute, "the pods are ready", func() bool { return c.running("app=costly", pods) })
	time.Sleep(10 * time.Second) // let the startup load settle

	spawner := exec.Command(os.Args[0])
	spawner.Env = append(os.Environ(), fmt.Sprintf("%s=%v", spawnerEnv, 10*time.Second/(pods*probes)))
	in, err := spawner.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	var output strings.Builder
	spawner.Stdout = &output
	agent := c.find(func(argv []string) bool {
		return len(argv) > 1 && argv[1] == "agent" && mentions(argv, c.dataDir("node-1"))
	})
	groups, err := cgroup.New(cgroup.Config{DataDir: c.dataDir("node-1")})
	if err != nil {
		t.Fatal(err)
	}
	containersBefore, inside := containerUsage(t, groups)
	if len(agent) != 1 || len(inside) < pods {
		t.Fatalf("found %d agents and %d container processes, want 1 agent and a process per pod", len(agent), len(inside))
	}
	outside := slices.DeleteFunc(c.find(func(argv []string) bool { return mentions(append([]string{""}, argv...), c.dataDir("node-1")) }),
		func(pid int) bool { return inside[pid] || pid == agent[0] })
	agentBefore := cpuTime(t, agent)
	outsideBefore := cpuTime(t, outside)
	counted := attempts(c)
	if err := spawner.Start(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(window)
	in.Close()
	agents := cpuTime(t, agent) - agentBefore
	supervisors := cpuTime(t, outside) - outsideBefore
	done := attempts(c) - counted
	containers, _ := containerUsage(t, groups)
	containers -= containersBefore
	if err := spawner.Wait(); err != nil {
		t.Fatal(err)
	}
	var n, ns int64
	if _, err := fmt.Sscan(output.String(), &n, &ns); err != nil {
		t.Fatal(err)
	}
	if done < 1 || n < 1 {
		t.Fatalf("%d attempts, %d commands", done, n)
	}
	each, alone := (agents+supervisors+containers)/time.Duration(done), time.Duration(ns/n)
	t.Logf("%v per attempt (n=%d): agent %v, supervisors %v (n=%d), containers %v; baseline %v (n=%d); overhead %v",
		each, done, agents/time.Duration(done), supervisors/time.Duration(done), len(outside),
		containers/time.Duration(done), alone, n, each-alone)
	// An exec probe should use at most 20% more CPU time than its command alone, but the test
	// tolerates 100%. A fixed limit would not work, because the cost of starting a command varies
	// by a factor of seven between machines.
	if each > 2*alone {
		t.Errorf("an attempt costs %v, more than twice as much as its command", each)
	}
}

// privateMemory returns the total unshared memory of the processes, in bytes.
func privateMemory(t *testing.T, pids []int) (sum int64) {
	t.Helper()
	for _, pid := range pids {
		b, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(b)) {
			words := strings.Fields(line)
			if strings.HasPrefix(line, "Private_") && len(words) == 3 {
				kib, err := strconv.ParseInt(words[1], 10, 64)
				if err != nil {
					t.Fatal(err)
				}
				sum += kib << 10
			}
		}
	}
	return sum
}

func TestPodCPUAndMemoryOverhead(t *testing.T) {
	if rounds(t) < 20 {
		t.Skip("a benchmark: make soak runs it")
	}
	t.Run("OnTheNodesNetwork", func(t *testing.T) { testCheapPods(t, Start(t, 1)) })
	t.Run("OnAPodNetwork", func(t *testing.T) { testCheapPods(t, Start(t, 1, OnHosts(t, 1))) })
}

func testCheapPods(t *testing.T, c *Cluster) {
	const pods = 100
	own := func(role string) []int {
		return c.find(func(argv []string) bool {
			return len(argv) > 1 && argv[1] == role && mentions(argv, c.dataDir("node-1"))
		})
	}
	agent := own("agent")
	time.Sleep(5 * time.Second)
	idle := cpuTime(t, agent)
	time.Sleep(10 * time.Second)
	before, memory := cpuTime(t, agent), privateMemory(t, agent)
	idle = (before - idle) / 10
	begun := time.Now()
	c.Apply(strings.Replace(sleepers("many", pods), alwaysReady, "", 1))
	for !c.running("app=many", pods) { // poll rarely to avoid distorting the measurement
		if time.Since(begun) > 2*time.Minute {
			t.Fatal("the pods do not run")
		}
		time.Sleep(5 * time.Second)
	}
	supervisors, inits := own("pod"), own("init")
	if len(supervisors) != pods || len(inits) != pods {
		t.Fatalf("%d supervisors and %d inits of %d pods", len(supervisors), len(inits), pods)
	}
	agents := cpuTime(t, agent) - before - time.Duration(float64(idle)*time.Since(begun).Seconds())
	each := (agents + cpuTime(t, supervisors) + cpuTime(t, inits)) / pods
	time.Sleep(20 * time.Second) // wait until memory used during startup is released
	kept := (privateMemory(t, supervisors) + privateMemory(t, inits) + privateMemory(t, agent) - memory) / pods
	t.Logf("per pod: startup CPU without setup %v (agent %v, supervisor %v, init %v); private memory %d KiB (supervisor %d, init %d)",
		each, agents/pods, cpuTime(t, supervisors)/pods, cpuTime(t, inits)/pods, kept>>10,
		privateMemory(t, supervisors)/pods>>10, privateMemory(t, inits)/pods>>10)
	if each > 50*time.Millisecond || kept > 4<<20 {
		t.Errorf("%v and %d bytes a pod, want at most about 10ms and 4 MiB", each, kept)
	}
}
