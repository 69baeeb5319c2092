package spec

import (
	"fmt"
	"path"
	"slices"
	"time"
)

// Annotations that muster reads.
const (
	// AnnotationFailover chooses what happens to a pod when its node is lost. The value is "fast",
	// "fenced" or "stay"; see FailoverClass.
	AnnotationFailover = "muster.dev/failover"
	// AnnotationProbeOverride allows probe durations that are not whole seconds. Semicolons
	// separate the settings of different probes. An example for one probe:
	//
	//	web.liveness: period=200ms timeout=100ms
	AnnotationProbeOverride = "probe.muster.dev/override"
)

// Pod is a group of containers that are placed, run and moved together.
type Pod struct {
	Meta
	// Spec is never nil. Stored pods with equal specs point to the same PodSpec, so call Clone
	// before you change the spec.
	Spec *PodSpec `json:"Spec"`
}

// PodSpec is the desired state of a pod.
//
// When you add a field to PodSpec or to one of its nested types, give it the JSON tag omitzero or
// omitempty. Without the tag, the field would change the TemplateHash of existing templates.
type PodSpec struct {
	// InitContainers run in order before Containers. An init container with RestartPolicy Always is
	// a sidecar. A sidecar keeps running, and the next container starts as soon as the sidecar has
	// started.
	InitContainers []Container `json:"InitContainers,omitempty"`
	Containers     []Container `json:"Containers"`
	Volumes        []Volume    `json:"Volumes"`
	// RestartPolicy is Always by default.
	RestartPolicy RestartPolicy `json:"RestartPolicy"`
	// TerminationGrace is the time between SIGTERM and SIGKILL. It defaults to 30 s and must not be
	// negative.
	TerminationGrace time.Duration `json:"TerminationGrace"`
	// NodeSelector lists labels that the node must have.
	NodeSelector map[string]string `json:"NodeSelector"`
	// ReadinessGates lists additional pod conditions. The pod is Ready only if ContainersReady and
	// all of these conditions are True.
	ReadinessGates []string `json:"ReadinessGates"`
	// Hostname defaults to the pod's name.
	Hostname string `json:"Hostname"`
	// Subdomain is an optional DNS label. The pod's full name is then
	// HOSTNAME.SUBDOMAIN.NAMESPACE.svc.cluster.local.
	Subdomain string `json:"Subdomain,omitzero"`
	// HostAliases lists up to 1024 additional lines for the pod's /etc/hosts.
	HostAliases []HostAlias `json:"HostAliases,omitempty"`
	// HostnameOverride replaces Hostname inside the pod, but not in DNS records. It may contain
	// dots.
	HostnameOverride string `json:"HostnameOverride,omitzero"`
	// SetHostnameAsFQDN makes the fully qualified name the host name inside the pod. It has no
	// effect without a Subdomain.
	SetHostnameAsFQDN bool `json:"SetHostnameAsFQDN,omitzero"`
	// ShareProcessNamespace puts all containers into one PID namespace.
	ShareProcessNamespace bool `json:"ShareProcessNamespace,omitzero"`
	// HostNetwork, HostPID and HostIPC make the pod share the node's network, PID or IPC namespace.
	HostNetwork bool        `json:"HostNetwork,omitzero"`
	HostPID     bool        `json:"HostPID,omitzero"`
	HostIPC     bool        `json:"HostIPC,omitzero"`
	Security    PodSecurity `json:"Security,omitzero"`
	// DNSPolicy is one of the DNS constants; empty means DNSClusterFirst.
	DNSPolicy string `json:"DNSPolicy,omitzero"`
	// DNS extends the resolver configuration that DNSPolicy selects. It may be nil.
	DNS *DNSConfig `json:"DNS,omitzero"`
	// Affinity, Tolerations and TopologySpreadConstraints control placement, together with
	// NodeSelector.
	Affinity                  Affinity           `json:"Affinity,omitzero"`
	Tolerations               []Toleration       `json:"Tolerations,omitempty"`
	TopologySpreadConstraints []SpreadConstraint `json:"TopologySpreadConstraints,omitempty"`
	// ImagePullSecrets lists up to 64 Secrets with registry credentials. They must be in the pod's
	// namespace.
	ImagePullSecrets []string `json:"ImagePullSecrets,omitempty"`
	// ServiceAccountName names the pod's ServiceAccount. If ImagePullSecrets is empty, the pod uses
	// the pull secrets of that account. The empty name means "default".
	ServiceAccountName string `json:"ServiceAccountName,omitzero"`
	// DisableServiceLinks omits the environment variables that describe the namespace's Services.
	// It is the negation of Kubernetes' enableServiceLinks.
	DisableServiceLinks bool `json:"DisableServiceLinks,omitzero"`
	// NodeName pins the pod to one node. If it is empty, the scheduler chooses the node. Unlike in
	// Kubernetes, the named node must also meet all other requirements of the scheduler, such as
	// having enough free resources.
	NodeName string `json:"NodeName,omitzero"`
	// ActiveDeadline limits how long the pod may be active. When it has passed, the pod is stopped
	// and fails. The time counts from the pod's first start, even if the pod has moved to another
	// node since then. Zero means no limit.
	ActiveDeadline time.Duration `json:"ActiveDeadline,omitzero"`
	// HostUsers selects the pod's user namespace. With true, the pod uses the node's namespace.
	// With false, it gets its own. With nil, the node's settings decide.
	HostUsers *bool `json:"HostUsers,omitzero"`
}

