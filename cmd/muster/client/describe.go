package client

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/cli"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/display"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

func describeCommand(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "describe TYPE [NAME…] | TYPE/NAME…", Short: "Show details of objects, including their events",
		Example: "  muster describe pod web\n  muster describe node/node-1 deployment/site",
		RunE:    func(cmd *cobra.Command, args []string) error { return runDescribe(cmd.Context(), o, args) },
	}
	o.objectFlags(cmd, completeObjects(o))
	o.listFlags(cmd)
	return cmd
}

func runDescribe(ctx context.Context, o *options, args []string) error {
	objects, err := parseObjects(args)
	if err != nil {
		return err
	}
	for _, obj := range objects {
		if obj.kind.declared == nil || obj.kind == eventKind {
			return cli.Usagef(`describe does not support %s: use "muster get %s -o yaml"`, obj.kind.plural, obj.kind.plural)
		}
	}
	return o.withClient(ctx, func(ctx context.Context, c *client) error {
		targets, _, err := o.targets(ctx, c, objects, nil, false)
		for i, t := range targets {
			text, err := describe(ctx, c, t)
			if err != nil {
				return err
			}
			if i > 0 {
				text = "\n\n" + text
			}
			if _, err := io.WriteString(o.env.Stdout, text); err != nil {
				return err
			}
		}
		return err
	})
}

func describe(ctx context.Context, c *client, t objectRef) (string, error) {
	var d description
	i, err := t.kind.get(ctx, c, t.namespace, t.name)
	if err != nil {
		return "", t.wrapNotFound(err)
	}
	switch object := i.object.(type) {
	case *musterv1.Pod:
		probes, err := probeStates(ctx, c, t)
		if err != nil {
			return "", err
		}
		d.pod(object, probes)
		if object.GetNode() == "" && object.GetMeta().GetDeleteTime() == nil {
			fits, err := c.placement.ExplainPod(ctx, &musterv1.ExplainPodRequest{Namespace: t.namespace, Name: t.name})
			if err != nil && !isCode(err, codes.NotFound) && !isCode(err, codes.Unimplemented) {
				return "", err
			}
			d.fits(fits.GetNodes())
		}
	case *musterv1.Node:
		pods, _, err := listPods(ctx, c, kind.Request{Node: t.name})
		if err != nil {
			return "", err
		}
		used, err := c.usages.ListNodeUsages(ctx, &musterv1.ListNodeUsagesRequest{Name: t.name})
		if err != nil && !isCode(err, codes.Unimplemented) {
			return "", err
		}
		var late *musterv1.ProbeLateness
		if len(used.GetNodes()) == 1 {
			late = used.GetNodes()[0].GetProbes()
		}
		d.node(object, pods, late)
	case *musterv1.Service:
		e, err := c.endpoints.GetEndpoints(ctx, &musterv1.GetEndpointsRequest{Namespace: t.namespace, Name: t.name})
		if err != nil && !isCode(err, codes.NotFound) {
			return "", err
		}
		d.service(object, e.GetEndpoints())
	case *musterv1.Endpoints:
		d.meta(object.GetMeta())
		d.endpoints(object)
	case *musterv1.ConfigMap:
		d.config(object.GetMeta(), object.GetData(), sizesOf(object.GetBinaryData()))
	case *musterv1.Secret:
		d.config(object.GetMeta(), nil, sizesOf(object.GetData()))
	case *musterv1.PodDisruptionBudget:
		d.budget(object)
	case *musterv1.Deployment:
		d.deployment(object)
	default:
		d.columns(i)
	}
	events := kind.Request{Namespace: i.namespace, InvolvedKind: t.kind.title, Name: t.name}
	list, _, err := listAll[*musterv1.Event](ctx, c, kind.Event, events)
	if err != nil {
		return "", err
	}
	d.events(list)
	return d.b.String(), nil
}

