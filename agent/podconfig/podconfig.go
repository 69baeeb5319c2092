// Package podconfig turns a pod's spec into what the container runtime needs: the configuration of
// its sandbox and its containers, and the files of its volumes. It follows the kubelet's rules, and
// refuses what the node's settings do not allow. All errors are written for users. The package
// starts nothing and keeps no state per pod: agent/runner decides when a configuration is needed.
//
// Start with [Builder.Sandbox] and [Builder.Container]. environment.go has the variables,
// configs.go the ConfigMaps, Secrets and downward API, image.go the defaults of an image,
// security.go the users and privileges, volumes.go the mounts, limits.go the limits, hostpath.go
// the host paths, and hosts.go the host name and /etc/hosts.
package podconfig

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/volume"
	"github.com/musterhq/muster/internal/model/spec"
)

// Node contains the node's settings and capabilities that shape its pods.
type Node struct {
	// Name is the node's name.
	Name string
	// Path is the value of PATH in containers that run a host program instead of an image.
	Path string
	// RunAsUID and RunAsGID are the default user and group of containers that run a host program
	// instead of an image. Set both to -1 to use the agent's own user.
	RunAsUID, RunAsGID int
	// AllowPrivileged lets pods request privileges (see spec.PodSpec.Privilege) and mount any
	// hostPath.
	AllowPrivileged bool
	// HostPathAllow lists the files and directory trees that pods may mount as a hostPath without
	// AllowPrivileged.
	HostPathAllow []string
	// MissingCapabilities lists the Linux capabilities that this node can't give to containers; see
	// spec.NodeInfo.
	MissingCapabilities []string
	// MusterDirs returns muster's data directories on this machine. Unless AllowPrivileged is true,
	// pods cannot see or mount these directories, and cannot run as the user who owns them.
	// MusterDirs may be nil.
	MusterDirs func() []string
	// ServerStopped reports whether a path in MusterDirs is the data directory of a muster server
	// that is not running. Pods may run as the owner of such a directory if the node can hide the
	// directory from them. ServerStopped may be nil.
	ServerStopped func(dir string) bool
	// HostPolicy restricts the containers that run a host program.
	HostPolicy spec.HostPolicy
	// RefuseImages explains to users why this node refuses images. If it is set, containers that
	// specify an image fail to start, even if their pod was already on the node.
	RefuseImages string
	// Isolation is the runtime's isolation level. With "none", mounts that need a mount namespace
	// are refused.
	Isolation string
	// PodNetwork gives each pod a network namespace.
	PodNetwork bool
	// Capacity is the node's total CPU and memory. Allocatable is the part of Capacity that all
	// pods together may use. If a container has no limit for a resource, the downward API reports
	// the allocatable amount as the container's limit.
	Capacity, Allocatable spec.ResourceList
	// Storage is the allocatable ephemeral storage in bytes. Only the downward API uses it.
	Storage int64
	// AllocatablePIDs is the number of processes and threads that all pods together may have.
	AllocatablePIDs int64
	// PodPIDs limits the number of processes and threads in a pod, up to half of AllocatablePIDs.
	// Zero means no limit.
	PodPIDs int64
	// DNS returns the HOST:PORT of the agent's DNS server, or "" while it is not listening. It may
	// be nil.
	DNS func() string
	// Volumes manages the directories of PersistentVolumeClaims on this node. If it is nil, a
	// container that mounts a claim does not start.
	Volumes *volume.Store
	// Shared manages the directories of the PersistentVolumeClaims that all nodes share. It may be
	// nil.
	Shared *volume.Shared
	// Resolv returns the content of a pod's /etc/resolv.conf. It may be nil.
	Resolv func(*spec.Pod) string
}

// Builder builds the configurations for one node. Set its fields before the first call. Its methods
// are safe for concurrent use.
type Builder struct {
	Node Node
	// RunsImages is false if every container runs a program of the host.
	RunsImages bool
	// HostIP returns the node's current address.
	HostIP func() string

	configs configs
}

// Sandbox returns the configuration of a pod's sandbox. It fails if the pod requests a privilege
// that the node does not allow.
//
// The field IP of the result is the node's address. If the pod gets its own address, the caller
// must replace that field.
// The caller also sets the fields FenceSlot and Inherit.
func (b *Builder) Sandbox(p *spec.Pod, ref container.PodRef) (container.PodConfig, error) {
	if err := b.refusePrivileges(p); err != nil {
		return container.PodConfig{}, err
	}
	s := p.Spec
	cfg := container.PodConfig{
		PodRef: ref, Namespace: p.Namespace, Name: p.Name, Hostname: hostname(p), Grace: s.TerminationGrace, IP: b.HostIP(),
		OwnNetwork: b.Node.PodNetwork && !s.HostNetwork,
		HostPID:    s.HostPID, HostIPC: s.HostIPC, SharePID: s.ShareProcessNamespace,
		Volumes: b.volumes(p), Limits: podLimits(s, b.Node.PodPIDLimit()), UserNamespace: b.userNamespace(p),
	}
	if len(cfg.Hostname) > maxFQDN {
		return cfg, fmt.Errorf("setHostnameAsFQDN: %s has more than %d bytes: shorten hostname or subdomain", cfg.Hostname, maxFQDN)
	}
	if b.Node.Resolv != nil {
		cfg.Resolv = b.Node.Resolv(p)
	}
	var err error
	cfg.Sysctls, err = b.sysctls(p)
	return cfg, err
}

