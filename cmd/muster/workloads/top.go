package workloads

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

func topCommand(o *command.Options) *cobra.Command {
	return cli.Parent("top", "Show CPU and memory usage", topPodsCommand(o), topNodesCommand(o), topProbesCommand(o))
}

// topFlags are the flags of "top pods" and "top nodes".
type topFlags struct {
	containers bool
	sortBy     string
}

func (t *topFlags) sortFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&t.sortBy, "sort-by", "", "sort by highest cpu or memory usage (default: by name)")
}

// sortUsages sorts a list by the resource that --sort-by selects. The highest usage comes first,
// and unknown usage comes last.
func sortUsages[T any](t *topFlags, all []T, usage func(T) *musterv1.Usage) {
	figure := microCPU
	switch t.sortBy {
	case "":
		return
	case "memory":
		figure = memoryBytes
	}
	slices.SortStableFunc(all, func(a, b T) int { return cmp.Compare(figure(usage(b)), figure(usage(a))) })
}

// microCPU returns the CPU usage in millionths of a core, or -1 if it is unknown.
func microCPU(u *musterv1.Usage) int64 { return known(u.GetMicroCpu(), u != nil && u.MicroCpu != nil) }

// memoryBytes returns the memory usage, or -1 if it is unknown.
func memoryBytes(u *musterv1.Usage) int64 {
	return known(u.GetMemoryBytes(), u != nil && u.MemoryBytes != nil)
}

func known(v int64, ok bool) int64 {
	if !ok {
		return -1
	}
	return v
}

// topFunc prints the output of a "muster top" subcommand for the named object, or for all objects
// if name is empty.
type topFunc func(ctx context.Context, o *command.Options, c *object.Client, t *topFlags, name string) error

// run returns a cobra RunE function that validates the flags and the optional NAME argument, and
// then calls show. If isPod is true, the argument may also have the form pod/NAME.
func (t *topFlags) run(o *command.Options, isPod bool, show topFunc) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) (err error) {
		name := ""
		if len(args) > 0 {
			name = args[0]
		}
		if isPod {
			name, err = command.PodName(name)
		}
		switch {
		case err != nil:
			return err
		case name != "" && o.Selector != "":
			return cli.Usagef("a name and -l cannot be used together")
		case name != "" && o.AllNamespaces:
			return cli.Usagef("a name and -A cannot be used together: pass -n NAMESPACE")
		case t.sortBy != "" && t.sortBy != "cpu" && t.sortBy != "memory":
			return cli.Usagef("--sort-by %s: want cpu or memory", t.sortBy)
		}
		return o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) error { return show(ctx, o, c, t, name) })
	}
}

// namespacedRow returns the cells of a table row. If the -A flag is set, it adds the namespace as
// the first cell.
func namespacedRow(o *command.Options, namespace string, cells ...string) []string {
	if o.AllNamespaces {
		return append([]string{namespace}, cells...)
	}
	return cells
}

// topNamespace returns the selected namespace, or "" if the -A flag selects all namespaces.
func topNamespace(o *command.Options) string {
	if o.AllNamespaces {
		return ""
	}
	return o.Namespace
}

func topPodsCommand(o *command.Options) *cobra.Command {
	t := &topFlags{}
	cmd := &cobra.Command{
		Use: "pods [NAME]", Aliases: []string{"pod", "po"}, Args: cobra.MaximumNArgs(1), Short: "Show the CPU and memory usage of pods",
		Long: `Show the average CPU usage of pods over the last 15 seconds, and their working set (memory without inactive file cache).
<unknown> means that there is no recent measurement.`,
		Example: "  muster top pods\n  muster top pods -A -l app=web",
		RunE:    t.run(o, true, topPods),
	}
	cmd.Flags().BoolVar(&t.containers, "containers", false, "show each container")
	t.sortFlag(cmd)
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.ListFlags(cmd)
	o.OutputFlag(cmd, "table", "json")
	return cmd
}