// PodSecurity is a pod's security context. Containers may override it with ContainerSecurity.
type PodSecurity struct {
	// RunAsUser and RunAsGroup are the user and group IDs of the pod's processes. If an ID is nil,
	// it comes from the image. A container that runs a program of the host has no image, and uses
	// the node's default.
	RunAsUser  *int64 `json:"RunAsUser"`
	RunAsGroup *int64 `json:"RunAsGroup"`
	// RunAsNonRoot refuses to start a container as user 0.
	RunAsNonRoot bool `json:"RunAsNonRoot"`
	// SupplementalGroups lists up to 64 additional groups of the pod's processes.
	SupplementalGroups []int64 `json:"SupplementalGroups"`
	// FSGroup is the group that owns the pod's emptyDir volumes and claims. It is also added to the
	// supplemental groups.
	FSGroup *int64 `json:"FSGroup"`
	// FSGroupOnRootMismatch is true if the manifest sets fsGroupChangePolicy to OnRootMismatch.
	// Normally the agent changes the group of all files in a claim each time a new pod uses the
	// claim. If this field is true, the agent skips a claim whose top directory already belongs to
	// FSGroup.
	FSGroupOnRootMismatch bool `json:"FSGroupOnRootMismatch,omitzero"`
	// Seccomp is SeccompRuntimeDefault or SeccompUnconfined. An empty value means
	// SeccompUnconfined.
	Seccomp string `json:"Seccomp"`
	// Sysctls are set in this order, in the pod's own namespaces.
	Sysctls []Sysctl `json:"Sysctls,omitempty"`
}

// ContainerSecurity is a container's security context.
type ContainerSecurity struct {
	// RunAsUser and RunAsGroup default to the pod's settings.
	RunAsUser  *int64 `json:"RunAsUser"`
	RunAsGroup *int64 `json:"RunAsGroup"`
	// RunAsNonRoot prevents the container from starting as user 0. It defaults to the pod's
	// setting.
	RunAsNonRoot *bool `json:"RunAsNonRoot"`
	// AddCapabilities and DropCapabilities list capability names without the CAP_ prefix. The name
	// ALL means every capability.
	AddCapabilities  []string `json:"AddCapabilities"`
	DropCapabilities []string `json:"DropCapabilities"`
	// ReadOnlyRootFilesystem makes all paths read-only, except for volumes and the pod's directory.
	// If the container runs a host program, /tmp also stays writable.
	ReadOnlyRootFilesystem bool `json:"ReadOnlyRootFilesystem"`
	// AllowPrivilegeEscalation is false if the container runs with no_new_privs. The default is
	// true on nodes that allow privileged pods, and false on other nodes.
	AllowPrivilegeEscalation *bool `json:"AllowPrivilegeEscalation"`
	// Seccomp is SeccompRuntimeDefault or SeccompUnconfined. It defaults to the pod's setting.
	Seccomp string `json:"Seccomp"`
}

