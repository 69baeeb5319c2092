package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/cgroup"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/image"
	"github.com/musterhq/muster/agent/image/prepull"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/dirtree"
)

// findSupervisor determines the command line that starts a supervisor, the parent process of a
// pod's containers. The function is in this file because a lint rule lets no other file import the
// implementation of container.Runtime.

func (a *Agent) findSupervisor(context.Context) (err error) {
	a.supervisorArgv, a.supervisorNote, err = process.SupervisorArgv(a.dir.Path(), []string{a.cfg.Program, supervisor.Subcommand})
	return err
}

// dnsProgram returns the executable of the DNS server.
func (a *Agent) dnsProgram() string {
	path, err := process.InstallDNS(a.dir.Path())
	// The agent must start even if the disk is full. So fall back to the agent's own executable,
	// which can also run the DNS server.
	if err != nil {
		a.log.Warn("cannot install the DNS server's binary, so the server needs more memory", "err", err)
		return a.cfg.Program
	}
	return cmp.Or(path, a.cfg.Program)
}

// observedStore is an image store that reports every import, and the result of every pull.
type observedStore struct {
	*image.Store
	pulled   func(ref string, err error)
	imported func(context.Context)
}

// Import updates the inventory before it returns. A script applies its manifests right after an
// import, and their pods would avoid a node that reports the image later than the others.
func (s observedStore) Import(ctx context.Context, archive io.Reader) ([]container.Image, error) {
	images, err := s.Store.Import(ctx, archive)
	s.imported(ctx)
	return images, err
}

func (s observedStore) Pull(
	ctx context.Context, ref string, auth []container.DockerConfig, progress func(container.PullProgress),
) (container.Image, error) {
	img, err := s.Store.Pull(ctx, ref, auth, progress)
	s.pulled(ref, err)
	return img, err
}

// openRuntime builds the container runtime, with an image store unless images are turned off.
func (a *Agent) openRuntime(ctx context.Context) error {
	a.inventory = &inventory{free: a.freeImageBytes, event: a.nodeEvent, changed: a.infoChanged, pullFailed: make(chan struct{}, 1)}
	groups, err := cgroup.New(cgroup.Config{DataDir: a.dir.Path()})
	if err != nil {
		return err
	}
	if err := a.limitPods(groups); err != nil {
		return err
	}
	for _, c := range groups.Controllers() {
		if c.Reason != "" {
			a.log.Info("a cgroup controller is not available", "controller", c.Name, "why", c.Reason)
		}
	}
	if os.Geteuid() == 0 && !groups.Usable() && !a.cfg.NoPods {
		a.log.Warn("no cgroups are available: pods run without CPU, memory and process limits")
	}
	cfg := process.Config{
		DataDir: a.dir.Path(), SupervisorArgv: a.supervisorArgv, Note: a.supervisorNote,
		Fence: a.guard, Cgroups: groups, TimerSlack: a.cfg.TimerSlack, UserNamespaces: !a.cfg.AllowPrivilegedPods, Log: a.log,
	}
	if a.podNet != nil {
		cfg.Network = a.podNet
	}
	if a.cfg.Images == "" || a.cfg.Images == spec.ImagesRun {
		store, err := image.New(image.Config{
			Dir: a.path("images"), Log: a.log, Event: a.nodeEvent,
			RegistryConfig: a.cfg.RegistryConfig, RegistryAuth: a.cfg.RegistryAuth, InsecureRegistries: a.cfg.InsecureRegistries,
		})
		if err != nil {
			return err
		}
		refresh := func(ctx context.Context) { a.inventory.refresh(ctx, store, a.standby.Keeps) }
		cfg.Images = observedStore{Store: store, pulled: a.inventory.pulled, imported: refresh}
		a.runImageStore = store.Run
		a.collectImages = store.CollectIfFull
	}
	runtime, err := process.New(ctx, cfg)
	if err != nil {
		return err
	}
	a.runtime = runtime
	a.podNamespaces = runtime.Networks
	a.onStop(func() { a.runtime.Close() })
	return nil
}

// checkRuntime checks the network and image settings against the features of the runtime.
func (a *Agent) checkRuntime(ctx context.Context) (err error) {
	if a.runtimeInfo, err = a.runtime.Info(ctx); err != nil {
		return err
	}
	if isolation := a.runtimeInfo.Isolation; a.podNet != nil && isolation != container.IsolationFull {
		return fmt.Errorf("network host-gw: the kernel does not allow namespaces for pods (isolation %s): pass --network none", isolation)
	}
	if a.images, err = resolveImages(a.cfg.Images, a.runtime.Images() != nil, a.runtimeInfo.NoImages); err != nil {
		return err
	}
	if a.images.reason != "" {
		a.log.Warn("this node can't run images and refuses pods that have one", "reason", a.images.reason)
	}
	a.standby = prepull.New(a.runtime.Images(), a.nodeEvent, a.log)
	return nil
}

// TryImages tests whether an agent could run images if its data directory were inside the directory
// given as parent. It returns nil if so, and otherwise the reason. The parameter privileged is the
// agent's Config.AllowPrivilegedPods. The test removes all files that it creates.
func TryImages(ctx context.Context, parent string, privileged bool) error {
	dir, err := os.MkdirTemp(parent, ".muster-try-")
	if err != nil {
		return err
	}
	defer dirtree.RemoveAll(dir) //nolint:errcheck // the directory is empty but for the supervisor's binary
	cfg := process.Config{DataDir: dir, UserNamespaces: !privileged, Log: slog.New(slog.DiscardHandler)}
	program, err := os.Executable()
	if err == nil {
		cfg.SupervisorArgv, _, err = process.SupervisorArgv(dir, []string{program, supervisor.Subcommand})
	}
	if err == nil {
		cfg.Images, err = image.New(image.Config{Dir: filepath.Join(dir, "images"), Log: cfg.Log})
	}
	if err != nil {
		return err
	}
	runtime, err := process.New(ctx, cfg)
	if err != nil {
		return err
	}
	defer runtime.Close()
	info, err := runtime.Info(ctx)
	if err == nil && info.NoImages != "" {
		return errors.New(info.NoImages)
	}
	return err
}
