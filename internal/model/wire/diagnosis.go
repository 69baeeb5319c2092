package wire

import (
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
)

// DiagnosisToProto converts the diagnosis of a pod.
func DiagnosisToProto(s *diagnosis.Diagnosis) *musterv1.PodDiagnosis {
	return &musterv1.PodDiagnosis{
		Pod:  &musterv1.ObjectReference{Kind: "Pod", Namespace: s.Pod.Namespace, Name: s.Pod.Name, Uid: s.UID},
		Node: s.Node, Kind: musterv1.DiagnosisKind(s.Kind), Summary: s.Summary, Notes: s.Notes, FromAgent: s.FromAgent,
		Time: encodeTime(s.Time), Since: encodeTime(s.Since), Steps: stepsToProto(s.Steps),
	}
}

// NodeDiagnosisToProto converts the diagnosis of a node.
func NodeDiagnosisToProto(s *diagnosis.NodeDiagnosis) *musterv1.NodeDiagnosis {
	return &musterv1.NodeDiagnosis{
		Node: s.Node, Summary: s.Summary, Since: encodeTime(s.Since), EndTime: encodeTime(s.EndTime),
		Steps: stepsToProto(s.Steps), Notes: s.Notes, Time: encodeTime(s.Time),
	}
}

func stepsToProto(steps []diagnosis.Step) (all []*musterv1.DiagnosisStep) {
	for i := range steps {
		step := &steps[i]
		out := &musterv1.DiagnosisStep{
			Time: encodeTime(step.Time), Kind: musterv1.DiagnosisStepKind(step.Kind), Container: step.Container, Text: step.Text,
			Phase: Enum[musterv1.FailoverPhase](step.Phase), Terminated: enc.terminated(step.Terminated), Count: int32(step.Repeats + 1),
		}
		if step.Attempt != nil {
			out.Attempt = ProbeAttemptToProto(step.Attempt.ID, &step.Attempt.Attempt)
		}
		if step.Duration > 0 || step.Kind == diagnosis.Phase {
			out.Duration = durationpb.New(step.Duration)
		}
		all = append(all, out)
	}
	return all
}