// RestartPolicy defines whether a container is restarted after it exits.
type RestartPolicy string

// The restart policies.
const (
	RestartAlways    RestartPolicy = "Always"
	RestartOnFailure RestartPolicy = "OnFailure"
	RestartNever     RestartPolicy = "Never"
)

// Container describes one container of a pod: a main process and its child processes.
type Container struct {
	// Name is a DNS-1123 label, unique in the pod.
	Name string `json:"Name"`
	// Image is empty if the command runs directly on the host.
	Image string `json:"Image"`
	// ImagePullPolicy is empty if the default applies. The PullPolicy method returns the effective
	// policy.
	ImagePullPolicy PullPolicy `json:"ImagePullPolicy,omitzero"`
	// Command and Args together form the command line. A reference such as $(NAME) is replaced with
	// the value of that variable in Env.
	Command []string `json:"Command"`
	Args    []string `json:"Args"`
	// WorkingDir defaults to the image's working directory, or to "/" if the image does not specify
	// one.
	WorkingDir string `json:"WorkingDir"`
	// EnvFrom lists up to 64 sources of variables. Later sources override earlier ones, and Env
	// overrides them all.
	EnvFrom   []EnvFrom `json:"EnvFrom,omitempty"`
	Env       []EnvVar  `json:"Env"`
	Ports     []Port    `json:"Ports"`
	Resources Resources `json:"Resources"`
	Mounts    []Mount   `json:"Mounts"`
	// Liveness, Readiness and Startup are nil if the container has no such probe.
	Liveness  *Probe `json:"Liveness"`
	Readiness *Probe `json:"Readiness"`
	Startup   *Probe `json:"Startup"`
	// PostStart runs after the container starts. PreStop runs before the container receives the
	// stop signal. Both may be nil.
	PostStart *Hook `json:"PostStart,omitempty"`
	PreStop   *Hook `json:"PreStop,omitempty"`
	// RestartPolicy, if set, overrides the pod's policy.
	RestartPolicy RestartPolicy `json:"RestartPolicy"`
	// RestartRules lists up to 20 rules that take precedence over RestartPolicy. They require
	// RestartPolicy to be set.
	RestartRules []RestartRule     `json:"RestartRules"`
	Security     ContainerSecurity `json:"Security,omitzero"`
	// StopSignal is a name such as "SIGQUIT". It defaults to the image's stop signal, or to SIGTERM
	// if the image does not specify one.
	StopSignal string `json:"StopSignal,omitzero"`
	// TerminationMessagePath is empty if the default, DefaultTerminationMessagePath, applies.
	TerminationMessagePath string `json:"TerminationMessagePath,omitzero"`
	// TerminationMessagePolicy is empty if the default, TerminationMessageFile, applies.
	TerminationMessagePolicy string `json:"TerminationMessagePolicy,omitzero"`
	// Stdin keeps the command's standard input open. TTY connects the command's standard streams to
	// a terminal. StdinOnce has no effect, because muster's clients can't attach to a container. In
	// Kubernetes, it closes the input after the first client has detached.
	Stdin     bool `json:"Stdin,omitzero"`
	StdinOnce bool `json:"StdinOnce,omitzero"`
	TTY       bool `json:"TTY,omitzero"`
}

// Probe returns the container's probe of the given kind, or nil.
func (c *Container) Probe(k ProbeKind) *Probe {
	switch k {
	case Liveness:
		return c.Liveness
	case Readiness:
		return c.Readiness
	case Startup:
		return c.Startup
	}
	return nil
}

// RestartRule triggers a restart when a container exits with certain codes.
type RestartRule struct {
	// Action is ActionRestart or ActionRestartAll.
	Action string `json:"Action"`
	// In is true if the rule applies to the codes in ExitCodes, and false if it applies to all
	// other codes.
	In bool `json:"In"`
	// ExitCodes has at most 255 values.
	ExitCodes []int32 `json:"ExitCodes"`
}

