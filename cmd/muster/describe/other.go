package describe

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

func (d *description) node(n *musterv1.Node, pods []*musterv1.Pod, late *musterv1.ProbeLateness) {
	f, s, l := n.GetInfo(), n.GetStatus(), n.GetLease()
	d.meta(n.GetMeta())
	verdict := display.NodeVerdict(s.GetVerdict())
	retired := s.GetCause() == scalein.Cause
	if retired {
		verdict = scalein.Status
	}
	d.line(0, "Verdict", fmt.Sprintf("%s since %s", verdict, timeAndAge(s.GetSince())))
	d.optional(0, "Cause", s.GetCause())
	d.optional(0, "Drain End", display.LocalTime(n.GetDrainEndTime()))
	handlers := output.Map(f.GetCheckHandlers(), func(h musterv1.CheckHandler) string { return wire.Text(h) })
	d.optional(0, "Check Handlers", strings.Join(handlers, ", "))
	if f.GetEphemeral() {
		d.line(0, "Ephemeral", "true")
	}
	if f.GetOutpost() {
		d.line(0, "Outpost", "only probes the targets of checks")
		d.line(0, "Version", f.GetVersion())
		return
	}
	if f.GetCannotStart() != "" {
		d.line(0, diskPressure, "can't start pods: "+f.GetCannotStart())
	}
	d.optional(0, "NetworkUnavailable", f.GetNetworkUnavailable())
	d.optional(0, "NetworkBlocked", display.NetworkBlocked(n))
	if f.GetShuttingDown() && !retired {
		d.line(0, "Shutdown", "node is shutting down")
	}
	d.line(0, "Unschedulable", fmt.Sprint(n.GetUnschedulable()))
	d.line(0, "Taints", display.Taints(n.GetTaints())...)
	session := "down"
	if n.GetSessionUp() {
		session = "up"
	}
	d.line(0, "Session", session)
	d.line(0, "Member", display.OrNone(wire.Text(s.GetMember())))
	d.line(0, "Lease", fmt.Sprintf("%s, %v, session %d", display.LeaseState(l.GetState()), l.GetTtl().AsDuration(), l.GetSession()))
	probes := display.LateProbes(late)
	if late.GetStarted() > 0 {
		probes += fmt.Sprintf(", by at most %v", late.GetMax().AsDuration().Round(time.Millisecond))
	}
	d.line(0, "Late Probes", probes)
	d.line(0, "Address", display.OrNone(f.GetAddress()))
	d.line(0, "Guard", display.OrNone(f.GetGuardAddress()))
	d.line(0, "Gossip", display.OrNone(f.GetGossipAddress()))
	d.line(0, "HTTP", display.OrNone(f.GetHttpAddress()))
	d.line(0, "Pod Network", display.OrNone(cmp.Or(n.GetPodCidr(), f.GetPodNet())))
	d.line(0, "Isolation", display.OrNone(wire.Text(f.GetIsolation())))
	switch {
	case f.GetNoImages() != "":
		d.line(0, "Images", wire.Text(f.GetImages())+": "+f.GetNoImages())
	case len(f.GetNoSpaceFor()) > 0:
		d.line(0, "Images", wire.Text(f.GetImages())+"; no space left for "+strings.Join(f.GetNoSpaceFor(), ", "))
	default:
		d.line(0, "Images", display.OrNone(wire.Text(f.GetImages())))
	}
	if s := f.GetShared(); s.GetLateWrites() {
		d.line(0, "Shared Volumes", s.GetId()+"; with a client cache, so a failover needs --storage-fence-command")
	} else {
		d.optional(0, "Shared Volumes", s.GetId()+excerpt.OneLine(s.GetProblem()))
	}
	d.line(0, "Allocatable", fmt.Sprintf("%s, %d pods", resources(f.GetAllocatable()), f.GetMaxPods()))
	d.line(0, "Requested", requestedText(pods))
	d.line(0, "System", fmt.Sprintf("%s/%s, kernel %s, muster %s", f.GetOs(), f.GetArch(), f.GetKernel(), f.GetVersion()))
	d.line(0, "Boot ID", display.OrNone(f.GetBootId()))
	d.table("Pods", []string{"NAMESPACE", "NAME", "READY", "STATUS", "RESTARTS", "FAILOVER"}, output.Map(pods, func(p *musterv1.Pod) []string {
		return []string{p.GetMeta().GetNamespace(), p.GetMeta().GetName(), display.PodReady(p), display.PodStatus(p), display.PodRestarts(p),
			display.FailoverClass(p.GetFailoverClass())}
	}))
}

