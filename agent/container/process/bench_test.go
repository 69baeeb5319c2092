package process_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/internal/sys/proc"
)

func ownCPU() time.Duration {
	var ru syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &ru)
	return time.Duration(ru.Utime.Nano() + ru.Stime.Nano())
}

// probedPod is a pod with one container from an image, for BenchmarkExec.
type probedPod struct {
	*server
	// cpu is the CPU time of the probes, in the agent and in the pod's processes.
	cpu time.Duration
}

// helpers returns the supervisor and its children, which are the holder and the init process.
func (p *probedPod) helpers() []proc.Stat {
	pid := p.supervisor().PID
	return slices.DeleteFunc(proc.Stats(), func(s proc.Stat) bool { return s.PID != pid && s.PPID != pid })
}

// podCPU returns the CPU time of the helpers and of all execs that have ended.
func (p *probedPod) podCPU() (total time.Duration) {
	for _, s := range p.helpers() {
		total += s.CPU + s.WaitedCPU
	}
	return total
}

// anonKiB returns the anonymous memory of processes. A shared page is divided among the processes
// that use it.
func anonKiB(b *testing.B, processes []proc.Stat) (total float64) {
	for _, s := range processes {
		text, _ := proc.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", s.PID))
		_, rest, _ := strings.Cut(text, "Pss_Anon:")
		var kib float64
		if _, err := fmt.Sscan(rest, &kib); err != nil {
			b.Fatalf("read the memory of process %d: %v", s.PID, err)
		}
		total += kib
	}
	return total
}

// BenchmarkExec measures the CPU time of the cheapest exec probe in all processes, and the memory
// of a pod's helpers.
// MUSTER_BASELINE_SUPERVISOR can name the file agent/supervisor/embedded/supervisor of another
// build. The two then take turns.
func BenchmarkExec(b *testing.B) {
	programs := map[string]string{"": containertest.BuildSupervisor(b)}
	if path := os.Getenv("MUSTER_BASELINE_SUPERVISOR"); path != "" {
		programs["baseline-"] = path
	}
	pods := map[string]*probedPod{}
	for prefix, path := range programs {
		f := newImageFixture(b, userNamespace, func(c *process.Config) { c.SupervisorArgv = []string{path} })
		p := &probedPod{server: startServer(f)}
		p.cpu = -p.podCPU()
		pods[prefix] = p
	}
	probe := container.ExecConfig{Argv: []string{"/bin/true"}, Timeout: 10 * time.Second}
	for b.Loop() {
		for _, p := range pods {
			before := ownCPU()
			if r, err := p.Exec(b.Context(), p.id, probe); err != nil || r.ExitCode != 0 {
				b.Fatalf("got %+v, %v", r, err)
			}
			p.cpu += ownCPU() - before
		}
	}
	for prefix, p := range pods {
		p.cpu += p.podCPU()
		b.ReportMetric(float64(p.cpu.Microseconds())/float64(b.N), prefix+"CPU-µs/exec")
		b.ReportMetric(anonKiB(b, p.helpers()), prefix+"KiB/pod")
		p.exec(p.id, "sleep 3600 &")
		reapers := slices.DeleteFunc(childrenOf(p.init), func(s proc.Stat) bool { return s.PID == p.pid })
		b.ReportMetric(anonKiB(b, reapers), prefix+"KiB/reaper")
	}
	if baseline := pods["baseline-"]; baseline != nil {
		b.ReportMetric(float64(pods[""].cpu)/float64(baseline.cpu), "CPU/baseline")
	}
}

// BenchmarkUsage measures the cost of sampling all containers on a node with 30 pods.
func BenchmarkUsage(b *testing.B) {
	groups := cgroups(b)
	for name, mode := range map[string]func(*process.Config){
		"Groups":    func(c *process.Config) { c.Cgroups = groups(c.DataDir) },
		"Processes": withoutIsolation,
	} {
		b.Run(name, func(b *testing.B) {
			bench := newFixture(b, mode)
			bench.removeOnCleanup()
			var ids []container.ContainerID
			for range 30 {
				ref := bench.addPod(func(*container.PodConfig) {})
				c, err := bench.StartContainer(bench.ctx, ref, container.ContainerConfig{
					Name: "main", Argv: []string{"/bin/sleep", "3600"}, WorkingDir: "/", UID: -1, GID: -1,
				})
				if err != nil {
					b.Fatal(err)
				}
				ids = append(ids, c.ID)
			}
			before := ownCPU()
			for b.Loop() {
				for _, id := range ids {
					if _, err := bench.Usage(bench.ctx, id); err != nil {
						b.Fatal(err)
					}
				}
				if _, err := bench.Overhead(bench.ctx); err != nil {
					b.Fatal(err)
				}
				bench.DropProcCache()
			}
			b.ReportMetric(float64((ownCPU()-before).Microseconds())/float64(b.N), "agent-µs/op")
		})
	}
}
