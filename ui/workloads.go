package ui

import (
	"context"
	"strings"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/ui/chart"
)

// maxProbedPods is the largest cluster whose list of pods has the attempts of their probes. The API
// can't select the probes of one page of that list, so the view reads all of them, and at most
// maxProbes.
const maxProbedPods, maxProbes = 500, 2000

// workloadTitle returns the page's name for KIND/NAME: "deployment/web", or "deployment/shop/web"
// in the namespace shop.
func workloadTitle(namespace, workload string) string {
	kind, name, _ := strings.Cut(workload, "/")
	return strings.ToLower(kind) + "/" + title(namespace, name)
}

// workloadLink returns the URL of the pods and troubles of the workload with this title.
func workloadLink(title string) string { return link("pods", "q", "workload="+title) }

func (p *pod) findWords() string {
	return p.searchText(p.GetNode(), "workload="+p.Workload, "workload="+p.topWorkload)
}

// workloads returns the first maxGroups owners of a sorted list of pods. So those with problems
// come first.
func workloads(pods []*pod) (list []*group[*pod]) {
	byName := map[string]*group[*pod]{}
	for _, p := range pods {
		name := p.Workload
		if byName[name] == nil && name != "" && len(list) < maxGroups {
			byName[name] = &group[*pod]{Label: name}
			list = append(list, byName[name])
		}
		if g := byName[name]; g != nil {
			g.Rows = append(g.Rows, p)
		}
	}
	for _, g := range list {
		g.Counts, g.Total = counts(g.Rows), len(g.Rows)
	}
	return list
}

// probesOf returns the function that reads the field Probes of details.
func probesOf(filter *musterv1.ProbeFilter) func(context.Context, *client.Client, *details) error {
	return func(ctx context.Context, c *client.Client, d *details) error {
		r, err := c.Probes.ListProbes(ctx, &musterv1.ListProbesRequest{Filter: filter, IncludeRecent: true, PageSize: maxProbes})
		d.Probes = r.GetProbes()
		return err
	}
}

// probeBar has the last attempts of one probe. Name is the probe's kind.
type probeBar struct {
	Name string
	chart.Strip
}

// ProbeBars draws the probes of a pod for a list of pods. A startup probe that has passed is over,
// and gets no bar.
func (v *view) ProbeBars(p *pod) (bars []probeBar) {
	for _, probe := range v.Details.Probes {
		ofPod := probe.GetPod().GetName() == p.GetMeta().GetName() && probe.GetPod().GetNamespace() == p.GetMeta().GetNamespace()
		over := probe.GetKind() == musterv1.ProbeKind_PROBE_KIND_STARTUP && probe.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_SUCCESS
		if !ofPod || over {
			continue
		}
		name := display.ProbeKind(probe.GetKind())
		if len(containers(p)) > 1 {
			name += " of " + probe.GetContainer()
		}
		bars = append(bars, probeBar{name, chart.ProbeBar(probe)})
	}
	return bars
}