func (d *description) deployment(x *musterv1.Deployment) {
	s := x.GetStatus()
	d.meta(x.GetMeta())
	d.line(0, "Selector", display.Selector(x.GetSpec().GetSelector()))
	d.line(0, "Replicas", fmt.Sprintf("%d desired, %d total, %d updated, %d ready, %d available",
		display.Replicas(x), s.GetReplicas(), s.GetUpdatedReplicas(), s.GetReadyReplicas(), s.GetAvailableReplicas()))
	d.rollout(x)
	d.template(x.GetSpec().GetTemplate())
	d.conditions(s.GetConditions())
}

// rollout writes a Deployment's update strategy, revision and restart limit.
func (d *description) rollout(x *musterv1.Deployment) {
	s := x.GetSpec()
	strategy := cmp.Or(wire.Text(s.GetStrategy().GetType()), string(spec.RollingUpdate))
	if s.GetStrategy().GetType() != musterv1.DeploymentStrategy_TYPE_RECREATE {
		strategy += fmt.Sprintf(", %s max unavailable, %s max surge", display.IntOrPercent(s.GetStrategy().GetMaxUnavailable()),
			display.IntOrPercent(s.GetStrategy().GetMaxSurge()))
	}
	d.line(0, "Strategy", strategy)
	if t := s.GetMinReady().AsDuration(); t > 0 {
		d.line(0, "Min Ready", t.String())
	}
	if s.GetPaused() {
		d.line(0, "Paused", "true")
	}
	if n := x.GetStatus().GetRevision(); n > 0 {
		d.line(0, "Revision", fmt.Sprint(n))
	}
	limiter := display.RestartLimiter(x)
	if g, on := display.RestartLimit(x); on {
		limiter += fmt.Sprintf(": liveness restarts at most %d%% of the pods within %v; further restarts wait up to %v", g.Share,
			g.Window, g.ReleaseAfter)
	}
	d.line(0, "Restart Limiter", limiter)
}

func (d *description) statefulSet(x *musterv1.StatefulSet) {
	s, st := x.GetSpec(), x.GetStatus()
	d.meta(x.GetMeta())
	d.line(0, "Selector", display.Selector(s.GetSelector()))
	d.line(0, "Replicas", fmt.Sprintf("%d desired, %d total, %d updated, %d ready, %d available",
		s.GetReplicas(), st.GetReplicas(), st.GetUpdatedReplicas(), st.GetReadyReplicas(), st.GetAvailableReplicas()))
	d.optional(0, "Service", s.GetServiceName())
	d.line(0, "Pod Management", wire.Text(s.GetPodManagementPolicy()))
	strategy := wire.Text(s.GetUpdateStrategy().GetType())
	if n := s.GetUpdateStrategy().GetPartition(); n > 0 {
		strategy += fmt.Sprint(", partition ", n)
	}
	if limit := s.GetUpdateStrategy().GetMaxUnavailable(); limit != nil {
		strategy += ", " + display.IntOrPercent(limit) + " max unavailable"
	}
	d.line(0, "Strategy", strategy)
	d.optional(0, "Revision", st.GetUpdateRevision())
	d.template(s.GetTemplate())
	d.line(0, "Volume Claims", output.Map(s.GetVolumeClaimTemplates(), func(t *musterv1.ClaimTemplate) string {
		return t.GetName() + ": " + spec.Quantity(t.GetSpec().GetStorageBytes()) + ", " + t.GetSpec().GetStorageClassName()
	})...)
}

func (d *description) daemonSet(s *musterv1.DaemonSetSpec) {
	strategy := wire.Text(s.GetUpdateStrategy().GetType())
	if u := s.GetUpdateStrategy(); u.GetType() != musterv1.DaemonSetUpdateStrategy_TYPE_ON_DELETE {
		strategy += fmt.Sprintf(", %s max unavailable, %s max surge",
			display.IntOrPercent(u.GetMaxUnavailable()), display.IntOrPercent(u.GetMaxSurge()))
	}
	d.line(0, "Strategy", strategy)
	d.line(0, "Min Ready", s.GetMinReady().AsDuration().String())
	d.template(s.GetTemplate())
}