func topPods(ctx context.Context, o *command.Options, c *object.Client, t *topFlags, name string) error {
	filter := &musterv1.PodFilter{Namespace: topNamespace(o), Name: name, LabelSelector: o.Selector}
	pods, _, err := object.ListPages[*musterv1.PodUsage](ctx, c, &musterv1.ListPodUsagesRequest{Filter: filter, PageSize: object.PageSize})
	if err != nil {
		return err
	}
	if name != "" && len(pods) == 0 {
		if _, err := c.Find(ctx, kind.Pod, o.Namespace, name); err != nil {
			return err
		}
	}
	sortUsages(t, pods, (*musterv1.PodUsage).GetUsage)
	if o.Output == "json" {
		return output.List(o.Printer, pods, podUsageValue)
	}
	if len(pods) == 0 {
		return o.PrintNone(kind.Pod, "pods")
	}
	type row struct {
		names []string
		usage *musterv1.Usage
	}
	var rows []row
	for _, p := range pods {
		namespace, name := p.GetPod().GetNamespace(), p.GetPod().GetName()
		if !t.containers {
			rows = append(rows, row{namespacedRow(o, namespace, name), p.GetUsage()})
			continue
		}
		for _, u := range p.GetContainers() {
			rows = append(rows, row{namespacedRow(o, namespace, name, u.GetName()), u.GetUsage()})
		}
	}
	sortUsages(t, rows, func(r row) *musterv1.Usage { return r.usage })
	header := []string{"POD", "NAME", "CPU(cores)", "MEMORY(bytes)"}
	if !t.containers {
		header = header[1:]
	}
	cells := output.Map(rows, func(r row) []string { return append(r.names, cores(r.usage), mebibytes(r.usage)) })
	return output.Table(o.Env.Stdout, namespacedRow(o, "NAMESPACE", header...), cells)
}

func topNodesCommand(o *command.Options) *cobra.Command {
	t := &topFlags{}
	cmd := &cobra.Command{
		Use: "nodes [NAME]", Aliases: []string{"node", "no"}, Args: cobra.MaximumNArgs(1), Short: "Show the CPU and memory usage of nodes",
		Long: `Show the CPU and memory usage of whole machines, also as a percentage of their allocatable resources. AGENT and
SUPERVISORS are muster's share. PROBES counts the attempts of the last 15 seconds that started late by more than
500ms and a tenth of their period. <unknown> means that there is no recent measurement.`,
		Example: "  muster top nodes\n  muster top nodes node-1 -o json",
		RunE:    t.run(o, false, topNodes),
	}
	t.sortFlag(cmd)
	o.ConnectFlags(cmd)
	o.SelectorFlag(cmd)
	o.OutputFlag(cmd, "table", "json")
	return cmd
}

func topNodes(ctx context.Context, o *command.Options, c *object.Client, t *topFlags, name string) error {
	nodes, _, err := object.ListPages[*musterv1.NodeUsage](ctx, c,
		&musterv1.ListNodeUsagesRequest{LabelSelector: o.Selector, Name: name, PageSize: object.PageSize})
	if err != nil {
		return err
	}
	if name != "" && len(nodes) == 0 {
		return &object.NotFoundError{Kind: kind.Node, Namespace: "", Name: name}
	}
	sortUsages(t, nodes, (*musterv1.NodeUsage).GetMachine)
	if o.Output == "json" {
		return output.List(o.Printer, nodes, nodeUsageValue)
	}
	if len(nodes) == 0 {
		return o.PrintNone(kind.Node, "nodes")
	}
	rows := [][]string{}
	for _, n := range nodes {
		m, of := n.GetMachine(), n.GetAllocatable()
		rows = append(rows, []string{
			n.GetName(), cores(m), percent(microCPU(m), of.GetMilliCpu()*1000),
			mebibytes(m), percent(memoryBytes(m), of.GetMemoryBytes()), fmt.Sprint(n.GetPods()),
			cores(n.GetAgent()), mebibytes(n.GetAgent()), cores(n.GetSupervisors()), display.LateProbes(n.GetProbes()),
		})
	}
	return output.Table(o.Env.Stdout, []string{
		"NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)", "PODS", "AGENT(cores)", "AGENT(bytes)",
		"SUPERVISORS(cores)", "PROBES(late)",
	}, rows)
}

func topProbesCommand(o *command.Options) *cobra.Command {
	cmd := &cobra.Command{
		Use: "probes [POD]", Aliases: []string{"probe"}, Args: cobra.MaximumNArgs(1), Short: "Show the CPU cost of probes, highest first",
		Long: `Show the rate and CPU time of recent probe attempts, and their share of the container's CPU limit. exec probes are
charged to their container. Network probes run in the agent and are not measured individually, so they show <unknown>.`,
		Example: "  muster top probes -A\n  muster top probes web",
		RunE:    new(topFlags).run(o, true, topProbes),
	}
	o.ObjectFlags(cmd, command.CompletePod(o))
	o.ListFlags(cmd)
	o.OutputFlag(cmd, "table", "json")
	return cmd
}

