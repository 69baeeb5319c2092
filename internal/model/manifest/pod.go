package manifest

import (
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

func mapPod(m *Mapper, p *spec.Pod) {
	// Decoding starts with an empty Pod, whose Spec is still nil.
	if p.Spec == nil {
		p.Spec = &spec.PodSpec{}
	}
	mapPodSpec(m.Object("spec"), p.Spec)
	m.Ignore("status")
}

func mapPodSpec(m *Mapper, s *spec.PodSpec) {
	m.Field("restartPolicy", &s.RestartPolicy)
	m.emit(JSON{"restartPolicy": spec.RestartAlways})
	m.Field("hostname", &s.Hostname)
	m.Field("subdomain", &s.Subdomain)
	List(m, "hostAliases", &s.HostAliases, func(m *Mapper, a *spec.HostAlias) {
		m.Field("ip", &a.IP)
		m.Field("hostnames", &a.Hostnames)
	})
	m.Field("hostnameOverride", &s.HostnameOverride)
	m.Field("setHostnameAsFQDN", &s.SetHostnameAsFQDN)
	m.Field("hostNetwork", &s.HostNetwork)
	m.Field("hostPID", &s.HostPID)
	m.Field("hostIPC", &s.HostIPC)
	m.Field("hostUsers", &s.HostUsers)
	m.Field("nodeName", &s.NodeName)
	// Reject an explicit zero here. Validation can't do that, because it treats zero as an unset
	// field.
	if m.seconds("activeDeadlineSeconds", &s.ActiveDeadline) && m.object["activeDeadlineSeconds"] == int64(0) {
		m.fail("activeDeadlineSeconds", validation.Invalid, 0, spec.DeadlineRange)
	}
	m.Field("shareProcessNamespace", &s.ShareProcessNamespace)
	m.Field("dnsPolicy", &s.DNSPolicy)
	Optional(m, "dnsConfig", &s.DNS, mapDNSConfig)
	if enable := !s.DisableServiceLinks; m.Field("enableServiceLinks", &enable) {
		s.DisableServiceLinks = !enable
	}
	// The call of m.Field above omits the value false. Print it anyway, because an absent field
	// would mean true.
	m.emit(JSON{"enableServiceLinks": false})
	mapPullSecrets(m, &s.ImagePullSecrets)
	m.Field("serviceAccountName", &s.ServiceAccountName)
	// Decoding also accepts the deprecated field serviceAccount. As in Kubernetes,
	// serviceAccountName wins if both are set.
	var alias string
	if m.Field("serviceAccount", &alias) && s.ServiceAccountName == "" {
		s.ServiceAccountName = alias
	}
	List(m, "readinessGates", &s.ReadinessGates, func(m *Mapper, gate *string) { m.Field("conditionType", gate) })
	mapPodSecurity(m.Object("securityContext"), &s.Security)
	if !m.seconds("terminationGracePeriodSeconds", &s.TerminationGrace) && !m.encoding() {
		s.TerminationGrace = spec.UnsetGrace
	}
	if s.TerminationGrace == 0 {
		m.emit(JSON{"terminationGracePeriodSeconds": 0})
	}
	List(m, "volumes", &s.Volumes, mapVolume)
	mapPlacement(m, s)
	List(m, "initContainers", &s.InitContainers, func(m *Mapper, c *spec.Container) { mapContainer(m, c, true) })
	List(m, "containers", &s.Containers, func(m *Mapper, c *spec.Container) { mapContainer(m, c, false) })
	m.Ignore("automountServiceAccountToken preemptionPolicy priorityClassName schedulerName")
}

func mapPullSecrets(m *Mapper, names *[]string) {
	List(m, "imagePullSecrets", names, func(m *Mapper, name *string) { m.Field("name", name) })
}

func mapServiceAccount(m *Mapper, a *spec.ServiceAccount) {
	mapPullSecrets(m, &a.ImagePullSecrets)
	m.Ignore("automountServiceAccountToken secrets")
}

func mapDNSConfig(m *Mapper, c *spec.DNSConfig) {
	m.Field("nameservers", &c.Nameservers)
	m.Field("searches", &c.Searches)
	List(m, "options", &c.Options, func(m *Mapper, o *spec.DNSOption) {
		m.Field("name", &o.Name)
		m.Field("value", &o.Value)
	})
}

func mapPodSecurity(m *Mapper, s *spec.PodSecurity) {
	m.Field("runAsUser", &s.RunAsUser)
	m.Field("runAsGroup", &s.RunAsGroup)
	m.Field("runAsNonRoot", &s.RunAsNonRoot)
	m.Field("supplementalGroups", &s.SupplementalGroups)
	m.Field("fsGroup", &s.FSGroup)
	m.choice("fsGroupChangePolicy", &s.FSGroupOnRootMismatch, "OnRootMismatch", "Always")
	List(m, "sysctls", &s.Sysctls, func(m *Mapper, c *spec.Sysctl) {
		m.Field("name", &c.Name)
		m.Field("value", &c.Value)
	})
	mapSeccomp(m, &s.Seccomp)
}

func mapSeccomp(m *Mapper, profileType *string) {
	m.Object("seccompProfile").Field("type", profileType)
	if m.has("seccompProfile") && *profileType == "" {
		m.fail("seccompProfile.type", validation.Required, nil, "type is required when seccompProfile is set")
	}
}
