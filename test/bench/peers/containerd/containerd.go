package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	cri "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/musterhq/muster/agent/container/cgroup"
)

// containerdConfig contains the settings that differ from containerd's defaults. The state and the
// socket can stay in /run, because each benchmark has a private /run.
const containerdConfig = `version = 2
root = "%[1]s/root"
[plugins."io.containerd.internal.v1.opt"]
path = "%[1]s/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "%[2]s"
restrict_oom_score_adj = true # works without CAP_SYS_RESOURCE
[plugins."io.containerd.grpc.v1.cri".cni]
conf_dir = "%[1]s/cni"
[plugins."io.containerd.grpc.v1.cri".containerd]
discard_unpacked_layers = true # as muster does
`

// pollInterval is the time between status requests. Polling is needed because containerd 1.6 does
// not send events through the CRI. Each request adds to containerd's CPU time, so the interval is
// long enough that one request usually suffices.
const pollInterval = 150 * time.Millisecond

var namespaces = &cri.NamespaceOption{Network: cri.NamespaceMode_NODE, Pid: cri.NamespaceMode_CONTAINER}

// containerd controls the containerd daemon through the CRI, as the kubelet does. The work of this
// client is not measured.
type containerd struct {
	job     job
	pid     int
	images  cri.ImageServiceClient
	runtime cri.RuntimeServiceClient
	pods    map[string]*cri.PodSandboxConfig
}

func startContainerd(ctx context.Context, j job, daemonCgroup string) (driver, error) {
	config := filepath.Join(j.Dir, "config.toml")
	if err := os.WriteFile(config, fmt.Appendf(nil, containerdConfig, j.Dir, j.image("pause")), 0o600); err != nil {
		return nil, err
	}
	group, err := os.Open(daemonCgroup)
	if err != nil {
		return nil, err
	}
	defer group.Close()
	cmd := exec.CommandContext(ctx, "containerd", "--config", config, "--log-level", "warn")
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd())}
	log, err := os.Create(filepath.Join(j.Dir, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	conn, err := grpc.NewClient("unix:///run/containerd/containerd.sock", grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	c := &containerd{
		job: j, pid: cmd.Process.Pid, images: cri.NewImageServiceClient(conn), runtime: cri.NewRuntimeServiceClient(conn),
		pods: map[string]*cri.PodSandboxConfig{},
	}
	start := time.Now()
	for {
		_, err := c.runtime.Status(ctx, &cri.StatusRequest{})
		if err == nil {
			return c, nil
		}
		if time.Since(start) > time.Minute {
			text, _ := os.ReadFile(log.Name())
			return nil, fmt.Errorf("wait for containerd: %w\n%s", err, text)
		}
		time.Sleep(pollInterval)
	}
}

func (c *containerd) daemonPID() int { return c.pid }

func (c *containerd) pull(ctx context.Context, ref string) (string, error) {
	image := &cri.ImageSpec{Image: ref}
	if status, err := c.images.ImageStatus(ctx, &cri.ImageStatusRequest{Image: image}); err != nil || status.GetImage() != nil {
		return status.GetImage().GetId(), err
	}
	pulled, err := c.images.PullImage(ctx, &cri.PullImageRequest{Image: image})
	return pulled.GetImageRef(), err
}

func (c *containerd) createPod(ctx context.Context) (string, error) {
	uid := rand.Text()
	config := &cri.PodSandboxConfig{
		Metadata:     &cri.PodSandboxMetadata{Name: "bench", Namespace: "default", Uid: uid},
		LogDirectory: filepath.Join(c.job.Dir, "pods", uid),
		DnsConfig:    &cri.DNSConfig{Servers: []string{"127.0.0.1"}},
		Linux: &cri.LinuxPodSandboxConfig{
			CgroupParent:    filepath.Join(c.job.Cgroup, uid),
			SecurityContext: &cri.LinuxSandboxSecurityContext{NamespaceOptions: namespaces},
		},
	}
	if err := os.MkdirAll(config.LogDirectory, 0o700); err != nil {
		return "", err
	}
	pod, err := c.runtime.RunPodSandbox(ctx, &cri.RunPodSandboxRequest{Config: config})
	c.pods[pod.GetPodSandboxId()] = config
	return pod.GetPodSandboxId(), err
}

func (c *containerd) removePod(ctx context.Context, pod string) error {
	_, stopErr := c.runtime.StopPodSandbox(ctx, &cri.StopPodSandboxRequest{PodSandboxId: pod})
	_, err := c.runtime.RemovePodSandbox(ctx, &cri.RemovePodSandboxRequest{PodSandboxId: pod})
	return errors.Join(stopErr, err)
}

func (c *containerd) start(ctx context.Context, pod, name, image string, argv ...string) (string, error) {
	message := filepath.Join(c.pods[pod].LogDirectory, name+".message")
	if err := os.WriteFile(message, nil, 0o600); err != nil {
		return "", err
	}
	config := &cri.ContainerConfig{
		Metadata: &cri.ContainerMetadata{Name: name}, Image: &cri.ImageSpec{Image: image}, Command: argv, LogPath: name + ".log",
		Mounts: []*cri.Mount{{HostPath: message, ContainerPath: terminationLog}},
		Linux: &cri.LinuxContainerConfig{
			Resources: &cri.LinuxContainerResources{MemoryLimitInBytes: memoryLimit, CpuShares: cgroup.Shares(milliCPU)},
			SecurityContext: &cri.LinuxContainerSecurityContext{
				NamespaceOptions: namespaces,
				// The kubelet protects these paths in every unprivileged container.
				MaskedPaths:   []string{"/proc/acpi", "/proc/kcore", "/proc/keys", "/proc/scsi", "/proc/timer_list", "/sys/firmware"},
				ReadonlyPaths: []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"},
			},
		},
	}
	created, err := c.runtime.CreateContainer(ctx, &cri.CreateContainerRequest{PodSandboxId: pod, SandboxConfig: c.pods[pod], Config: config})
	if err != nil {
		return "", err
	}
	_, err = c.runtime.StartContainer(ctx, &cri.StartContainerRequest{ContainerId: created.ContainerId})
	return created.ContainerId, err
}

func (c *containerd) kill(ctx context.Context, id string) error {
	_, err := c.runtime.StopContainer(ctx, &cri.StopContainerRequest{ContainerId: id})
	return err
}

func (c *containerd) wait(ctx context.Context, id string) error {
	for {
		time.Sleep(pollInterval)
		r, err := c.runtime.ContainerStatus(ctx, &cri.ContainerStatusRequest{ContainerId: id})
		if err != nil {
			return err
		}
		if r.Status.State == cri.ContainerState_CONTAINER_EXITED {
			return checkExit(r.Status.ExitCode)
		}
	}
}

func (c *containerd) exec(ctx context.Context, id string, argv ...string) error {
	r, err := c.runtime.ExecSync(ctx, &cri.ExecSyncRequest{ContainerId: id, Cmd: argv})
	return errors.Join(err, checkExit(r.GetExitCode()))
}
