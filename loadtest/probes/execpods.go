package probes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/loadtest/harness"
)

const (
	// maxPods limits the number of pods for exec probes. If there are more probes, they share pods.
	maxPods = 100
	// removeTimeout limits the time to remove all pods.
	removeTimeout = time.Minute
	// containerUID is the unprivileged user and group that containers run as.
	containerUID = 65534
)

// execPods are the pods that the load test starts for its exec probes. Each has one container.
type execPods struct {
	dir       string
	argv      []string
	runtime   *process.Runtime
	instances []container.ContainerID
}

func openRuntime(ctx context.Context, dir string, supervisor []string) (*process.Runtime, *cgroup.Manager, error) {
	argv, note, err := process.SupervisorArgv(dir, supervisor)
	if err != nil {
		return nil, nil, err
	}
	groups, err := cgroup.New(cgroup.Config{DataDir: dir})
	if err != nil {
		return nil, nil, err
	}
	r, err := process.New(ctx, process.Config{
		DataDir: dir, SupervisorArgv: argv, Note: note, Cgroups: groups, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		groups.Close()
		return nil, nil, err
	}
	return r, groups, nil
}

// startPods starts one pod per probe, up to maxPods.
func startPods(ctx context.Context, j *EngineJob) (*execPods, error) {
	if err := os.MkdirAll(j.DataDir, 0o711); err != nil { // the previous run removed the directory
		return nil, err
	}
	r, _, err := openRuntime(ctx, j.DataDir, j.Supervisor)
	if err != nil {
		return nil, fmt.Errorf("open the process runtime: %w", err)
	}
	p := &execPods{dir: j.DataDir, argv: j.Supervisor, runtime: r, instances: make([]container.ContainerID, min(j.Targets, maxPods))}
	err = harness.Parallel(ctx, 4, len(p.instances), func(ctx context.Context, i int) error {
		ref := container.PodRef{UID: podUID(i, j.Seed), Epoch: 1}
		name := fmt.Sprintf("pod-%d", i)
		cfg := container.PodConfig{PodRef: ref, Namespace: "loadtest", Name: name, Hostname: name, IP: "127.0.0.1"}
		if _, err := r.EnsurePod(ctx, cfg); err != nil {
			return fmt.Errorf("start pod %s: %w", name, err)
		}
		c, err := r.StartContainer(ctx, ref, container.ContainerConfig{
			Name: "main", Argv: []string{"sleep", "1000000"}, Env: []string{"PATH=" + os.Getenv("PATH")},
			WorkingDir: "/", UID: containerUID, GID: containerUID,
		})
		if err != nil {
			return fmt.Errorf("start pod %s: %w", name, err)
		}
		p.instances[i] = c.ID
		return nil
	})
	if err != nil {
		r.Close()
		return nil, err
	}
	return p, nil
}

// instance returns the container in which probe i runs.
func (p *execPods) instance(i int) container.ContainerID { return p.instances[i%len(p.instances)] }

// cpuTime returns the total CPU time of all supervisors and containers, including probe commands.
// It returns -1 if that is unknown.
func (p *execPods) cpuTime(ctx context.Context) time.Duration {
	sum, err := p.runtime.Overhead(ctx)
	if err != nil {
		return -1
	}
	for _, id := range p.instances {
		u, err := p.runtime.Usage(ctx, id)
		if err != nil || u.CPU < 0 {
			return -1
		}
		sum += u.CPU
	}
	return sum
}

func (p *execPods) close() {
	p.runtime.Close()
	if removePods(p.dir, p.argv) == nil { // on failure, the parent process retries and reports the error
		os.RemoveAll(p.dir)
	}
}

// removePods removes all pods in a data directory, and their cgroups.
func removePods(dir string, supervisor []string) error {
	if _, err := os.Stat(filepath.Join(dir, "pods")); err != nil {
		return nil // no pod was created
	}
	ctx, cancel := context.WithTimeout(context.Background(), removeTimeout)
	defer cancel()
	r, groups, err := openRuntime(ctx, dir, supervisor)
	if err != nil {
		return fmt.Errorf("remove the pods in %s: %w", dir, err)
	}
	defer r.Close()
	list, err := r.List(ctx)
	if err != nil {
		return fmt.Errorf("remove the pods in %s: %w", dir, err)
	}
	removed := harness.Parallel(ctx, 8, len(list.Pods), func(ctx context.Context, i int) error {
		return r.RemovePod(ctx, list.Pods[i].PodRef)
	})
	_, swept := groups.Sweep(func(string) bool { return false }, removeTimeout)
	groups.Close()
	if err := errors.Join(removed, swept); err != nil {
		return fmt.Errorf("remove the pods in %s: %w", dir, err)
	}
	return nil
}
