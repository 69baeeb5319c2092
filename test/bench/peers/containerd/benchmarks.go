package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/internal/sys/proc"
)

const (
	// repeats is the number of pods or containers that one measurement averages over.
	repeats = 20
	// largePods is how many times a benchmark runs a pod with many containers. A single run takes
	// only 0.2 s with muster, which is too short to measure well.
	largePods = 4
	// settle is how long a benchmark waits for a runtime to finish background work, such as garbage
	// collection.
	settle = 500 * time.Millisecond
	// jobTimeout stops a benchmark that hangs.
	jobTimeout = 10 * time.Minute

	// Every container has these settings.
	memoryLimit    = 256 << 20
	milliCPU       = 1000
	terminationLog = "/dev/termination-log"
)

// A driver provides the operations that both muster and containerd implement. Its methods return
// IDs for images, pods and containers, and later calls take these IDs as arguments.
type driver interface {
	daemonPID() int
	pull(ctx context.Context, ref string) (image string, err error)
	createPod(ctx context.Context) (pod string, err error)
	// removePod also removes the pod's containers.
	removePod(ctx context.Context, pod string) error
	start(ctx context.Context, pod, name, image string, argv ...string) (container string, err error)
	kill(ctx context.Context, container string) error
	// The methods wait and exec return an error if the exit code is not 0.
	wait(ctx context.Context, container string) error
	exec(ctx context.Context, container string, argv ...string) error
}

func checkExit(code int32) error {
	if code != 0 {
		return fmt.Errorf("exit code %d", code)
	}
	return nil
}

// drivers maps the name of a runtime to the function that starts it. The function puts the
// runtime's daemon into the given cgroup v2 directory. No function is needed to stop the runtime:
// it dies with the benchmark's PID namespace.
var drivers = map[string]func(ctx context.Context, j job, daemonCgroup string) (driver, error){
	"muster": startMuster, "containerd": startContainerd,
}

var benchmarks = map[string]func(*bench, context.Context) error{
	"pull": (*bench).measurePull, "container": (*bench).measureContainer, "exec": (*bench).measureExec, "memory": (*bench).measureMemory,
}

type bench struct {
	job
	driver
	group cgroup.Group
	// nginx is the ID of the nginx image. All containers in the benchmarks use this image.
	nginx   string
	samples []sample
}

func runJob(ctx context.Context, arg string) (err error) {
	ctx, cancel := context.WithTimeout(ctx, jobTimeout)
	defer cancel()
	var b bench
	if err := json.Unmarshal([]byte(arg), &b.job); err != nil {
		return err
	}
	start := drivers[b.Runtime]
	measure := benchmarks[b.Benchmark]
	if start == nil || measure == nil {
		return errors.New("unknown runtime or benchmark: see --help")
	}
	mount, err := output(ctx, "findmnt", "-fno", "TARGET", "-t", "cgroup2")
	if err != nil {
		return fmt.Errorf("find the mount of cgroup v2: %w", err)
	}
	dir := mount + b.Cgroup
	b.group = cgroup.Group{Unified: dir, Dirs: map[string]string{cgroup.CPUAcct: dir}}
	if err := errors.Join(os.MkdirAll(dir+"/daemon", 0o755), os.MkdirAll(b.Dir, 0o711)); err != nil {
		return err
	}
	if b.driver, err = start(ctx, b.job, dir+"/daemon"); err != nil {
		return err
	}
	if b.Benchmark != "pull" {
		if b.nginx, err = b.pull(ctx, b.image("nginx")); err != nil {
			return err
		}
		if err := b.runPod(ctx, 3, b.runToExit); err != nil { // warm-up; containerd pulls its sandbox image here
			return err
		}
	}
	syscall.Sync()
	time.Sleep(settle)
	if err := measure(&b, ctx); err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(b.samples)
}

func (b *bench) report(row string, value float64) { b.samples = append(b.samples, sample{row, value}) }

// cost calls f n times, and returns the mean CPU time and elapsed time in milliseconds.
func (b *bench) cost(n int, f func() error) (cpu, elapsed float64, err error) {
	before, _, err := b.group.Usage()
	if err != nil {
		return 0, 0, err
	}
	start := time.Now()
	for range n {
		if err := f(); err != nil {
			return 0, 0, err
		}
	}
	took := time.Since(start)
	time.Sleep(settle)
	after, _, err := b.group.Usage()
	return (after - before).Seconds() * 1000 / float64(n), took.Seconds() * 1000 / float64(n), err
}

func (b *bench) measurePull(ctx context.Context) error {
	cpu, elapsed, err := b.cost(1, func() error {
		_, err := b.pull(ctx, b.image("nginx"))
		if err == nil {
			_, err = b.pull(ctx, b.image("postgres"))
		}
		return err
	})
	if err != nil {
		return err
	}
	out, err := output(ctx, "du", "-sxm", b.Dir)
	if err != nil {
		return err
	}
	var disk float64
	_, err = fmt.Sscan(out, &disk)
	b.report("pull and unpack nginx and PostgreSQL: CPU, s", cpu/1000)
	b.report("pull and unpack: elapsed, s", elapsed/1000)
	b.report("disk for both images, MiB", disk)
	return err
}

// A containerRun starts a container in a pod and waits until the container has exited.
type containerRun func(ctx context.Context, pod, name string) error

