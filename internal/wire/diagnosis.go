package wire

import (
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
)

var diagnosisKinds = map[diagnosis.Kind]musterv1.DiagnosisKind{
	diagnosis.Healthy: musterv1.DiagnosisKind_DIAGNOSIS_KIND_HEALTHY, diagnosis.Pending: musterv1.DiagnosisKind_DIAGNOSIS_KIND_PENDING,
	diagnosis.Starting: musterv1.DiagnosisKind_DIAGNOSIS_KIND_STARTING, diagnosis.Liveness: musterv1.DiagnosisKind_DIAGNOSIS_KIND_LIVENESS,
	diagnosis.Startup: musterv1.DiagnosisKind_DIAGNOSIS_KIND_STARTUP, diagnosis.OOMKilled: musterv1.DiagnosisKind_DIAGNOSIS_KIND_OOM_KILLED,
	diagnosis.Crashed: musterv1.DiagnosisKind_DIAGNOSIS_KIND_CRASHED, diagnosis.Hook: musterv1.DiagnosisKind_DIAGNOSIS_KIND_HOOK,
	diagnosis.Stopped: musterv1.DiagnosisKind_DIAGNOSIS_KIND_STOPPED, diagnosis.Moved: musterv1.DiagnosisKind_DIAGNOSIS_KIND_MOVED,
	diagnosis.Unready: musterv1.DiagnosisKind_DIAGNOSIS_KIND_UNREADY, diagnosis.Node: musterv1.DiagnosisKind_DIAGNOSIS_KIND_NODE,
	diagnosis.Deleting: musterv1.DiagnosisKind_DIAGNOSIS_KIND_DELETING, diagnosis.Finished: musterv1.DiagnosisKind_DIAGNOSIS_KIND_FINISHED,
}

var diagnosisSteps = map[diagnosis.StepKind]musterv1.DiagnosisStepKind{
	diagnosis.Started: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_STARTED, diagnosis.Attempt: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_ATTEMPT,
	diagnosis.Kill: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_KILL, diagnosis.Ended: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_ENDED,
	diagnosis.Output: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_OUTPUT, diagnosis.Backoff: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_BACKOFF,
	diagnosis.Phase: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_PHASE, diagnosis.State: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_STATE,
	diagnosis.Requested: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_REQUESTED, diagnosis.Verdict: musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_VERDICT,
}

// DiagnosisToProto converts the diagnosis of a pod.
func DiagnosisToProto(s *diagnosis.Diagnosis) *musterv1.PodDiagnosis {
	pb := &musterv1.PodDiagnosis{
		Pod:  &musterv1.ObjectReference{Kind: "Pod", Namespace: s.Pod.Namespace, Name: s.Pod.Name, Uid: s.UID},
		Node: s.Node, Kind: diagnosisKinds[s.Kind], Summary: s.Summary, Notes: s.Notes, FromAgent: s.FromAgent,
		Time: encodeTime(s.Time), Since: encodeTime(s.Since),
	}
	for i := range s.Steps {
		step := &s.Steps[i]
		out := &musterv1.DiagnosisStep{
			Time: encodeTime(step.Time), Kind: diagnosisSteps[step.Kind], Container: step.Container, Text: step.Text, Phase: step.Phase,
			Terminated: enc.terminated(step.Terminated),
		}
		if step.Attempt != nil {
			out.Attempt = ProbeAttemptToProto(step.Attempt.ID, &step.Attempt.Attempt)
		}
		if step.Duration > 0 || step.Kind == diagnosis.Phase {
			out.Duration = durationpb.New(step.Duration)
		}
		pb.Steps = append(pb.Steps, out)
	}
	return pb
}