// These are the actions of a RestartRule. ActionRestart restarts only the container that exited.
// ActionRestartAll restarts all containers of the pod.
const (
	ActionRestart    = "Restart"
	ActionRestartAll = "RestartAllContainers"
)

// EnvVar is an environment variable. Its value comes from one of Value, FieldPath, Key and
// Resource.
type EnvVar struct {
	Name  string `json:"Name"`
	Value string `json:"Value"`
	// FieldPath is one of metadata.{name,namespace,uid,labels['…'],annotations['…']},
	// spec.{nodeName,serviceAccountName}, status.{podIP,podIPs,hostIP,hostIPs}.
	FieldPath string       `json:"FieldPath"`
	Key       *KeyRef      `json:"Key,omitzero"`
	Resource  *ResourceRef `json:"Resource,omitzero"`
}

// Port is a declared port of a container.
type Port struct {
	Name string `json:"Name"`
	// Number is the port number, from 1 to 65535.
	Number int32 `json:"Number"`
	// Protocol is TCP (the default) or UDP.
	Protocol string `json:"Protocol"`
	// HostPort is a port on the node that is forwarded to this container port. It is 0 if nothing
	// is forwarded. If the pod sets HostNetwork, HostPort equals Number.
	HostPort int32 `json:"HostPort"`
}

// Resources contains a container's requests and limits. Placement counts the requests against the
// node's allocatable resources.
type Resources struct {
	Requests ResourceList `json:"Requests"`
	Limits   ResourceList `json:"Limits"`
	// EphemeralStorageLimit is the maximum size of the container's logs and writable layer, in
	// bytes, or 0 for no limit. The pod is evicted if the limit is exceeded.
	EphemeralStorageLimit int64 `json:"EphemeralStorageLimit,omitzero"`
}

// ResourceList is an amount of CPU and memory. Zero means unset.
type ResourceList struct {
	// MilliCPU is in thousandths of a core.
	MilliCPU    int64 `json:"MilliCPU"`
	MemoryBytes int64 `json:"MemoryBytes"`
}

// Volume is storage that containers can mount. Exactly one of HostPath, EmptyDir, Files and Claim
// is set.
type Volume struct {
	Name     string `json:"Name"`
	HostPath string `json:"HostPath"`
	// HostPathType is one of "", Directory, DirectoryOrCreate, File, FileOrCreate, Socket,
	// CharDevice, BlockDevice.
	HostPathType string       `json:"HostPathType"`
	EmptyDir     *EmptyDir    `json:"EmptyDir,omitzero"`
	Files        *Files       `json:"Files,omitzero"`
	Claim        *ClaimVolume `json:"Claim,omitzero"`
}

// EmptyDir is a directory that keeps its contents while the pod restarts on the same node. It is
// removed when the pod leaves that node.
type EmptyDir struct {
	// Memory is true if the directory is kept in RAM. Its contents then count against the pod's
	// memory limit.
	Memory bool `json:"Memory"`
	// SizeLimit is the maximum size in bytes, or 0 for no limit. A pod that exceeds the limit is
	// evicted.
	SizeLimit int64 `json:"SizeLimit"`
}

// Mount mounts a volume in a container. On a node without mount namespaces, the volume must be a
// hostPath volume whose path equals Path.
type Mount struct {
	Volume string `json:"Volume"`
	Path   string `json:"Path"`
	// SubPath is relative to the volume's root and must not contain "..".
	SubPath  string `json:"SubPath,omitzero"`
	ReadOnly bool   `json:"ReadOnly"`
}

// FailoverClass defines what happens to a pod when its node is lost.
type FailoverClass string

// The failover classes.
const (
	// Fast pods move immediately and may briefly run twice. This is the default for Deployments.
	Fast FailoverClass = "fast"
	// Fenced pods never run twice: they move only after the old instance is guaranteed to be dead.
	// This is the default for pods without an owner, and for the pods of StatefulSets.
	Fenced FailoverClass = "fenced"
	// Stay pods move only at a user's request. This is the default for pods with data on their
	// node.
	Stay FailoverClass = "stay"
)