// probeStates returns the states of a pod's probes, keyed by "CONTAINER/KIND".
func probeStates(ctx context.Context, c *client, t objectRef) (map[string]*musterv1.ProbeState, error) {
	all, err := pages(func(token string) ([]*musterv1.ProbeState, string, error) {
		r, err := c.probes.ListProbes(ctx, &musterv1.ListProbesRequest{Filter: &musterv1.ProbeFilter{Namespace: t.namespace, Pod: t.name}, PageSize: pageSize, PageToken: token})
		return r.GetProbes(), r.GetNextPageToken(), err
	})
	by := map[string]*musterv1.ProbeState{}
	for _, p := range all {
		by[p.GetContainer()+"/"+probeKindName(p.GetKind())] = p
	}
	return by, err
}

// description builds the output of "muster describe".
type description struct {
	b strings.Builder
}

// line writes "key: value", indented by two spaces per level. Further values are aligned below the first.
func (d *description) line(level int, key string, values ...string) {
	indent := strings.Repeat("  ", level)
	if len(values) == 0 {
		values = []string{"<none>"}
	}
	for i, v := range values {
		head := key + ":"
		if i > 0 {
			head = ""
		}
		text := fmt.Sprintf("%s%-*s %s", indent, 17-len(indent), head, oneLine(v))
		d.b.WriteString(strings.TrimRight(text, " ") + "\n")
	}
}

// optional is like line, but writes nothing if the values are missing or empty.
func (d *description) optional(level int, key string, values ...string) {
	if strings.Join(values, "") != "" {
		d.line(level, key, values...)
	}
}

// table writes a section with an indented table, or "<none>" if there are no rows.
func (d *description) table(name string, header []string, rows [][]string) {
	if len(rows) == 0 {
		d.line(0, name)
		return
	}
	d.head(0, name)
	rows = slices.Insert(rows, 0, header)
	for line := range strings.Lines(align(rows, widthsOf(rows))) {
		d.b.WriteString("  " + strings.TrimRight(line, " \n") + "\n")
	}
}

// head writes a section heading.
func (d *description) head(level int, name string) {
	fmt.Fprintf(&d.b, "%s%s:\n", strings.Repeat("  ", level), name)
}

// columns describes an object of any declared kind by its metadata and its table row.
func (d *description) columns(i item) {
	d.meta(i.object.GetMeta())
	for n, c := range i.kind.columns {
		if c.Name != "NAME" && c.Name != "AGE" {
			d.line(0, c.Name[:1]+strings.ToLower(c.Name[1:]), i.cells[n])
		}
	}
}

func (d *description) meta(m *musterv1.ObjectMeta) {
	d.line(0, "Name", m.GetName())
	d.optional(0, "Namespace", m.GetNamespace())
	d.line(0, "UID", display.OrNone(m.GetUid()))
	d.line(0, "Created", timeAndAge(m.GetCreateTime()))
	if m.GetDeleteTime() != nil {
		d.line(0, "Deleting", fmt.Sprintf("since %s, grace %v", timeAndAge(m.GetDeleteTime()), m.GetDeleteGrace().AsDuration()))
	}
	d.line(0, "Labels", display.Labels(m.GetLabels())...)
	d.line(0, "Annotations", display.Labels(m.GetAnnotations())...)
	if o := m.GetOwner(); o != nil {
		d.line(0, "Controlled By", o.GetKind()+"/"+o.GetName())
	}
}

