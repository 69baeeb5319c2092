package main

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/image"
)

// podPIDs is the agent's default for --pod-pids-limit.
const podPIDs = 8192

// muster runs the agent's image store and runtime in this process, with the defaults of an agent
// that runs as root.
type muster struct{ runtime container.Runtime }

func startMuster(ctx context.Context, j job, daemonCgroup string) (driver, error) {
	if err := os.WriteFile(filepath.Join(daemonCgroup, "cgroup.procs"), []byte("0"), 0); err != nil {
		return nil, err
	}
	argv, note, err := process.SupervisorArgv(j.Dir, nil)
	if err != nil {
		return nil, err
	}
	if note != "" {
		return nil, errors.New("the supervisor is not embedded: use make bench NAME=images")
	}
	groups, err := cgroup.New(cgroup.Config{DataDir: j.Dir, Parent: j.Cgroup})
	if err != nil {
		return nil, err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	store, err := image.New(image.Config{Dir: filepath.Join(j.Dir, "images"), Log: log})
	if err != nil {
		return nil, err
	}
	runtime, err := process.New(ctx, process.Config{
		DataDir: j.Dir, SupervisorArgv: argv, Images: store, UserNamespaces: true, Cgroups: groups, Log: log,
	})
	return muster{runtime}, err
}

func podRef(uid string) container.PodRef { return container.PodRef{UID: uid, Epoch: 1} }

func (muster) daemonPID() int { return os.Getpid() }

func (m muster) pull(ctx context.Context, ref string) (string, error) {
	img, err := m.runtime.Images().Find(ctx, ref, nil)
	if errors.Is(err, container.ErrNotFound) {
		img, err = m.runtime.Images().Pull(ctx, ref, nil, nil)
	}
	return img.ID, err
}

func (m muster) createPod(ctx context.Context) (string, error) {
	pod, err := m.runtime.EnsurePod(ctx, container.PodConfig{
		PodRef: podRef(strings.ToLower(rand.Text())), Namespace: "default", Name: "bench", Hostname: "bench", IP: "127.0.0.1",
		Resolv: "nameserver 127.0.0.1\n", UserNamespace: true, Limits: container.Limits{CPURequest: milliCPU, PIDs: podPIDs},
	})
	return pod.UID, err
}

func (m muster) removePod(ctx context.Context, pod string) error {
	return m.runtime.RemovePod(ctx, podRef(pod))
}

func (m muster) start(ctx context.Context, pod, name, image string, argv ...string) (string, error) {
	c, err := m.runtime.StartContainer(ctx, podRef(pod), container.ContainerConfig{
		Name: name, Image: image, Argv: argv, WorkingDir: "/", TerminationMessagePath: terminationLog,
		Env:    []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
		Limits: container.Limits{MemoryBytes: memoryLimit, CPURequest: milliCPU},
	})
	return string(c.ID), err
}

func (m muster) kill(ctx context.Context, id string) error {
	return m.runtime.StopContainer(ctx, container.ContainerID(id), 0)
}

func (m muster) wait(ctx context.Context, id string) error {
	for {
		select {
		case <-m.runtime.Changes():
		case <-ctx.Done():
			return ctx.Err()
		}
		list, err := m.runtime.List(ctx)
		if err != nil {
			return err
		}
		for _, pod := range list.Pods {
			for _, c := range pod.Containers {
				if string(c.ID) == id && !c.Running {
					return checkExit(c.ExitCode)
				}
			}
		}
	}
}

func (m muster) exec(ctx context.Context, id string, argv ...string) error {
	r, err := m.runtime.Exec(ctx, container.ContainerID(id), container.ExecConfig{Argv: argv})
	return errors.Join(err, checkExit(r.ExitCode))
}
