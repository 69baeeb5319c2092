package describe

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// podProbes is what the coordinator knows about a pod's probes.
type podProbes struct {
	// states has keys such as "main/liveness".
	states  map[string]*musterv1.ProbeState
	changes []*musterv1.VerdictChange
}

// lines describes the state of one probe. A restart resets that state, and events have no answers.
// So the lines also have the last stored answer, unless the state shows it.
func (p podProbes) lines(container, kind string) (lines []string) {
	st := p.states[container+"/"+kind]
	if st != nil {
		lines = append(lines, fmt.Sprintf("%s for %s, last: %s", display.ProbeVerdict(st), display.Age(st.GetSince()), display.ProbeLast(st)))
	}
	if st.GetCause().GetAnswer() != "" {
		return lines
	}
	for _, c := range slices.Backward(p.changes) {
		isOfProbe := c.GetContainer() == container && display.ProbeKind(c.GetKind()) == kind
		if cause := c.GetCause(); isOfProbe && cause.GetAnswer() != "" {
			return append(lines, fmt.Sprintf("failed %s ago: %s", display.Age(cause.GetTime()), display.AttemptOutput(cause)))
		}
	}
	return lines
}

func (d *description) pod(p *musterv1.Pod, probes podProbes) {
	s := p.GetStatus()
	d.meta(p.GetMeta())
	d.line(0, "Node", display.OrNone(p.GetNode()))
	d.line(0, "Status", display.PodStatus(p))
	d.optional(0, "Message", s.GetMessage())
	d.line(0, "Pod IP", display.OrNone(s.GetPodIp()))
	d.line(0, "Started", timeAndAge(s.GetStartTime()))
	failover := display.FailoverClass(p.GetFailoverClass())
	if fence := wire.Text(s.GetFence()); fence != "" {
		failover += " (fence: " + fence + ")"
	}
	if next := p.GetMeta().GetAnnotations()[spec.AnnotationFailover]; next != "" && next != display.FailoverClass(p.GetFailoverClass()) {
		failover += ", started before the class was changed to " + next
	}
	d.line(0, "Failover", failover)
	if p.GetEpoch() != 0 {
		d.line(0, "Epoch", fmt.Sprint(p.GetEpoch()))
	}
	d.line(0, "Restart Policy", cmp.Or(wire.Text(p.GetSpec().GetRestartPolicy()), string(spec.RestartAlways)))
	d.optional(0, "Service Account", p.GetSpec().GetServiceAccountName())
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

// maxFits limits how many nodes are listed in the explanation of why a pending pod does not fit.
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
			from = append(from, strings.TrimSpace(wire.Text(s.GetKind())+" "+s.GetName()))
		}
		return "files of " + strings.Join(from, ", ")
	}
	if c := v.GetClaim(); c != nil {
		return "claim " + c.GetClaimName()
	}
	e := v.GetEmptyDir()
	if e == nil {
		return strings.TrimSpace("hostPath " + v.GetHostPath() + " " + wire.Text(v.GetHostPathType()))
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

func (d *description) container(c *musterv1.Container, cs *musterv1.ContainerStatus, probes podProbes) {
	d.head(1, c.GetName())
	if c.GetImage() != "" {
		d.line(2, "Image", c.GetImage())
		d.line(2, "Pull Policy", cmp.Or(wire.Text(c.GetImagePullPolicy()), string(spec.DefaultPullPolicy(c.GetImage()))))
	}
	d.optional(2, "Image ID", cs.GetImageId())
	d.command(c)
	d.optional(2, "Stop Signal", c.GetLifecycle().GetStopSignal())
	d.optional(2, "ID", cs.GetId())
	d.line(2, "State", containerState(cs.GetState())...)
	if l := cs.GetLast(); l.GetState() != nil {
		d.line(2, "Last State", containerState(l)...)
	}
	d.line(2, "Ready", fmt.Sprint(cs.GetReady()))
	d.line(2, "Restarts", fmt.Sprint(cs.GetRestarts()))
	for _, port := range c.GetPorts() {
		d.line(2, "Port", strings.TrimSpace(fmt.Sprintf("%d/%s %s", port.GetNumber(), wire.Text(port.GetProtocol()), port.GetName())))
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
		lines := append([]string{probeText(k.probe)}, probes.lines(c.GetName(), strings.ToLower(k.name))...)
		d.line(2, k.name, lines...)
	}
	d.environment(c)
	for _, m := range c.GetMounts() {
		d.line(2, "Mount", m.GetPath()+" from "+m.GetVolume())
	}
}

// environment writes a container's variables. For a value from a ConfigMap or a Secret, it writes
// only the source.
func (d *description) environment(c *musterv1.Container) {
	for _, from := range c.GetEnvFrom() {
		source := wire.Text(from.GetKind()) + " " + from.GetName()
		if from.GetPrefix() != "" {
			source += ", with the prefix " + from.GetPrefix()
		}
		d.line(2, "Env From", source)
	}
	if len(c.GetEnv()) > 0 {
		d.head(2, "Environment")
	}
	for _, e := range c.GetEnv() {
		value := e.GetValue()
		switch key := e.GetKey(); {
		case e.GetFieldPath() != "":
			value = "(" + e.GetFieldPath() + ")"
		case e.GetResource() != nil:
			value = "(" + wire.Text(e.GetResource().GetResource()) + ")"
		case key != nil:
			value = fmt.Sprintf("(key %s of %s %s)", key.GetKey(), wire.Text(key.GetKind()), key.GetName())
		}
		d.line(3, e.GetName(), value)
	}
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

// probeText formats the handler and the timing of a probe as one line.
func probeText(p *musterv1.Probe) string {
	return fmt.Sprintf("%s delay=%v timeout=%v period=%v success=%d failure=%d", display.ProbeAction(p), p.GetInitialDelay().AsDuration(),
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

// placementOf returns a pod spec with only the affinity, tolerations and spread constraints of s.
func placementOf(s *musterv1.PodSpec) *spec.PodSpec {
	p, err := wire.PodFromProto(&musterv1.Pod{Spec: &musterv1.PodSpec{
		Affinity: s.GetAffinity(), Tolerations: s.GetTolerations(), TopologySpreadConstraints: s.GetTopologySpreadConstraints(),
	}})
	if err != nil {
		// A newer coordinator may send values that this client does not know. The constraints are
		// then not shown.
		return &spec.PodSpec{}
	}
	return p.Spec
}

// placement summarizes a pod's scheduling constraints.
func (d *description) placement(pb *musterv1.PodSpec) {
	s := placementOf(pb)
	d.optional(0, "Tolerations", output.Map(s.Tolerations, tolerationText)...)
	d.optional(0, "Spread Over", output.Map(s.TopologySpreadConstraints, func(c spec.SpreadConstraint) string {
		return fmt.Sprintf("%s, max skew %d, %s", c.TopologyKey, c.MaxSkew, c.WhenUnsatisfiable)
	})...)
	d.optional(0, "Affinity", affinityTexts(&s.Affinity)...)
}

func tolerationText(t spec.Toleration) string {
	text := t.Key
	switch {
	case t.Key == "":
		text = "every taint"
	case t.Operator != spec.TolerationExists:
		text += "=" + t.Value
	}
	if t.Effect != "" {
		text += ":" + string(t.Effect)
	}
	if t.Seconds != nil {
		text += fmt.Sprintf(" for %ds", *t.Seconds)
	}
	return text
}

// affinityTexts summarizes the required and preferred affinity terms, without their selectors.
func affinityTexts(a *spec.Affinity) (lines []string) {
	count := func(n int, what string) {
		if n > 0 {
			lines = append(lines, fmt.Sprintf("%s: %d", what, n))
		}
	}
	if a.Node.Required != nil {
		count(len(a.Node.Required.Terms), "required node terms")
	}
	count(len(a.Node.Preferred), "preferred node terms")
	for _, x := range []struct {
		what string
		of   *spec.PodAffinity
	}{{"pod affinity", &a.Pod}, {"pod anti-affinity", &a.PodAnti}} {
		for _, t := range x.of.Required {
			lines = append(lines, fmt.Sprintf("%s, by %s", x.what, t.TopologyKey))
		}
		for _, t := range x.of.Preferred {
			lines = append(lines, fmt.Sprintf("preferred %s, by %s, weight %d", x.what, t.Term.TopologyKey, t.Weight))
		}
	}
	return lines
}

// command writes the command and the arguments of a container, if it has any.
func (d *description) command(c *musterv1.Container) {
	if len(c.GetCommand()) > 0 {
		d.line(2, "Command", display.Command(slices.Concat(c.GetCommand(), c.GetArgs())))
	} else if len(c.GetArgs()) > 0 {
		d.line(2, "Args", display.Command(c.GetArgs()))
	}
}