func (b *bench) runToExit(ctx context.Context, pod, name string) error {
	id, err := b.start(ctx, pod, name, b.nginx, "true")
	if err != nil {
		return err
	}
	return b.wait(ctx, id)
}

func (b *bench) runAndKill(ctx context.Context, pod, name string) error {
	id, err := b.start(ctx, pod, name, b.nginx, "sleep", "infinity")
	if err != nil {
		return err
	}
	return b.kill(ctx, id)
}

// runPod creates a pod with one container. It then runs n more containers in the pod, one after the
// other, and removes the pod.
func (b *bench) runPod(ctx context.Context, n int, run containerRun) error {
	pod, _, err := b.startIdlePod(ctx)
	if err != nil {
		return err
	}
	for i := range n {
		if err := run(ctx, pod, fmt.Sprint("c", i)); err != nil {
			return err
		}
	}
	return b.removePod(ctx, pod)
}

// measureContainer measures the cost of one container, including its removal. muster removes
// containers only together with their pod, so the benchmark runs whole pods. It compares a pod with
// one container and a pod with many.
func (b *bench) measureContainer(ctx context.Context) error {
	podCPU, podElapsed, podErr := b.cost(repeats, func() error { return b.runPod(ctx, 0, nil) })
	killCPU, killElapsed, killErr := b.cost(largePods, func() error { return b.runPod(ctx, repeats, b.runAndKill) })
	exitCPU, _, exitErr := b.cost(largePods, func() error { return b.runPod(ctx, repeats, b.runToExit) })
	b.report("a pod with one container: CPU, ms", podCPU)
	b.report("one more container, stopped: CPU, ms", (killCPU-podCPU)/repeats)
	b.report("one more container, stopped: elapsed, ms", (killElapsed-podElapsed)/repeats)
	b.report("one more container, exits by itself: CPU, ms", (exitCPU-podCPU)/repeats)
	return errors.Join(podErr, killErr, exitErr)
}

func (b *bench) startIdlePod(ctx context.Context) (pod, container string, err error) {
	if pod, err = b.createPod(ctx); err != nil {
		return "", "", err
	}
	container, err = b.start(ctx, pod, "main", b.nginx, "sleep", "infinity")
	return pod, container, err
}

func (b *bench) measureExec(ctx context.Context) error {
	pod, container, err := b.startIdlePod(ctx)
	if err != nil {
		return err
	}
	time.Sleep(settle)
	exec := func() error { return b.exec(ctx, container, "true") }
	firstCPU, _, firstErr := b.cost(1, exec)
	cpu, elapsed, err := b.cost(5*repeats, exec)
	b.report("a container's first exec of `true`: CPU, ms", firstCPU)
	b.report("each later exec: CPU, ms", cpu)
	b.report("each later exec: elapsed, ms", elapsed)
	return errors.Join(firstErr, err, b.removePod(ctx, pod))
}

func (b *bench) measureMemory(ctx context.Context) error {
	before, err := memory(b.daemonPID(), "Anonymous:")
	if err != nil {
		return err
	}
	measure := func(row string) error {
		time.Sleep(10 * settle)
		daemon, daemonErr := memory(b.daemonPID(), "Anonymous:")
		helpers, err := b.helperMemory()
		b.report(row+": helper processes, MiB", helpers/repeats)
		b.report(row+": with the daemon's growth, MiB", (helpers+daemon-before)/repeats)
		return errors.Join(daemonErr, err)
	}
	var pods, containers [repeats]string
	for i := range repeats {
		if pods[i], containers[i], err = b.startIdlePod(ctx); err != nil {
			return err
		}
	}
	if err := measure("private memory per pod"); err != nil {
		return err
	}
	for _, container := range slices.Repeat(containers[:], 10) {
		if err := b.exec(ctx, container, "true"); err != nil {
			return err
		}
	}
	err = measure("the same after 10 execs")
	for _, pod := range pods {
		err = errors.Join(err, b.removePod(ctx, pod))
	}
	return err
}

// helperMemory returns the private memory of the runtime's helper processes, such as supervisors
// and shims, in MiB. It excludes the daemon and the commands in the containers.
//
// It returns an error if one of the runtime's processes is outside b.group. The benchmarks would
// miss the CPU time of such a process.
func (b *bench) helperMemory() (sum float64, err error) {
	members, err := b.group.Processes()
	if err != nil {
		return 0, err
	}
	for _, pid := range proc.PIDs() {
		switch argv := proc.Cmdline(pid); {
		case pid == 1 || pid == os.Getpid() || len(argv) == 0: // skip the parent shell, this process and zombies
		case !slices.Contains(members, pid):
			return 0, fmt.Errorf("process %q is outside the cgroup", argv)
		case pid != b.daemonPID() && argv[0] != "sleep":
			private, err := memory(pid, "Private_")
			if err != nil {
				return 0, err
			}
			sum += private
		}
	}
	return sum, nil
}

// memory reads /proc/PID/smaps_rollup and adds up the fields whose names start with prefix. The
// result is in MiB.
func memory(pid int, prefix string) (sum float64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
	for line := range strings.Lines(string(text)) {
		var field string
		var kib float64
		if _, err := fmt.Sscan(line, &field, &kib); err == nil && strings.HasPrefix(field, prefix) {
			sum += kib / 1024
		}
	}
	return sum, err
}
