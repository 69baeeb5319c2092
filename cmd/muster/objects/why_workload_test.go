package objects

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// siteShell has the Deployment site with the ready pods a and b. It had the given troubles.
func siteShell(t *testing.T, troubles ...*musterv1.Trouble) (*cluster, *shell) {
	c := aCluster(t)
	for _, name := range []string{"a", "b"} {
		pod := webPod(name, "n1", true)
		pod.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "uid-site"}
		c.setPod(pod)
	}
	intercept(c, func(*musterv1.ListTroublesRequest) (proto.Message, error) {
		if len(troubles) == 0 {
			return nil, status.Error(codes.Unimplemented, "version 0.1.0")
		}
		return &musterv1.ListTroublesResponse{Troubles: troubles}, nil
	})
	respond[*musterv1.GetPodDiagnosisRequest](c, &musterv1.GetPodDiagnosisResponse{Diagnosis: &musterv1.PodDiagnosis{Summary: "a timeline"}})
	return c, newShell(t, c)
}

func endedTrouble(reason string, ready int32) *musterv1.Trouble {
	return &musterv1.Trouble{
		StartTime: minutesAgo(14), EndTime: minutesAgo(11), ReadyPods: ready, Summary: "few were ready",
		Causes: []*musterv1.TroubleCause{{Reason: reason, Message: "503", Answer: "no redis", FirstTime: minutesAgo(14), Pods: []string{"b"}}},
	}
}

func TestWhyOfAWorkloadShowsItsLatestTroubleAndNoMilderOne(t *testing.T) {
	_, s := siteShell(t, endedTrouble("Unready", 0), endedTrouble("OOMKilled", 1))
	s.shows("why deploy/site", `^\S+/site: few were ready \(.* to .*, ended 11m ago\)\n\n.*Unready +503: no redis \(b\)\n\n`+
		`now: 2 of 2 pods are ready.*\n\nnote: "muster why b .*\nnote: .*1 earlier trouble\nexit 0`)
	s.shows("why deploy/site -o json", `(?s)"pod_diagnosis": null.*"answer": "no redis".*OOMKilled`)
	s.shows("why deploy/site -c main", `a timeline`)
	s.shows("probe history deploy/site --changes", `using pod/b\nnote: the latest trouble of deployment/site has affected pod/b\n`)
}

func TestALaterTroubleHidesNeitherAWorseOneNorTheReasonForARepair(t *testing.T) {
	for _, latest := range []*musterv1.Trouble{endedTrouble("Crashed", 1), endedTrouble("Deleted", 0)} {
		_, s := siteShell(t, latest, endedTrouble("Unready", 0))
		s.shows("why deploy/site", `earlier: .*\n\n.*Unready`)
	}
}

func TestWhyOfAWorkloadExplainsAPodIfTheCoordinatorIsOld(t *testing.T) {
	_, s := siteShell(t)
	s.shows("why deploy/site", `(?s)2 of 2 pods are ready.*a timeline.*upgrade it\nexit 0`)
}

func TestProbeNowProbesEachPodOfAWorkload(t *testing.T) {
	c, s := siteShell(t)
	intercept(c, func(req *musterv1.RunProbesRequest) (proto.Message, error) {
		return &musterv1.RunProbesResponse{Results: map[string][]*musterv1.ProbeAttempt{
			"a": {{Result: musterv1.ProbeResult_PROBE_RESULT_SUCCESS}},
			"b": {{Result: musterv1.ProbeResult_PROBE_RESULT_FAILURE}},
		}[req.GetPod()]}, nil
	})
	s.shows("probe now deploy/site", `^POD .*\na .*success.*\nb .*failure.*\nexit 1`)
	s.shows("probe now a -o json", `^\{"pod":"a",.*\}\nexit 0`)
	s.shows("probe now web", `(?s)no running container with an active probe.*exit 1`)
}

func TestCommandsNameTheNextStepAfterAnUndoneRollout(t *testing.T) {
	trouble := endedTrouble("Rollout", 2)
	trouble.Workload = "deployment/site"
	trouble.Causes[0].Message = "the rollout of revision 2 made a pod that failed"
	trouble.Causes[0].Pods = []string{"gone"}
	c, s := siteShell(t, trouble)
	s.shows("why deploy/site", `"muster rollout history deployment/site -n default --revision 2"`)
	s.shows("probe history deploy/site --changes", `the latest trouble names other pods`)

	intercept(c, func(*musterv1.GetPodDiagnosisRequest) (proto.Message, error) {
		return nil, status.Error(codes.NotFound, "no pod")
	})
	s.shows("why gone", `pod "gone" not found, .*"muster why deployment/site -n default"`)

	secret := &musterv1.KeyReference{Kind: musterv1.ConfigKind_CONFIG_KIND_SECRET, Name: "db", Key: "token"}
	container := &musterv1.Container{Env: []*musterv1.EnvVar{{Name: "MODE", Value: "bad"}, {Name: "TOKEN", Key: secret}}}
	template := &musterv1.PodTemplate{Spec: &musterv1.PodSpec{Containers: []*musterv1.Container{container}}}
	respond[*musterv1.ListDeploymentRevisionsRequest](c,
		&musterv1.ListDeploymentRevisionsResponse{Revisions: []*musterv1.ControllerRevision{{Revision: 2, Template: template}}})
	s.shows("rollout history deploy/site --revision 2", `MODE: +bad\n +TOKEN: +\(key token of Secret db\)`)
}

func TestBareNameOfAWorkloadGetsAHint(t *testing.T) {
	s := newShell(t, aCluster(t))
	for _, verb := range []string{"why", "logs", "probe now", "probe history", "probe tail", "probe lint"} {
		s.shows(verb+" site", `pod "site" not found: .* write deployment/site\n`)
	}
}

func TestProbeLintAcceptsAWorkload(t *testing.T) {
	_, s := siteShell(t)
	s.shows("probe lint deploy/site", `^pod/[ab] .*no-liveness`)
}