func listProbeUsages(ctx context.Context, c *object.Client, filter *musterv1.ProbeFilter) ([]*musterv1.ProbeUsage, error) {
	all, _, err := object.ListPages[*musterv1.ProbeUsage](ctx, c, &musterv1.ListProbeUsagesRequest{Filter: filter, PageSize: object.PageSize})
	return all, err
}

func topProbes(ctx context.Context, o *command.Options, c *object.Client, _ *topFlags, name string) error {
	probes, err := listProbeUsages(ctx, c, &musterv1.ProbeFilter{Namespace: topNamespace(o), Pod: name, LabelSelector: o.Selector})
	if err != nil {
		return err
	}
	if name != "" && len(probes) == 0 {
		if _, err := c.Find(ctx, kind.Pod, o.Namespace, name); err != nil {
			return err
		}
	}
	price := func(p *musterv1.ProbeUsage) int64 {
		return known(int64(p.GetCpuPerMinute().AsDuration()), p.GetCpuPerMinute() != nil)
	}
	slices.SortStableFunc(probes, func(a, b *musterv1.ProbeUsage) int { return cmp.Compare(price(b), price(a)) })
	if o.Output == "json" {
		return output.List(o.Printer, probes, probeUsageValue)
	}
	if len(probes) == 0 {
		return o.PrintNone(kind.Probe, "probes")
	}
	header := namespacedRow(o, "NAMESPACE", "POD", "CONTAINER", "KIND", "HANDLER", "ATTEMPTS/MIN", "CPU/ATTEMPT", "CPU/MIN", "LIMIT(%)")
	rows := [][]string{}
	for _, p := range probes {
		attempts := unknown
		attempt := unknown
		minute := unknown
		share := unknown
		if p.AttemptsPerMinute != nil {
			attempts = strings.TrimSuffix(fmt.Sprintf("%.1f", p.GetAttemptsPerMinute()), ".0")
		}
		if d := p.GetCpuPerAttempt(); d != nil {
			attempt = display.ShortDuration(d.AsDuration()).String()
		}
		if d := p.GetCpuPerMinute(); d != nil {
			minute = fmt.Sprintf("%.1fms", d.AsDuration().Seconds()*1000)
		}
		switch {
		case p.GetLimitMilliCpu() == 0:
			share = "<none>"
		case p.LimitShare != nil:
			share = fmt.Sprintf("%.1f%%", p.GetLimitShare()*100)
		}
		row := namespacedRow(o, p.GetPod().GetNamespace(), p.GetPod().GetName(), p.GetContainer(), display.ProbeKind(p.GetKind()),
			wire.Text(p.GetHandler()), attempts, attempt, minute, share)
		rows = append(rows, row)
	}
	return output.Table(o.Env.Stdout, header, rows)
}

// unknown is the table cell for a missing measurement.
const unknown = "<unknown>"

// cores formats CPU usage in millicores, rounded up as in kubectl.
func cores(u *musterv1.Usage) string {
	if microCPU(u) < 0 {
		return unknown
	}
	return fmt.Sprintf("%dm", (microCPU(u)+999)/1000)
}

func mebibytes(u *musterv1.Usage) string {
	if memoryBytes(u) < 0 {
		return unknown
	}
	return fmt.Sprintf("%dMi", memoryBytes(u)>>20)
}

// percent formats the ratio v/whole as a percentage. It returns "<unknown>" if v < 0 or whole <= 0.
func percent(v, whole int64) string {
	if v < 0 || whole <= 0 {
		return unknown
	}
	return fmt.Sprintf("%d%%", int64(float64(v)/float64(whole)*100))
}

// usageJSON is a measurement in the output of "top -o json". Unknown values are null.
type usageJSON struct {
	CPUCores    *float64 `json:"cpu_cores"`
	MemoryBytes *int64   `json:"memory_bytes"`
}

func usageValue(u *musterv1.Usage) usageJSON {
	var v usageJSON
	if u != nil && u.MicroCpu != nil {
		v.CPUCores = new(float64(u.GetMicroCpu()) / 1e6)
	}
	if u != nil {
		v.MemoryBytes = u.MemoryBytes
	}
	return v
}

