package agent

import (
	"context"
	"path/filepath"

	"github.com/musterhq/muster/agent/cgroup"
	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/guard"
	"github.com/musterhq/muster/agent/image"
	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/version"
)

// This is the only file that knows the implementation of container.Runtime; lint enforces that.

// supervisorCommand starts the program of the supervisors and the guard. note explains a fallback to a larger program.
type supervisorCommand struct {
	argv []string
	note string
}

func (a *Agent) findSupervisor(dataDir string) (supervisorCommand, error) {
	argv, note, err := process.SupervisorArgv(dataDir, []string{a.cfg.Program, supervisor.Subcommand})
	return supervisorCommand{argv, note}, err
}

// runtimeDeps are the parts that the runtime is built on. flat is nil without a pod network.
type runtimeDeps struct {
	dataDir    string
	supervisor supervisorCommand
	guard      *guard.Client
	flat       *hostgw.Network
	inventory  *inventory
}

// observedStore reports the result of every pull, whether for a pod, ahead of a failover, or for "muster image pull".
type observedStore struct {
	*image.Store
	pulled func(ref string, err error)
}

func (s observedStore) Pull(
	ctx context.Context, ref string, auth []container.DockerConfig, progress func(container.PullProgress),
) (container.Image, error) {
	img, err := s.Store.Pull(ctx, ref, auth, progress)
	s.pulled(ref, err)
	return img, err
}

// newRuntime builds the container runtime. If it runs images, the caller must call runImages, which blocks until its context ends.
func (a *Agent) newRuntime(ctx context.Context, deps runtimeDeps) (_ container.Runtime, runImages func(context.Context) error, _ error) {
	groups, err := cgroup.New(cgroup.Config{DataDir: deps.dataDir})
	if err != nil {
		return nil, nil, err
	}
	for _, c := range groups.Controllers() {
		if c.Why != "" {
			a.cfg.Log.Info("control groups lack a controller", "controller", c.Name, "why", c.Why)
		}
	}
	cfg := process.Config{
		DataDir: deps.dataDir, SupervisorArgv: deps.supervisor.argv, Note: deps.supervisor.note, Version: version.Version,
		Fence: deps.guard, Cgroups: groups, TimerSlack: a.cfg.TimerSlack, UserNamespaces: !a.cfg.AllowPrivilegedPods, Log: a.cfg.Log,
	}
	if deps.flat != nil {
		cfg.Network = deps.flat
	}
	if a.cfg.Images == "" || a.cfg.Images == spec.ImagesRun {
		store, err := image.New(image.Config{
			Dir: filepath.Join(deps.dataDir, "images"), Log: a.cfg.Log, Event: deps.inventory.event,
			RegistryConfig: a.cfg.RegistryConfig, RegistryAuth: a.cfg.RegistryAuth, InsecureRegistries: a.cfg.InsecureRegistries,
		})
		if err != nil {
			return nil, nil, err
		}
		cfg.Images, runImages = observedStore{store, deps.inventory.pulled}, store.Run
	}
	runtime, err := process.New(ctx, cfg)
	if err != nil {
		return nil, nil, err
	}
	return runtime, runImages, nil
}
