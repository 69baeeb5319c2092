package manifest

import (
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/utils/ptr"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func mapContainer(m *Mapper, c *spec.Container, isInit bool) {
	m.Field("name", &c.Name)
	m.Field("image", &c.Image)
	m.Field("imagePullPolicy", &c.ImagePullPolicy)
	m.Field("command", &c.Command)
	m.Field("args", &c.Args)
	m.Field("workingDir", &c.WorkingDir)
	m.Field("terminationMessagePath", &c.TerminationMessagePath)
	m.Field("terminationMessagePolicy", &c.TerminationMessagePolicy)
	m.Field("stdin", &c.Stdin)
	m.Field("stdinOnce", &c.StdinOnce)
	m.Field("tty", &c.TTY)
	mapResources(m.Object("resources"), &c.Resources)
	Optional(m, "livenessProbe", &c.Liveness, mapProbe)
	Optional(m, "readinessProbe", &c.Readiness, mapProbe)
	Optional(m, "startupProbe", &c.Startup, mapProbe)
	List(m, "envFrom", &c.EnvFrom, mapEnvFrom)
	Optional(m.Object("lifecycle"), "postStart", &c.PostStart, mapHook)
	Optional(m.Object("lifecycle"), "preStop", &c.PreStop, mapHook)
	m.Object("lifecycle").Field("stopSignal", &c.StopSignal)
	mapEnv(m, &c.Env)
	List(m, "ports", &c.Ports, mapContainerPort)
	List(m, "volumeMounts", &c.Mounts, mapMount)
	mapContainerSecurity(m.Object("securityContext"), &c.Security)
	mapRestartRules(m, c, isInit)

	// muster stores the default values of these fields as empty strings, so add them to the output
	// explicitly.
	m.emit(JSON{"terminationMessagePath": spec.DefaultTerminationMessagePath, "terminationMessagePolicy": spec.TerminationMessageFile})
	if c.Image != "" {
		m.emit(JSON{"imagePullPolicy": c.PullPolicy()})
	}
}

func mapContainerPort(m *Mapper, p *spec.Port) {
	m.Field("name", &p.Name)
	m.Field("containerPort", &p.Number)
	m.Field("protocol", &p.Protocol)
	m.Field("hostPort", &p.HostPort)
}

func mapContainerSecurity(m *Mapper, s *spec.ContainerSecurity) {
	m.Field("runAsUser", &s.RunAsUser)
	m.Field("runAsGroup", &s.RunAsGroup)
	m.Field("runAsNonRoot", &s.RunAsNonRoot)
	m.Field("readOnlyRootFilesystem", &s.ReadOnlyRootFilesystem)
	m.Field("allowPrivilegeEscalation", &s.AllowPrivilegeEscalation)
	mapSeccomp(m, &s.Seccomp)
	mapCapabilities(m.Object("capabilities"), "add", &s.AddCapabilities)
	mapCapabilities(m.Object("capabilities"), "drop", &s.DropCapabilities)
}

// mapCapabilities maps a list of capability names. Like containerd and CRI-O, it also accepts lower
// case.
func mapCapabilities(m *Mapper, field string, names *[]string) {
	if given := *names; m.Field(field, &given) {
		for _, name := range given {
			*names = append(*names, strings.ToUpper(name))
		}
	}
}

func mapRestartRules(m *Mapper, c *spec.Container, isInit bool) {
	m.Field("restartPolicy", &c.RestartPolicy)
	List(m, "restartPolicyRules", &c.RestartRules, func(m *Mapper, r *spec.RestartRule) {
		m.Field("action", &r.Action)
		codes := m.Object("exitCodes")
		operator := ""
		codes.Field("values", &r.ExitCodes)
		if codes.Field("operator", &operator) {
			r.In = operator == "In"
		}
		switch {
		case m.encoding() && r.In:
			codes.emit(JSON{"operator": "In", "values": nil})
		case m.encoding():
			codes.emit(JSON{"operator": "NotIn", "values": nil})
		case isInit && c.RestartPolicy == "":
			// Skip the checks below. This is an init container without a restartPolicy, and
			// validation rejects all of its rules anyway.
		case !m.has("exitCodes"):
			codes.fail("", validation.Required, nil, "must be specified")
		case operator != "In" && operator != "NotIn":
			codes.fail("operator", validation.NotSupported, operator, `supported values: "In", "NotIn"`)
		}
	})
}

