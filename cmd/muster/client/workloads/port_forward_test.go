package workloads

import (
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestPortForwardPicksTheTCPPortOfAService(t *testing.T) {
	target := &musterv1.PortReference{Port: &musterv1.PortReference_Number{Number: 5353}}
	dns := &musterv1.Service{Spec: &musterv1.ServiceSpec{Ports: []*musterv1.ServicePort{
		{Port: 53, Protocol: musterv1.Protocol_PROTOCOL_UDP}, {Port: 53, Protocol: musterv1.Protocol_PROTOCOL_TCP, TargetPort: target},
	}}}
	if got, err := targetPorts(dns, []portPair{{remote: "53"}}); err != nil || got[0].remote != "5353" {
		t.Errorf("%+v, %v; want the target port 5353", got, err)
	}
}
