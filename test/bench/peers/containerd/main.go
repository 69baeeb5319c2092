// Command containerd compares the cost of images and containers under muster and under containerd
// with runc, for "make bench NAME=images".
// It needs root. docs/reference/performance.md has the results. It is a separate module, so that
// muster does not depend on the CRI client.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/agent/container/cgroup"
)

// jobCommand is the first argument of a child process. The second argument is the child's job,
// encoded as JSON.
const jobCommand = "job"

// A job is one benchmark of one runtime.
type job struct {
	Runtime, Benchmark string
	// Dir is the runtime's data directory. The benchmarks share it, but each repetition (see
	// --rounds) gets a new one.
	Dir string
	// Cgroup is the path of the cgroup that contains the runtime and its containers. The same path
	// is used in every cgroup hierarchy.
	Cgroup string
	// Registry is the address of the image registry, as HOST:PORT.
	Registry string
}

func (j job) image(name string) string { return j.Registry + "/" + name + ":1" }

func main() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	var err error
	if len(os.Args) == 3 && os.Args[1] == jobCommand {
		err = runJob(ctx, os.Args[2])
	} else {
		err = run(ctx)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench-images:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	images := pflag.String("images", ".cache/images", "the output directory of internal/tools/images/build.sh")
	parent := pflag.String("dir", "/var/tmp", "where the runtimes keep their data, about 1 GB per round")
	rounds := pflag.Int("rounds", 5, "how often to run each benchmark")
	only := pflag.StringSlice("benchmarks", []string{"pull", "container", "exec", "memory"}, "the benchmarks to run")
	sides := pflag.StringSlice("runtimes", []string{"muster", "containerd"}, "the runtimes to measure")
	document := pflag.String("write", "", "replace the table in this file")
	pflag.Parse()
	switch {
	case os.Geteuid() != 0:
		return errors.New("must run as root")
	case *rounds < 1:
		return errors.New("--rounds: must be at least 1")
	case slices.Index(*only, "pull") > 0:
		return errors.New("--benchmarks: pull needs an empty store, so it must be first")
	}
	setup, err := describeSetup(ctx, *rounds, *parent)
	if err != nil {
		return err
	}

	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	j := job{Registry: server.Listener.Addr().String()}
	for _, image := range []string{"pause", "nginx", "postgres"} {
		if err := push(ctx, filepath.Join(*images, image+".tar"), j.image(image)); err != nil {
			return fmt.Errorf("push %s: %w", image, err)
		}
	}
	dir, err := os.MkdirTemp(*parent, "muster-bench-")
	if err != nil {
		return err
	}
	// Remove the data only at the end. On ext4, recent deletions slow down the creation of files.
	defer os.RemoveAll(dir)
	if err := os.Chmod(dir, 0o711); err != nil {
		return err
	}
	j.Cgroup = "/" + filepath.Base(dir)

	var results table
	for round := range *rounds {
		for _, j.Benchmark = range *only {
			for _, j.Runtime = range *sides {
				fmt.Fprintf(os.Stderr, "round %d: %s, %s\n", round+1, j.Benchmark, j.Runtime)
				j.Dir = filepath.Join(dir, fmt.Sprint(j.Runtime, round))
				samples, err := j.spawn(ctx)
				if err != nil {
					return fmt.Errorf("%s of %s: %w", j.Benchmark, j.Runtime, err)
				}
				results.add(j.Runtime, samples)
			}
		}
		slices.Reverse(*sides)
	}
	text := setup + "\n" + results.markdown()
	fmt.Print(text)
	if *document == "" {
		return nil
	}
	return replaceTable(*document, text)
}

func push(ctx context.Context, archive, ref string) error {
	image, err := tarball.ImageFromPath(archive, nil)
	if err != nil {
		return err
	}
	tag, err := name.NewTag(ref)
	if err != nil {
		return err
	}
	return remote.Write(tag, image, remote.WithContext(ctx))
}

// spawn runs the job in new PID and mount namespaces, so that the job leaves no processes or mounts
// behind. The job gets a private /run, because containerd's shims always write there. A shell runs
// as PID 1 to reap orphaned processes.
func (j job) spawn(ctx context.Context) (samples []sample, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	arg, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	script := `mount -t proc proc /proc && mount -t tmpfs tmpfs /run && "$@"; exit $?`
	if j.Runtime == "muster" { // like a real agent, let the kernel delay timers by up to 1 ms (see machine/tuning)
		script = "echo 1000000 >/proc/self/timerslack_ns && " + script
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", script, "sh", self, jobCommand, string(arg))
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS}
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err := errors.Join(err, removeCgroup(j.Cgroup)); err != nil {
		return nil, err
	}
	err = json.Unmarshal(out, &samples)
	return samples, err
}

// removeCgroup removes a cgroup and its children from all hierarchies. runc uses more hierarchies
// than muster.
func removeCgroup(path string) error {
	dirs, err := filepath.Glob("/sys/fs/cgroup/*" + path)
	for _, dir := range append(dirs, "/sys/fs/cgroup"+path) {
		err = errors.Join(err, cgroup.Group{Unified: dir}.Remove(5*time.Second))
	}
	return err
}

// output returns the standard output of a command, without the last newline.
func output(ctx context.Context, argv ...string) (string, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	return strings.TrimSpace(string(out)), err
}
