package fleet

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyPodsThatLoseNothingLeaveAPartitionedNode(t *testing.T) {
	ownedBy := func(kind string) func(*Pod) {
		return func(p *Pod) { p.Owner = &spec.OwnerRef{Kind: kind} }
	}
	addClaim := func(p *Pod) { p.Spec.Volumes = []spec.Volume{{Name: "v", Claim: &spec.ClaimVolume{ClaimName: "data"}}} }
	for name, tt := range map[string]struct {
		change func(*Pod)
		want   string
	}{
		"bare":        {func(*Pod) {}, ""},
		"Deployment":  {ownedBy(spec.KindDeployment), ""},
		"StatefulSet": {ownedBy(spec.KindStatefulSet), ""},
		"DaemonSet":   {ownedBy(spec.KindDaemonSet), "DaemonSet"},
		"Job":         {ownedBy(spec.KindJob), "Job"},
		"nodeName":    {func(p *Pod) { p.Spec.NodeName = "n1" }, "spec.nodeName"},
		"stay":        {func(p *Pod) { p.Annotations = map[string]string{spec.AnnotationFailover: "stay"} }, "class is stay"},
		"local claim": {addClaim, "claim (data)"},
		"shared claim": {func(p *Pod) {
			addClaim(p)
			p.Binding.SharedClaims = true
		}, ""},
		"Never, started": {func(p *Pod) { p.Spec.RestartPolicy = spec.RestartNever }, "Never"},
		"Never, not started": {func(p *Pod) {
			p.Spec.RestartPolicy = spec.RestartNever
			p.Reported = nil
		}, ""},
	} {
		pod, binding, reported := readyPod()
		reported.Status.Containers[0].ID = "id"
		p := &Pod{Pod: pod, Binding: binding, Epoch: reported.Epoch, Reported: reported}
		tt.change(p)
		got := p.PartitionStayReason(nil)
		if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