// Pod is a pod whose sandbox exists.
type Pod struct {
	*spec.Pod
	Ref container.PodRef
	IP  string
	// Dirs are the pod's directories on the host.
	Dirs container.Dirs
	// ServiceLinks are the environment variables that describe Services, as "NAME=value".
	ServiceLinks []string
	// Volumes identifies the directories of the pod's PersistentVolumeClaims.
	Volumes []spec.AssignedVolume
}

// Container returns the configuration of one of the pod's containers. img is nil if the container
// runs a host command. skipped lists the envFrom keys that cannot be used as environment variables.
// The caller sets cfg.Attempt.
//
// Container creates a missing hostPath if the volume's type allows that, and prepares the
// directories of claims.
// It changes nothing else on the host.
func (b *Builder) Container(pod Pod, sc *spec.Container, img *container.Image) (
	cfg container.ContainerConfig, skipped []string, err error,
) {
	p := pod.Pod
	if sc.Image != "" && b.Node.RefuseImages != "" {
		return cfg, nil, fmt.Errorf("this node refuses images: %s", b.Node.RefuseImages)
	}
	// Check the privileges again, because the agent's settings may have changed since the sandbox
	// was created. For example, the agent may now run commands directly on the host instead of
	// inside images. A container that runs as root would then be root on the host.
	if err := b.refusePrivileges(p); err != nil {
		return cfg, nil, err
	}
	limits, requests := sc.Resources.Limits, sc.Resources.Requests
	cfg = container.ContainerConfig{
		Stdin: sc.Stdin, TTY: sc.TTY,
		Name: sc.Name, WorkingDir: sc.WorkingDir, OOMScoreAdj: oomScoreAdj(p.Spec, sc, b.Node.Capacity.MemoryBytes),
		Limits:                 container.Limits{MilliCPU: limits.MilliCPU, CPURequest: requests.MilliCPU, MemoryBytes: limits.MemoryBytes},
		TerminationMessagePath: path.Join("/", cmp.Or(sc.TerminationMessagePath, spec.DefaultTerminationMessagePath)),
		FallbackToLogs:         sc.TerminationMessagePolicy == spec.TerminationMessageFallbackToLogs,
	}
	if sc.StopSignal != "" {
		if cfg.StopSignal, err = spec.ParseSignal(sc.StopSignal); err != nil {
			return cfg, nil, fmt.Errorf("lifecycle.stopSignal: %w", err)
		}
	}
	if cfg.Hosts, err = hosts(pod, nodeHosts); err != nil {
		return cfg, nil, err
	}
	env := newEnvironment("MUSTER_POD_DIR=" + container.PodDirInImage)
	if img == nil {
		env = newEnvironment("PATH="+b.Node.Path, "HOME="+pod.Dirs.Home, "TMPDIR="+pod.Dirs.Tmp, "MUSTER_POD_DIR="+pod.Dirs.Pod)
	}
	if skipped, err = b.variables(pod, sc, env); err != nil {
		return cfg, nil, err
	}
	cfg.Env = env.list
	for _, a := range slices.Concat(sc.Command, sc.Args) {
		cfg.Argv = append(cfg.Argv, expand(a, env.get))
	}
	if err := b.applySecurity(p, sc, &cfg); err != nil {
		return cfg, nil, err
	}
	if img == nil {
		err = b.applyHost(&cfg, p, sc)
	} else {
		cfg.Image = img.ID
		err = applyImage(&cfg, p, sc, &img.Config)
	}
	if sc.TTY && !slices.ContainsFunc(cfg.Env, func(v string) bool { return strings.HasPrefix(v, "TERM=") }) {
		cfg.Env = append(cfg.Env, "TERM=xterm") // containerd's default
	}
	mapped := img != nil && b.userNamespace(p)
	if err == nil && mapped {
		err = refuseUnmapped(&cfg)
	}
	if err != nil {
		return cfg, nil, err
	}
	for _, m := range sc.Mounts {
		mount, err := b.mount(pod, m, mapped)
		if err != nil {
			return cfg, nil, err
		}
		cfg.Mounts = append(cfg.Mounts, mount)
	}
	if i := slices.Index(cfg.Env, "HOME="); i >= 0 && img != nil { // like runc, treat an empty value as unset
		user, _ := lookupUser(b.passwd(pod, cfg.Mounts, img), fmt.Sprint(cfg.UID))
		cfg.Env[i] += cmp.Or(user.home, "/")
	}
	return cfg, skipped, nil
}

// applyHost completes cfg for a container that runs a host command instead of an image.
func (b *Builder) applyHost(cfg *container.ContainerConfig, p *spec.Pod, sc *spec.Container) error {
	if len(sc.Command) == 0 {
		return errors.New("no command, and this node does not run images: set command, or start the agent with --images run")
	}
	if what := b.Node.HostPolicy.Refusal(p.Spec.RunAs(), b.RunsImages); what != "" {
		return errors.New("this node refuses " + what)
	}
	env := newEnvironment("HOSTNAME=" + hostname(p))
	env.add(cfg.Env...)
	cfg.Env = env.list
	cfg.WorkingDir = cmp.Or(cfg.WorkingDir, "/")
	return b.applyHostUser(cfg, &p.Spec.Security, &sc.Security)
}