// FailoverClass returns the failover class that applies when the pod is next assigned to a node. If
// AnnotationFailover sets a class, the result is that class.
//
// Otherwise the default depends on the pod's owner (OwnerRules.Class), and two rules change it in
// this order. First, Fast becomes Fenced if the pod has a PersistentVolumeClaim. Second, Fenced
// becomes Stay if the pod has a writable hostPath or a NodeName.
//
// A claim of the storage class "local" also changes the default, but a pod's spec does not show the
// storage classes of its claims. Use FailoverClassWith for a pod that may have such a claim.
func (p *Pod) FailoverClass() FailoverClass { return p.FailoverClassWith(false) }

// FailoverClassWith is like FailoverClass. Pass true for localClaim if the pod has a claim of the
// storage class "local". The default is then Stay, because the claim's data is on one node.
func (p *Pod) FailoverClassWith(localClaim bool) FailoverClass {
	switch c := FailoverClass(p.Annotations[AnnotationFailover]); c {
	case Fast, Fenced, Stay:
		return c
	}
	class := p.OwnerRules().Class
	if class == Fast && len(p.Spec.Claims()) > 0 {
		class = Fenced
	}
	if localClaim {
		return Stay
	}
	if class == Fenced && (len(p.Spec.WritableHostPaths()) > 0 || p.Spec.NodeName != "") {
		return Stay
	}
	return class
}

// LocalData describes the data that the pod would lose if it moved to another node: its writable
// hostPath volumes and its emptyDir volumes.
// muster moves a pod with such data only if a user asks for it.
//
// The result is nil unless the pod has the class Stay. By choosing another class, the user has
// declared that the data is shared or unimportant. The result is also nil for a pod with a
// NodeName, because that pod never moves.
func (p *Pod) LocalData() []string {
	if p.FailoverClass() != Stay || p.Spec.NodeName != "" {
		return nil
	}
	all := p.Spec.WritableHostPaths()
	for _, v := range p.Spec.Volumes {
		if v.EmptyDir != nil {
			all = append(all, fmt.Sprintf("the emptyDir %q", v.Name))
		}
	}
	return all
}

// Sidecar reports whether the init container c keeps running alongside the regular containers.
func (c *Container) Sidecar() bool { return c.RestartPolicy == RestartAlways }

// AllContainers returns the init containers followed by the regular containers. The pointers point
// into s.
func (s *PodSpec) AllContainers() []*Container {
	all := make([]*Container, 0, len(s.InitContainers)+len(s.Containers))
	for i := range s.InitContainers {
		all = append(all, &s.InitContainers[i])
	}
	for i := range s.Containers {
		all = append(all, &s.Containers[i])
	}
	return all
}

// eachContainer calls f with every container and its field path. The parameter "at" is the field
// path of s.
func (s *PodSpec) eachContainer(at string, f func(path string, c *Container)) {
	for i := range s.InitContainers {
		f(fmt.Sprintf("%s.initContainers[%d]", at, i), &s.InitContainers[i])
	}
	for i := range s.Containers {
		f(fmt.Sprintf("%s.containers[%d]", at, i), &s.Containers[i])
	}
}

// Container returns the init or regular container with the given name, or nil if there is no such
// container.
func (s *PodSpec) Container(name string) *Container {
	for _, c := range s.AllContainers() {
		if c.Name == name {
			return c
		}
	}
	return nil
}

// Requests returns the CPU and memory that the pod needs on its node. For each resource, this is
// the highest total request of the containers that run at the same time; see Peak.
func (s *PodSpec) Requests() ResourceList {
	return ResourceList{
		MilliCPU:    s.Peak(func(c *Container) int64 { return c.Resources.Requests.MilliCPU }),
		MemoryBytes: s.Peak(func(c *Container) int64 { return c.Resources.Requests.MemoryBytes }),
	}
}

// Peak returns the largest amount of a resource that the pod's containers need at the same time.
// The callback returns the amount for one container. Init containers run one at a time, but
// sidecars keep running together with all later containers.
func (s *PodSpec) Peak(of func(*Container) int64) int64 {
	var highest, sum int64
	for i := range s.InitContainers {
		c := &s.InitContainers[i]
		highest = max(highest, sum+of(c))
		if c.Sidecar() {
			sum += of(c)
		}
	}
	for i := range s.Containers {
		sum += of(&s.Containers[i])
	}
	return max(highest, sum)
}