func mapResources(m *Mapper, r *spec.Resources) {
	if m.encoding() {
		m.Field("requests", new(m.resourceList(r.Requests)))
		m.Field("limits", new(WithOptional(m.resourceList(r.Limits), JSON{"ephemeral-storage": m.quantity(r.EphemeralStorageLimit, 0)})))
		return
	}
	requests, limits := decodeResourceList(m, "requests", &r.Requests), decodeResourceList(m, "limits", &r.Limits)
	r.EphemeralStorageLimit = m.amount("limits[ephemeral-storage]", limits[corev1.ResourceEphemeralStorage], 0, maxMemory)
	if _, given := requests[corev1.ResourceEphemeralStorage]; given {
		m.decoder.warn(m.path+".requests[ephemeral-storage]", "ignored: placement does not count disk space")
	}
	// Check requests and limits of 0 here. Validation runs after decoding, and can't distinguish 0
	// from an unset value.
	checkZero := func(name corev1.ResourceName, request *int64, limit int64) {
		if q, given := requests[name]; given && q.IsZero() && limit > 0 {
			// The manifest explicitly requests 0. Defaulting treats 0 as unset, and would replace
			// it with the limit. So store 1, the smallest amount that defaulting keeps.
			*request = 1
		}
		if q, given := limits[name]; given && q.IsZero() && *request > 0 {
			m.fail("requests", validation.Invalid, *request, "must be less than or equal to "+string(name)+" limit of 0")
		}
	}
	checkZero(corev1.ResourceCPU, &r.Requests.MilliCPU, r.Limits.MilliCPU)
	checkZero(corev1.ResourceMemory, &r.Requests.MemoryBytes, r.Limits.MemoryBytes)
}

func (p *pass) resourceList(r spec.ResourceList) JSON {
	return nonEmpty(JSON{"cpu": p.quantity(r.MilliCPU, resource.Milli), "memory": p.quantity(r.MemoryBytes, 0)})
}

// decodeResourceList decodes the named field and returns all of its quantities. It also stores the
// CPU and memory amounts in *out.
func decodeResourceList(m *Mapper, field string, out *spec.ResourceList) (given corev1.ResourceList) {
	m.Field(field, &given)
	for _, name := range slices.Sorted(maps.Keys(given)) {
		switch path := field + "[" + string(name) + "]"; name {
		case corev1.ResourceCPU:
			out.MilliCPU = m.amount(path, given[name], resource.Milli, maxMilliCPU)
		case corev1.ResourceMemory:
			out.MemoryBytes = m.amount(path, given[name], 0, maxMemory)
			if q := given[name]; out.MemoryBytes > 0 && q.CmpInt64(out.MemoryBytes) != 0 {
				m.decoder.warn(join(m.path, path), q.String()+` is not a whole number of bytes: "m" means thousandths, and "Mi" mebibytes`)
			}
		case corev1.ResourceEphemeralStorage: // The caller, mapResources, handles this resource.
		default:
			if q := given[name]; !q.IsZero() {
				m.decoder.notBuilt(join(m.path, path))
			}
		}
	}
	return given
}

func mapProbe(m *Mapper, p *spec.Probe) {
	m.seconds("initialDelaySeconds", &p.InitialDelay)
	m.seconds("periodSeconds", &p.Period)
	m.seconds("timeoutSeconds", &p.Timeout)
	m.Field("successThreshold", &p.SuccessThreshold)
	m.Field("failureThreshold", &p.FailureThreshold)
	if grace := ptr.Deref(p.TerminationGrace, 0); m.seconds("terminationGracePeriodSeconds", &grace) {
		p.TerminationGrace = &grace
	}
	Optional(m, "exec", &p.Exec, mapExec)
	Optional(m, "httpGet", &p.HTTP, mapHTTPGet)
	Optional(m, "tcpSocket", &p.TCP, func(m *Mapper, a *spec.TCPAction) {
		m.Field("host", &a.Host)
		m.port("port", &a.Port)
	})
	Optional(m, "grpc", &p.GRPC, func(m *Mapper, a *spec.GRPCAction) {
		m.Field("port", &a.Port)
		m.Field("service", &a.Service)
		m.Field("mode", &a.Mode)
	})
}

func mapHook(m *Mapper, h *spec.Hook) {
	Optional(m, "exec", &h.Exec, mapExec)
	Optional(m, "httpGet", &h.HTTP, mapHTTPGet)
	Optional(m, "sleep", &h.Sleep, func(m *Mapper, a *spec.SleepAction) {
		m.seconds("seconds", &a.Duration)
		m.emit(JSON{"seconds": 0})
	})
}

func mapExec(m *Mapper, a *spec.ExecAction) { m.Field("command", &a.Command) }

func mapHTTPGet(m *Mapper, a *spec.HTTPAction) {
	m.Field("scheme", &a.Scheme)
	m.Field("host", &a.Host)
	m.port("port", &a.Port)
	m.Field("path", &a.Path)
	m.Field("protocol", &a.Protocol)
	List(m, "httpHeaders", &a.Headers, func(m *Mapper, h *spec.Header) {
		m.Field("name", &h.Name)
		m.Field("value", &h.Value)
		m.emit(JSON{"value": ""})
	})
}
