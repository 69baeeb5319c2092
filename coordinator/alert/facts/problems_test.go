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

func TestTheProblemOfADeadLeaderDoesNotResolve(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		problemFault(problems.Problem{Name: problems.SnapshotsFailing, Coordinator: "c1"})(f, true)
		f.expect(2*time.Minute, "+SnapshotsFailing")
		f.control.Store(&absentCoordinator)
		f.replaceLeader(time.Second)
		f.expect(someMinutes, "+CoordinatorUnreachable")
		problemFault()(f, true)
		f.expect(someMinutes, "-CoordinatorUnreachable -SnapshotsFailing")
	})
}

func TestANewLeaderGetsTimeToFindAProblemAgain(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		set := problemFault(problems.Problem{Name: problems.CertificateExpiring, DetectionTime: someMinutes})
		set(f, true)
		f.expect(2*time.Minute, "+CertificateExpiring")
		set(f, false)
		f.replaceLeader(time.Second)
		f.expect(someMinutes-time.Minute, "")
		f.expect(2*time.Minute, "-CertificateExpiring")
	})
}

func TestAProblemThatReachesAnotherNodeUpdatesItsAlert(t *testing.T) {
	inCluster(t, "", func(f *fixture) {
		problemFault(problems.Problem{Name: problems.NodeDiskPressure, Summary: "on 1 of 2 nodes", Nodes: []string{"n1"}})(f, true)
		f.expect(2*time.Minute, "+NodeDiskPressure")
		problemFault(problems.Problem{Name: problems.NodeDiskPressure, Summary: "on 2 of 2 nodes", Nodes: []string{"n1", "n2"}})(f, true)
		f.expect(time.Minute, "+NodeDiskPressure", "2 of 2")
	})
}