type containerUsageJSON struct {
	Name string `json:"name"`
	usageJSON
}

type podUsageJSON struct {
	Pod      display.PodRefJSON `json:"pod"`
	Node     string             `json:"node"`
	Time     *string            `json:"time"`
	WindowMS *float64           `json:"window_ms"`
	usageJSON
	Containers []containerUsageJSON `json:"containers"`
}

func podUsageValue(p *musterv1.PodUsage) podUsageJSON {
	v := podUsageJSON{
		Pod: display.PodRefValue(p.GetPod()), Node: p.GetNode(), Time: display.Timestamp(p.GetTime()),
		WindowMS: display.Millis(p.GetWindow()), usageJSON: usageValue(p.GetUsage()), Containers: []containerUsageJSON{},
	}
	for _, c := range p.GetContainers() {
		v.Containers = append(v.Containers, containerUsageJSON{c.GetName(), usageValue(c.GetUsage())})
	}
	return v
}

type nodeUsageJSON struct {
	Name     string   `json:"name"`
	Time     *string  `json:"time"`
	WindowMS *float64 `json:"window_ms"`
	usageJSON
	AllocatableCPUCores    *float64  `json:"allocatable_cpu_cores"`
	AllocatableMemoryBytes *int64    `json:"allocatable_memory_bytes"`
	Pods                   int32     `json:"pods"`
	Agent                  usageJSON `json:"agent"`
	Supervisors            usageJSON `json:"supervisors"`
	// Probes is nil until the node has reported its usage.
	Probes *latenessJSON `json:"probes"`
}

type latenessJSON struct {
	Started    int64    `json:"started"`
	Late       int64    `json:"late"`
	MaxMS      *float64 `json:"max_ms"`
	Overloaded bool     `json:"overloaded"`
}

func nodeUsageValue(n *musterv1.NodeUsage) nodeUsageJSON {
	v := nodeUsageJSON{
		Name: n.GetName(), Time: display.Timestamp(n.GetTime()), WindowMS: display.Millis(n.GetWindow()), usageJSON: usageValue(n.GetMachine()),
		Pods: n.GetPods(), Agent: usageValue(n.GetAgent()), Supervisors: usageValue(n.GetSupervisors()),
	}
	if of := n.GetAllocatable(); of != nil {
		c := float64(of.GetMilliCpu()) / 1000
		m := of.GetMemoryBytes()
		v.AllocatableCPUCores, v.AllocatableMemoryBytes = &c, &m
	}
	if l := n.GetProbes(); l != nil {
		v.Probes = &latenessJSON{Started: l.GetStarted(), Late: l.GetLate(), MaxMS: display.Millis(l.GetMax()), Overloaded: l.GetOverloaded()}
	}
	return v
}

type probeUsageJSON struct {
	Pod               display.PodRefJSON `json:"pod"`
	Node              string             `json:"node"`
	Container         string             `json:"container"`
	Kind              string             `json:"kind"`
	Handler           string             `json:"handler"`
	AttemptsPerMinute *float64           `json:"attempts_per_minute"`
	CPUPerAttemptUS   *float64           `json:"cpu_per_attempt_us"`
	CPUPerMinuteMS    *float64           `json:"cpu_per_minute_ms"`
	// LimitCPUCores is nil if the container has no CPU limit.
	LimitCPUCores *float64 `json:"limit_cpu_cores"`
	LimitShare    *float64 `json:"limit_share"`
}

func probeUsageValue(p *musterv1.ProbeUsage) probeUsageJSON {
	v := probeUsageJSON{
		Pod:  display.PodRefValue(p.GetPod()),
		Node: p.GetNode(), Container: p.GetContainer(), Kind: display.ProbeKind(p.GetKind()), Handler: wire.Text(p.GetHandler()),
		AttemptsPerMinute: p.AttemptsPerMinute, CPUPerAttemptUS: display.Micros(p.GetCpuPerAttempt()),
		CPUPerMinuteMS: display.Millis(p.GetCpuPerMinute()),
		LimitShare:     p.LimitShare,
	}
	if l := p.GetLimitMilliCpu(); l > 0 {
		v.LimitCPUCores = new(float64(l) / 1000)
	}
	return v
}