// Kubernetes' quality of service classes.
const (
	QOSGuaranteed = "Guaranteed"
	QOSBurstable  = "Burstable"
	QOSBestEffort = "BestEffort"
)

// QOSClass returns the class of a pod after defaulting. It is QOSGuaranteed if every container has
// limits for CPU and memory that equal its requests, and QOSBestEffort if no container has a
// request or a limit.
func (s *PodSpec) QOSClass() string {
	guaranteed, bestEffort := true, true
	for _, c := range s.AllContainers() {
		requests, limits := c.Resources.Requests, c.Resources.Limits
		guaranteed = guaranteed && requests == limits && limits.MilliCPU > 0 && limits.MemoryBytes > 0
		bestEffort = bestEffort && requests == limits && limits == ResourceList{}
	}
	switch {
	case guaranteed:
		return QOSGuaranteed
	case bestEffort:
		return QOSBestEffort
	}
	return QOSBurstable
}

// HostPort is a port of the node.
type HostPort struct {
	// Protocol is TCP or UDP.
	Protocol string
	Number   int32
}

// HostPorts returns the host ports that the pod reserves on its node.
func (s *PodSpec) HostPorts() (all []HostPort) {
	for _, c := range s.AllContainers() {
		for _, p := range c.Ports {
			if p.HostPort != 0 {
				all = append(all, HostPort{Protocol: p.Protocol, Number: p.HostPort})
			}
		}
	}
	return all
}

// Ports returns the ports that the pod's containers declare, in a new slice.
func (s *PodSpec) Ports() (all []Port) {
	for _, c := range s.AllContainers() {
		all = append(all, c.Ports...)
	}
	return all
}

// NeedsMounts reports whether the pod needs a mount namespace. This is the case if any container
// must see a different file system than the node does.
func (s *PodSpec) NeedsMounts() bool {
	for _, c := range s.AllContainers() {
		if c.Security.ReadOnlyRootFilesystem {
			return true
		}
		for _, m := range c.Mounts {
			at := slices.IndexFunc(s.Volumes, func(v Volume) bool { return v.Name == m.Volume })
			hasOtherPathOnNode := at >= 0 && path.Clean(s.Volumes[at].HostPath) != path.Clean(m.Path)
			if m.ReadOnly || m.SubPath != "" || hasOtherPathOnNode {
				return true
			}
		}
	}
	return false
}

// NeedsRoot returns the path of the first field that requires the agent to run as root, or "" if
// there is none.
func (s *PodSpec) NeedsRoot() string {
	switch {
	case s.ShareProcessNamespace:
		return "spec.shareProcessNamespace"
	case s.HostIPC:
		return "spec.hostIPC"
	case len(s.Security.Sysctls) > 0:
		return "spec.securityContext.sysctls"
	}
	for i, v := range s.Volumes {
		if v.EmptyDir != nil && v.EmptyDir.Memory {
			return fmt.Sprintf("spec.volumes[%d].emptyDir.medium: Memory", i)
		}
	}
	return ""
}

// HostPaths returns the cleaned paths of the pod's hostPath volumes.
func (s *PodSpec) HostPaths() (all []string) {
	for _, v := range s.Volumes {
		if v.HostPath != "" {
			all = append(all, path.Clean(v.HostPath))
		}
	}
	return all
}

// WritableHostPaths returns the paths of the hostPath volumes that at least one container mounts
// without readOnly.
func (s *PodSpec) WritableHostPaths() (all []string) {
	for _, v := range s.Volumes {
		writes := func(m Mount) bool { return m.Volume == v.Name && !m.ReadOnly }
		if v.HostPath != "" && slices.ContainsFunc(s.AllContainers(), func(c *Container) bool { return slices.ContainsFunc(c.Mounts, writes) }) {
			all = append(all, v.HostPath)
		}
	}
	return all
}

// HasImage reports whether any container specifies an image.
func (s *PodSpec) HasImage() bool {
	return slices.ContainsFunc(s.AllContainers(), func(c *Container) bool { return c.Image != "" })
}