func (d *description) job(x *musterv1.Job) {
	s, st := x.GetSpec(), x.GetStatus()
	d.line(0, "Parallelism", fmt.Sprint(s.GetParallelism()))
	d.line(0, "Pods", fmt.Sprintf("%d active (%d ready), %d succeeded, %d failed",
		st.GetActive(), st.GetReady(), st.GetSucceeded(), st.GetFailed()))
	d.optional(0, "Completed Indexes", st.GetCompletedIndexes())
	d.line(0, "Backoff Limit", fmt.Sprint(s.GetBackoffLimit()))
	d.line(0, "State", object.WorkloadState(x))
	d.template(s.GetTemplate())
	d.conditions(st.GetConditions())
}

func (d *description) cronJob(x *musterv1.CronJob) {
	s := x.GetSpec()
	d.line(0, "Concurrency", wire.Text(s.GetConcurrencyPolicy()))
	d.line(0, "State", object.WorkloadState(x))
	if t := x.GetStatus().GetLastSuccessfulTime(); t != nil {
		d.line(0, "Last Success", display.Age(t)+" ago")
	}
	d.optional(0, "Active Jobs", x.GetStatus().GetActive()...)
	d.template(s.GetJobTemplate().GetSpec().GetTemplate())
}

// claimUsers returns the names of the pods that refer to a claim.
func claimUsers(pods []*musterv1.Pod, claim string) (names []string) {
	for _, p := range pods {
		if slices.ContainsFunc(p.GetSpec().GetVolumes(), func(v *musterv1.Volume) bool { return v.GetClaim().GetClaimName() == claim }) {
			names = append(names, p.GetMeta().GetName())
		}
	}
	return names
}

func (d *description) template(t *musterv1.PodTemplate) {
	d.head(0, "Pod Template")
	d.line(1, "Labels", display.Labels(t.GetLabels())...)
	d.optional(1, "Annotations", display.Labels(t.GetAnnotations())...)
	container := func(key string, c *musterv1.Container) {
		d.line(1, key, c.GetName())
		d.optional(2, "Image", c.GetImage())
		d.command(c)
		for _, k := range probesOf(c) {
			d.line(2, k.name, probeText(k.probe))
		}
		d.environment(c)
	}
	for _, c := range t.GetSpec().GetInitContainers() {
		container("Init Container", c)
	}
	for _, c := range t.GetSpec().GetContainers() {
		container("Container", c)
	}
}

// service describes a Service and its endpoints. e may be nil.
func (d *description) service(s *musterv1.Service, e *musterv1.Endpoints) {
	d.meta(s.GetMeta())
	d.line(0, "Selector", display.Labels(s.GetSpec().GetSelector())...)
	m := s.GetMeta()
	d.line(0, "DNS Name", fmt.Sprintf("%s.%s.svc.cluster.local", m.GetName(), m.GetNamespace()))
	in := s.GetSpec()
	d.optional(0, "Type", wire.Text(in.GetType()))
	d.optional(0, "IP", in.GetClusterIp())
	d.optional(0, "External Name", in.GetExternalName())
	for _, p := range in.GetPorts() {
		name := cmp.Or(p.GetName(), "<unset>")
		d.line(0, "Port", fmt.Sprintf("%s  %d/%s", name, p.GetPort(), wire.Text(p.GetProtocol())))
		d.line(0, "TargetPort", fmt.Sprintf("%v/%s", display.Port(p.GetTargetPort()), wire.Text(p.GetProtocol())))
		if p.GetNodePort() != 0 {
			d.line(0, "NodePort", fmt.Sprintf("%s  %d/%s", name, p.GetNodePort(), wire.Text(p.GetProtocol())))
		}
	}
	d.endpoints(e)
	d.optional(0, "Session Affinity", wire.Text(in.GetSessionAffinity()))
	d.optional(0, "External Traffic Policy", wire.Text(in.GetExternalTrafficPolicy()))
	d.optional(0, "Internal Traffic Policy", wire.Text(in.GetInternalTrafficPolicy()))
}

func (d *description) endpoints(e *musterv1.Endpoints) {
	var ready, unready []string
	for _, x := range e.GetEndpoints() {
		text := strings.Join(display.EndpointAddresses(x), ",")
		if x.GetPod() != "" {
			text += fmt.Sprintf(" (pod %s on %s)", x.GetPod(), x.GetNode())
		}
		if x.GetReady() {
			ready = append(ready, text)
		} else {
			unready = append(unready, text)
		}
	}
	d.line(0, "Endpoints", ready...)
	d.optional(0, "Not Ready", unready...)
}