func (d *description) pod(p *musterv1.Pod, probes map[string]*musterv1.ProbeState) {
	s := p.GetStatus()
	d.meta(p.GetMeta())
	d.line(0, "Node", display.OrNone(p.GetNode()))
	d.line(0, "Status", display.PodStatus(p))
	d.optional(0, "Message", s.GetMessage())
	d.line(0, "Pod IP", display.OrNone(s.GetPodIp()))
	d.line(0, "Started", timeAndAge(s.GetStartTime()))
	failover := display.FailoverClass(p.GetFailoverClass())
	if s.GetFence() != "" {
		failover += ", fenced by " + s.GetFence()
	}
	if next := p.GetMeta().GetAnnotations()[spec.AnnotationFailover]; next != "" && next != display.FailoverClass(p.GetFailoverClass()) {
		failover += ", started before the class was changed to " + next
	}
	d.line(0, "Failover", failover)
	if p.GetEpoch() != 0 {
		d.line(0, "Epoch", fmt.Sprint(p.GetEpoch()))
	}
	d.line(0, "Restart Policy", restartPolicy(p.GetSpec().GetRestartPolicy()))
	d.optional(0, "Pull Secrets", p.GetSpec().GetImagePullSecrets()...)
	seen := map[string]*musterv1.ContainerStatus{}
	for _, cs := range slices.Concat(s.GetInitContainers(), s.GetContainers()) {
		seen[cs.GetName()] = cs
	}
	if inits := p.GetSpec().GetInitContainers(); len(inits) > 0 {
		d.head(0, "Init Containers")
		for _, c := range inits {
			d.container(c, seen[c.GetName()], probes)
		}
	}
	d.head(0, "Containers")
	for _, c := range p.GetSpec().GetContainers() {
		d.container(c, seen[c.GetName()], probes)
	}
	if v := p.GetSpec().GetVolumes(); len(v) > 0 {
		d.head(0, "Volumes")
		for _, vol := range v {
			d.line(1, vol.GetName(), volumeText(vol))
		}
	}
	d.optional(0, "Node Selector", display.Labels(p.GetSpec().GetNodeSelector())...)
	d.placement(p.GetSpec())
	d.conditions(s.GetConditions())
}

// maxFits limits the nodes that are listed for a pending pod.
const maxFits = 50

// fits writes, for each node, the reason why a pending pod does not fit on it.
func (d *description) fits(nodes []*musterv1.NodeFit) {
	var lines []string
	for _, n := range nodes[:min(len(nodes), maxFits)] {
		why := cmp.Or(n.GetRefusal(), "fits")
		lines = append(lines, n.GetNode()+": "+why)
	}
	if more := len(nodes) - maxFits; more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more nodes", more))
	}
	d.line(0, "Nodes", lines...)
}

// volumeText describes the source of a volume.
func volumeText(v *musterv1.Volume) string {
	if f := v.GetFiles(); f != nil {
		var from []string
		for _, s := range f.GetSources() {
			from = append(from, strings.TrimSpace(s.GetKind()+" "+s.GetName()))
		}
		return "files of " + strings.Join(from, ", ")
	}
	e := v.GetEmptyDir()
	if e == nil {
		return strings.TrimSpace("hostPath " + v.GetHostPath() + " " + v.GetHostPathType())
	}
	text := "emptyDir"
	if e.GetMemory() {
		text += " in memory"
	}
	if n := e.GetSizeLimitBytes(); n > 0 {
		text += fmt.Sprintf(", at most %d bytes", n)
	}
	return text
}

