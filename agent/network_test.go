package agent

import (
	"net/netip"
	"reflect"
	"testing"

	"github.com/musterhq/muster/agent/network/hostgw"
	"github.com/musterhq/muster/agent/session"
)

func TestOnlyALeaderWithSettingsChangesTheTunnelAndTheFilter(t *testing.T) {
	saved := hostgw.Cluster{Tunnel: hostgw.TunnelOn, Restricted: true, AccessFrom: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}}
	if got := updatedCluster(saved, session.Network{}); !reflect.DeepEqual(got, saved) {
		t.Errorf("with a leader of version 0.1.0: %+v", got)
	}
	if got := updatedCluster(saved, session.Network{Settings: &session.NetworkSettings{}}); !reflect.DeepEqual(got, hostgw.Cluster{}) {
		t.Errorf("with a leader of a direct and open cluster: %+v", got)
	}
}