// config describes a ConfigMap or Secret. It prints text values in full. For binary or secret
// values, it prints only the size.
func (d *description) config(m *musterv1.ObjectMeta, texts map[string]string, sizes map[string]int) {
	d.meta(m)
	d.head(0, "Data")
	if len(texts)+len(sizes) == 0 {
		d.b.WriteString("  <none>\n")
	}
	for _, k := range slices.Sorted(maps.Keys(texts)) {
		fmt.Fprintf(&d.b, "  %s:\n", excerpt.OneLine(k))
		for line := range strings.SplitSeq(strings.TrimRight(texts[k], "\n"), "\n") {
			fmt.Fprintf(&d.b, "    %s\n", excerpt.OneLine(line))
		}
	}
	for _, k := range slices.Sorted(maps.Keys(sizes)) {
		fmt.Fprintf(&d.b, "  %s: %d bytes\n", excerpt.OneLine(k), sizes[k])
	}
}

func sizesOf(values map[string][]byte) map[string]int {
	sizes := map[string]int{}
	for k, v := range values {
		sizes[k] = len(v)
	}
	return sizes
}

func (d *description) budget(b *musterv1.PodDisruptionBudget) {
	s, st := b.GetSpec(), b.GetStatus()
	d.meta(b.GetMeta())
	d.line(0, "Min Available", display.IntOrPercent(s.GetMinAvailable()))
	d.line(0, "Max Unavailable", display.IntOrPercent(s.GetMaxUnavailable()))
	selector := "<none> (matches no pods)"
	if s.GetSelector() != nil {
		selector = display.Selector(s.GetSelector())
		if selector == "<none>" {
			selector = "<none> (matches all pods)"
		}
	}
	d.line(0, "Selector", selector)
	d.line(0, "Unhealthy Pods", wire.Text(s.GetUnhealthyPodEvictionPolicy()))
	d.head(0, "Status")
	d.line(1, "Allowed disruptions", fmt.Sprint(st.GetDisruptionsAllowed()))
	d.line(1, "Current", fmt.Sprint(st.GetCurrentHealthy()))
	d.line(1, "Desired", fmt.Sprint(st.GetDesiredHealthy()))
	d.line(1, "Total", fmt.Sprint(st.GetExpectedPods()))
}

// diskPressure is the name of a Kubernetes node condition. It means that pods cannot start because
// of a problem with the node's disk.
const diskPressure = "DiskPressure"

// check writes the targets of a check, and its settings with the names that they have in a
// manifest. pingAddress may be empty.
func (d *description) check(c *musterv1.Check, pingAddress string) {
	d.optional(0, "Uptime Since", display.LocalTime(c.GetStatus().GetUptimeStart()))
	d.line(0, "URLs", c.GetSpec().GetTargets()...)
	d.optional(0, "Ping address", pingAddress)
	if push := c.GetSpec().GetProbe().GetPush(); push != nil {
		d.line(0, "Ping path", fmt.Sprintf("/ping/$(muster get secret %s -n %s -o jsonpath='{.data.token}' | base64 -d)",
			push.GetSecretName(), c.GetMeta().GetNamespace()))
	}
	d.optional(0, "Responder", c.GetResponder())
	d.settings(kind.Check, c)
}

// settings writes the fields of an object's spec. It omits the field "targets", which
// description.check prints separately. Each step of an HTTP check gets its own line.
func (d *description) settings(k *kind.Kind, m kind.Message) {
	// Encode fails for an object from a newer version of muster. Such an object is shown without
	// its settings.
	document, _ := k.Encode(m)
	settings, _ := manifest.Lookup(document, "spec").(manifest.JSON)
	delete(settings, "targets")
	request, _ := settings["http"].(manifest.JSON)
	steps, _ := request["steps"].([]manifest.JSON)
	delete(request, "steps")
	d.head(0, "Settings")
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		d.line(1, name, jsonassert.Text(settings[name]))
	}
	if len(steps) > 0 {
		d.line(0, "Steps", output.Map(steps, stepText)...)
	}
}

// stepText formats a step of an HTTP check, with its name first.
func stepText(step manifest.JSON) string {
	name := jsonassert.Text(step["name"])
	delete(step, "name")
	return name + ": " + jsonassert.Text(step)
}