func (d *description) container(c *musterv1.Container, cs *musterv1.ContainerStatus, probes map[string]*musterv1.ProbeState) {
	d.head(1, c.GetName())
	if c.GetImage() != "" {
		d.line(2, "Image", c.GetImage())
		d.line(2, "Pull Policy", cmp.Or(c.GetImagePullPolicy(), string(spec.DefaultPullPolicy(c.GetImage()))))
	}
	d.optional(2, "Image ID", cs.GetImageId())
	if len(c.GetCommand()) > 0 {
		d.line(2, "Command", quoteArgs(slices.Concat(c.GetCommand(), c.GetArgs())))
	} else if len(c.GetArgs()) > 0 {
		d.line(2, "Args", quoteArgs(c.GetArgs()))
	}
	d.optional(2, "Stop Signal", c.GetLifecycle().GetStopSignal())
	d.optional(2, "ID", cs.GetId())
	d.line(2, "State", containerState(cs.GetState())...)
	if l := cs.GetLast(); l.GetState() != nil {
		d.line(2, "Last State", containerState(l)...)
	}
	d.line(2, "Ready", fmt.Sprint(cs.GetReady()))
	d.line(2, "Restarts", fmt.Sprint(cs.GetRestarts()))
	for _, port := range c.GetPorts() {
		d.line(2, "Port", strings.TrimSpace(fmt.Sprintf("%d/%s %s", port.GetNumber(), port.GetProtocol(), port.GetName())))
	}
	if r := c.GetRequests(); r.GetMilliCpu() != 0 || r.GetMemoryBytes() != 0 {
		d.line(2, "Requests", resources(r))
	}
	if r := c.GetLimits(); r.GetMilliCpu() != 0 || r.GetMemoryBytes() != 0 {
		d.line(2, "Limits", resources(r))
	}
	if n := c.GetEphemeralStorageLimitBytes(); n > 0 {
		d.line(2, "Disk Limit", fmt.Sprintf("ephemeral-storage %.1fMi", float64(n)/(1<<20)))
	}
	for _, k := range probesOf(c) {
		lines := []string{probeText(k.probe)}
		if st := probes[c.GetName()+"/"+strings.ToLower(k.name)]; st != nil {
			lines = append(lines, fmt.Sprintf("%s for %s, last: %s", probeResult(st.GetVerdict()), display.Age(st.GetSince()), probeLast(st)))
		}
		d.line(2, k.name, lines...)
	}
	if env := c.GetEnv(); len(env) > 0 {
		d.head(2, "Environment")
		for _, e := range env {
			value := e.GetValue()
			if e.GetFieldPath() != "" {
				value = "(" + e.GetFieldPath() + ")"
			}
			d.line(3, e.GetName(), value)
		}
	}
	for _, m := range c.GetMounts() {
		d.line(2, "Mount", m.GetPath()+" from "+m.GetVolume())
	}
}

