package api

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// connectTimeout limits the wait for an agent to connect to a pod. It is longer than the agent's
// own dial timeout.
const connectTimeout = 15 * time.Second

// PortForwardPod relays one TCP connection between the client and a port of a pod.
func (s *podService) PortForwardPod(stream musterv1.PodService_PortForwardPodServer) (err error) {
	start, err := receiveStart(stream.Recv)
	switch {
	case err != nil:
		return err
	case start.GetPort() < 1 || start.GetPort() > 65535:
		return invalid("start.port", fmt.Sprintf("%d: must be between 1 and 65535", start.GetPort()))
	}
	defer func() {
		trust.Audit(stream.Context(), s.deps.Log, musterv1.PodService_PortForwardPod_FullMethodName, start, err)
	}()
	p, err := s.reachablePod(start.GetNamespace(), start.GetName())
	if err != nil {
		return err
	}
	ctx, cancel, input := relayInput(stream.Context(), stream.Recv, forwardInput)
	defer cancel(nil)
	var connected atomic.Bool
	late := time.AfterFunc(connectTimeout, func() {
		if !connected.Load() {
			cancel(status.Errorf(codes.Unavailable, "node %s did not connect within %v", p.Node(), connectTimeout))
		}
	})
	defer late.Stop()
	closed := false
	ask := &agentv1.Ask{Question: &agentv1.Ask_Forward{Forward: &agentv1.ForwardAsk{Uid: p.UID, Port: start.GetPort()}}}
	err = s.deps.Sessions.Exec(ctx, p.Node(), ask, input, func(m *agentv1.InteractRequest) error {
		out := &musterv1.PortForwardPodResponse{}
		switch o := m.GetOutput().(type) {
		case *agentv1.InteractRequest_Connected:
			connected.Store(true)
			out.Output = &musterv1.PortForwardPodResponse_Connected{Connected: true}
		case *agentv1.InteractRequest_Stdout:
			out.Output = &musterv1.PortForwardPodResponse_Data{Data: o.Stdout}
		case *agentv1.InteractRequest_StdoutClosed:
			closed = true
			out.Output = &musterv1.PortForwardPodResponse_DataClosed{DataClosed: true}
		case *agentv1.InteractRequest_Error:
			return fromAgentError(o.Error)
		default:
			return nil
		}
		return stream.Send(out)
	})
	switch cause := context.Cause(ctx); {
	case cause != nil && stream.Context().Err() == nil:
		return cause
	case err == nil && !closed:
		return status.Errorf(codes.Unavailable, "node %s closed the connection unexpectedly", p.Node())
	}
	return err
}

func forwardInput(m *musterv1.PortForwardPodRequest) (*agentv1.InteractResponse, error) {
	switch in := m.GetInput().(type) {
	case *musterv1.PortForwardPodRequest_Data:
		return inputData("data", in.Data)
	case *musterv1.PortForwardPodRequest_DataClosed:
		return inputClosed(), nil
	}
	return nil, errNotInput
}
