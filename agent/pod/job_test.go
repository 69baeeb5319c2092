package pod_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
)

func inJob(p *spec.Pod, _ *spec.Container) { p.Owner = &spec.OwnerRef{Kind: spec.KindJob} }

var jobPolicies = []spec.RestartPolicy{spec.RestartNever, spec.RestartOnFailure}

func TestAJobsPodThatMustStopSucceedsByItsExitCodeUnlessItIsTooLate(t *testing.T) {
	for cause, stop := range map[string]func(*world){
		"deletion": func(w *world) { w.w.Pod.DeleteTime = w.now },
		"move":     func(w *world) { w.w.Stop = true },
		"shutdown": func(w *world) { w.w.Shutdown.MaxGrace = time.Minute },
		"eviction": func(w *world) { w.m.Evict("the disk is full") },
		"deadline": func(w *world) { w.now = w.now.Add(time.Hour) },
	} {
		for _, policy := range jobPolicies {
			for code := range int32(2) {
				t.Run(fmt.Sprintf("%s/%s/%d", cause, policy, code), func(t *testing.T) {
					w := newWorld(t, onePod(inJob, withPolicy(policy), withInit("proxy+"), withDeadline))
					w.step()
					w.term = code
					stop(w)
					want := code == 0 && cause != "deadline"
					if phase := w.step().Status.Phase; (phase == spec.PhaseSucceeded) != want {
						t.Errorf("phase %s after %v", phase, w.actions)
					}
				})
			}
		}
	}
}

func TestAJobsPodKeepsASuccessThatTheAgentSeesOnlyAfterAnInterruption(t *testing.T) {
	for _, reason := range []string{pod.ReasonLeaseExpired, pod.ReasonSupervisorDied, pod.ReasonEvicted} {
		for _, policy := range jobPolicies {
			w := newWorld(t, onePod(inJob, withPolicy(policy), withInit("proxy+")))
			w.step()
			w.exit("web", 0)
			interruptions[reason](w)
			w.restart()
			w.step()
			w.m.Reassigned()
			if phase := w.after(time.Hour).Status.Phase; phase != spec.PhaseSucceeded || len(w.starts) != 2 {
				t.Errorf("%s, %s: phase %s after %v", reason, policy, phase, w.actions)
			}
		}
	}
}