func (d *description) node(n *musterv1.Node, pods []*musterv1.Pod, late *musterv1.ProbeLateness) {
	f, s, l := n.GetFacts(), n.GetStatus(), n.GetLease()
	d.meta(n.GetMeta())
	d.line(0, "Verdict", fmt.Sprintf("%s since %s", display.NodeVerdict(s.GetVerdict()), timeAndAge(s.GetSince())))
	d.optional(0, "Cause", s.GetCause())
	if f.GetCannotStart() != "" {
		d.line(0, diskPressure, "can't start pods: "+f.GetCannotStart())
	}
	d.line(0, "Unschedulable", fmt.Sprint(n.GetUnschedulable()))
	d.line(0, "Taints", taintTexts(n.GetTaints())...)
	session := "down"
	if n.GetSessionUp() {
		session = "up"
	}
	d.line(0, "Session", session)
	d.line(0, "Member", display.OrNone(s.GetMember()))
	d.line(0, "Lease", fmt.Sprintf("%s, %v, session %d", display.LeaseState(l.GetState()), l.GetTtl().AsDuration(), l.GetSession()))
	probes := "late " + lateProbes(late)
	if late.GetBegun() > 0 {
		probes += fmt.Sprintf(", by at most %v", late.GetMost().AsDuration().Round(time.Millisecond))
	}
	d.line(0, "Probes", probes)
	d.line(0, "Address", display.OrNone(f.GetAddress()))
	d.line(0, "Guard", display.OrNone(f.GetGuardAddress()))
	d.line(0, "Gossip", display.OrNone(f.GetGossipAddress()))
	d.line(0, "HTTP", display.OrNone(f.GetHttpAddress()))
	d.line(0, "Pod Network", display.OrNone(cmp.Or(n.GetPodCidr(), f.GetPodNet())))
	d.line(0, "Runtimes", display.OrNone(strings.Join(f.GetRuntimes(), ",")))
	d.line(0, "Isolation", display.OrNone(f.GetIsolation()))
	switch {
	case f.GetNoImages() != "":
		d.line(0, "Images", f.GetImages()+": "+f.GetNoImages())
	case len(f.GetNoSpaceFor()) > 0:
		d.line(0, "Images", f.GetImages()+"; no space left for "+strings.Join(f.GetNoSpaceFor(), ", "))
	default:
		d.line(0, "Images", display.OrNone(f.GetImages()))
	}
	d.line(0, "Allocatable", fmt.Sprintf("%s, %d pods", resources(f.GetAllocatable()), f.GetMaxPods()))
	d.line(0, "Requested", requestedText(pods))
	d.line(0, "System", fmt.Sprintf("%s/%s, kernel %s, muster %s", f.GetOs(), f.GetArch(), f.GetKernel(), f.GetVersion()))
	d.line(0, "Boot ID", display.OrNone(f.GetBootId()))
	d.table("Pods", []string{"NAMESPACE", "NAME", "READY", "STATUS", "RESTARTS", "FAILOVER"}, each(pods, func(p *musterv1.Pod) []string {
		return []string{p.GetMeta().GetNamespace(), p.GetMeta().GetName(), display.PodReady(p), display.PodStatus(p), display.PodRestarts(p), display.FailoverClass(p.GetFailoverClass())}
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
	strategy := strategyType(s.GetStrategy().GetType())
	if s.GetStrategy().GetType() != musterv1.DeploymentStrategy_TYPE_RECREATE {
		strategy += fmt.Sprintf(", %s max unavailable, %s max surge", display.IntOrPercent(s.GetStrategy().GetMaxUnavailable()), display.IntOrPercent(s.GetStrategy().GetMaxSurge()))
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
	guard := display.RestartLimiter(x)
	if g, on := display.RestartLimit(x); on {
		guard += fmt.Sprintf(": no more than %d%% of the pods are restarted by liveness within %v; held for at most %v", g.Share, g.Window, g.ReleaseAfter)
	}
	d.line(0, "Restart Guard", guard)
}

func (d *description) template(t *musterv1.PodTemplate) {
	d.head(0, "Pod Template")
	d.line(1, "Labels", display.Labels(t.GetLabels())...)
	d.optional(1, "Annotations", display.Labels(t.GetAnnotations())...)
	for _, c := range t.GetSpec().GetInitContainers() {
		d.line(1, "Init Container", c.GetName()+": "+quoteArgs(slices.Concat(c.GetCommand(), c.GetArgs())))
	}
	for _, c := range t.GetSpec().GetContainers() {
		d.line(1, "Container", c.GetName()+": "+quoteArgs(slices.Concat(c.GetCommand(), c.GetArgs())))
		for _, k := range probesOf(c) {
			d.line(2, k.name, probeText(k.probe))
		}
	}
}

func (d *description) conditions(conditions []*musterv1.Condition) {
	if len(conditions) == 0 {
		return
	}
	d.table("Conditions", []string{"TYPE", "STATUS", "SINCE", "REASON", "MESSAGE"}, each(conditions, func(c *musterv1.Condition) []string {
		return []string{c.GetType(), c.GetStatus(), display.Age(c.GetTransitionTime()), c.GetReason(), oneLine(c.GetMessage())}
	}))
}

func (d *description) events(events []*musterv1.Event) {
	d.table("Events", []string{"TYPE", "REASON", "AGE", "FROM", "MESSAGE"}, each(events, func(e *musterv1.Event) []string {
		seen := display.Age(e.GetLastTime())
		if e.GetCount() > 1 {
			seen += fmt.Sprintf(" (x%d over %s)", e.GetCount(), display.Age(e.GetFirstTime()))
		}
		return []string{e.GetType(), e.GetReason(), seen, e.GetSource(), oneLine(e.GetMessage())}
	}))
}

// timeAndAge formats t as local time followed by its age.
func timeAndAge(t *timestamppb.Timestamp) string {
	if t == nil {
		return "<none>"
	}
	return fmt.Sprintf("%s (%s ago)", t.AsTime().Local().Format(time.DateTime), display.Age(t))
}

func quoteArgs(args []string) string {
	if len(args) == 0 {
		return "<none>"
	}
	quoted := make([]string, len(args))
	for i, a := range args {
		quoted[i] = a
		if a == "" || strings.ContainsAny(a, " \t\n\"'\\$`;&|<>()*?[]{}~#!") {
			quoted[i] = "'" + strings.ReplaceAll(a, "'", `'\''`) + "'"
		}
	}
	return strings.Join(quoted, " ")
}

func containerState(s *musterv1.ContainerState) []string {
	switch {
	case s.GetRunning() != nil:
		return []string{"Running since " + timeAndAge(s.GetRunning().GetStartedAt())}
	case s.GetTerminated() != nil:
		t := s.GetTerminated()
		how := fmt.Sprintf("exit code %d", t.GetExitCode())
		if t.GetSignal() != 0 {
			how = fmt.Sprintf("signal %d", t.GetSignal())
		}
		lines := []string{fmt.Sprintf("Terminated: %s, %s, %s", t.GetReason(), how, timeAndAge(t.GetFinishedAt()))}
		if t.GetMessage() != "" {
			lines = append(lines, strings.Split(strings.TrimSpace(t.GetMessage()), "\n")...)
		}
		return lines
	}
	w := s.GetWaiting()
	lines := []string{strings.TrimSuffix("Waiting: "+w.GetReason(), ": ")}
	if w.GetMessage() != "" {
		lines = append(lines, w.GetMessage())
	}
	return lines
}

func resources(r *musterv1.ResourceList) string {
	return fmt.Sprintf("cpu %dm, memory %dMi", r.GetMilliCpu(), r.GetMemoryBytes()>>20)
}

// probeText formats the handler and the timing of a probe as one line.
func probeText(p *musterv1.Probe) string {
	handler := ""
	switch h := p.GetHandler().(type) {
	case *musterv1.Probe_Exec:
		handler = "exec " + quoteArgs(h.Exec.GetCommand())
	case *musterv1.Probe_HttpGet:
		scheme := cmp.Or(h.HttpGet.GetScheme(), "HTTP")
		handler = fmt.Sprintf("%s GET %s:%v%s", scheme, h.HttpGet.GetHost(), portValue(h.HttpGet.GetPort()), h.HttpGet.GetPath())
	case *musterv1.Probe_TcpSocket:
		handler = fmt.Sprintf("TCP %s:%v", h.TcpSocket.GetHost(), portValue(h.TcpSocket.GetPort()))
	case *musterv1.Probe_Grpc:
		handler = fmt.Sprintf("gRPC :%d %s", h.Grpc.GetPort(), h.Grpc.GetService())
	}
	return fmt.Sprintf("%s delay=%v timeout=%v period=%v success=%d failure=%d", handler, p.GetInitialDelay().AsDuration(),
		p.GetTimeout().AsDuration(), p.GetPeriod().AsDuration(), p.GetSuccessThreshold(), p.GetFailureThreshold())
}

// kindProbe is a probe with the name of its kind, such as "Liveness".
type kindProbe struct {
	name  string
	probe *musterv1.Probe
}

// probesOf returns the probes that are set on a container.
func probesOf(c *musterv1.Container) []kindProbe {
	return slices.DeleteFunc([]kindProbe{{"Liveness", c.GetLiveness()}, {"Readiness", c.GetReadiness()}, {"Startup", c.GetStartup()}},
		func(k kindProbe) bool { return k.probe == nil })
}

// requestedText sums the resource requests of the unfinished pods, as the scheduler does.
func requestedText(pods []*musterv1.Pod) string {
	sum, n := &musterv1.ResourceList{}, 0
	for _, pb := range pods {
		if pb.GetStatus().GetPhase() > musterv1.PodPhase_POD_PHASE_RUNNING {
			continue
		}
		p, err := wire.PodFromProto(pb)
		if err != nil {
			return "<unknown>"
		}
		r := p.Spec.Requests()
		sum.MilliCpu, sum.MemoryBytes, n = sum.GetMilliCpu()+r.MilliCPU, sum.GetMemoryBytes()+r.MemoryBytes, n+1
	}
	return fmt.Sprintf("%s, %d pods", resources(sum), n)
}
