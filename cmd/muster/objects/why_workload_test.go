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
	s.shows("probe history deploy/site --changes", `using pod/b\n`)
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
