package api

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// maxCommand limits the number of arguments of a command.
const maxCommand = 4096

// ExecPod runs a command in a container and relays its input and output.
func (s *podService) ExecPod(stream musterv1.PodService_ExecPodServer) (err error) {
	start, err := receiveStart(stream.Recv)
	switch n := len(start.GetCommand()); {
	case err != nil:
		return err
	case n == 0 || start.GetCommand()[0] == "":
		return invalid("start.command", "required")
	case n > maxCommand:
		return invalid("start.command", fmt.Sprintf("%d arguments, at most %d", n, maxCommand))
	}
	defer func() {
		trust.Audit(stream.Context(), s.deps.Log, musterv1.PodService_ExecPod_FullMethodName, start, err)
	}()
	p, err := s.reachablePod(start.GetNamespace(), start.GetName())
	if err != nil {
		return err
	}
	container := cmp.Or(start.GetContainer(), p.Spec.Containers[0].Name)
	if err := checkContainer(&p, "start.container", container); err != nil {
		return err
	}
	if err := stream.Send(&musterv1.ExecPodResponse{Output: &musterv1.ExecPodResponse_Container{Container: container}}); err != nil {
		return err
	}
	ctx, cancel, input := relayInput(stream.Context(), stream.Recv, execInput)
	defer cancel(nil)
	ask := &agentv1.Ask{Question: &agentv1.Ask_Exec{Exec: &agentv1.ExecAsk{
		Uid: p.UID, Container: container, Command: start.GetCommand(), Stdin: start.GetStdin(), Tty: start.GetTty(), Size: start.GetSize(),
	}}}
	ended := false
	err = s.deps.Sessions.Exec(ctx, p.Node(), ask, input, func(m *agentv1.InteractRequest) error {
		out := &musterv1.ExecPodResponse{}
		switch o := m.GetOutput().(type) {
		case *agentv1.InteractRequest_Stdout:
			out.Output = &musterv1.ExecPodResponse_Stdout{Stdout: o.Stdout}
		case *agentv1.InteractRequest_Stderr:
			out.Output = &musterv1.ExecPodResponse_Stderr{Stderr: o.Stderr}
		case *agentv1.InteractRequest_ExitCode:
			ended = true
			out.Output = &musterv1.ExecPodResponse_ExitCode{ExitCode: o.ExitCode}
		case *agentv1.InteractRequest_Error:
			return fromAgentError(o.Error)
		default:
			return nil
		}
		return stream.Send(out)
	})
	switch cause := context.Cause(ctx); {
	case ended:
		return nil
	case cause != nil && stream.Context().Err() == nil:
		return cause
	case err == nil:
		return status.Errorf(codes.Unavailable, "node %s closed the stream without an exit code", p.Node())
	}
	return err
}

func execInput(m *musterv1.ExecPodRequest) (*agentv1.InteractResponse, error) {
	switch in := m.GetInput().(type) {
	case *musterv1.ExecPodRequest_Stdin:
		return inputData("stdin", in.Stdin)
	case *musterv1.ExecPodRequest_StdinClosed:
		return inputClosed(), nil
	case *musterv1.ExecPodRequest_Size:
		return &agentv1.InteractResponse{Input: &agentv1.InteractResponse_Size{Size: in.Size}}, nil
	}
	return nil, errNotInput
}
