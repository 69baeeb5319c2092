package facts

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAnOwnProblemAlertsAfterAMinuteAndAgainWithNewWords(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		report := func(summary string) {
			p := problems.Problem{Name: problems.CertificateExpiring, Subject: "user/ada", Summary: summary, Remedy: "replace it"}
			problemFault(p, p)(f, true)
		}
		report("it expires in 2h")
		f.expect(45*time.Second, "")
		f.expect(15*time.Second, "+CertificateExpiring", "subject:user/ada", "It expires in 2h", "Replace it")
		report("it expires in 1h")
		f.expect(time.Minute, "")
		report("it has expired")
		f.expect(time.Minute, "+CertificateExpiring", "It has expired")
		report("it has other words again")
		f.expect(time.Minute, "")
	})
}

func TestAdviceAndProblemsOfQuietNodesRaiseNoAlert(t *testing.T) {
	disk := problems.Problem{Name: problems.NodeDiskPressure, Nodes: []string{"n1"}}
	inCluster(t, "", func(f *fixture) {
		advice := problems.Problem{Name: problems.RotationUnfinished, Severity: problems.Info}
		problemFault(disk, advice, problems.Problem{Name: problems.NotificationsFailing})(f, true)
		f.drain("n1", time.Hour)
		f.expect(2*time.Minute, "")
		f.put(store.Nodes, "n1", &spec.Node{Meta: spec.Meta{Name: "n1", Annotations: off}})
		f.expect(2*time.Minute, "")
		f.uncordon("n1")
		f.expect(2*time.Minute, "+NodeDiskPressure")
	})
}
