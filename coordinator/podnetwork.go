package coordinator

import (
	"context"
	"net/netip"

	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/network/podnet"
)

// buildPodNetwork builds the part that applies the settings pod-network and pod-access-from.
func (t *term) buildPodNetwork() (err error) {
	t.podNetwork, err = netmode.New(t.settings.PodNetwork, netmode.Deps{
		Store: t.store, Cache: t.cache, Coordinators: t.coordinatorCapabilities, Resolve: t.names.Known, Log: t.log,
		Connected: t.sessions.Connected, Changed: t.sessions.WakeAll,
		Addresses: func() ([]string, <-chan struct{}) {
			state, changed := t.peers.State()
			return state.GetCoordinators(), changed
		},
		TestTunnel: func(ctx context.Context, node string, pods netip.Prefix) error {
			return t.dispatch.TestTunnel(ctx, node, pods)
		},
	})
	return err
}

func (t *term) coordinatorCapabilities() (all []podnet.Coordinator) {
	reported := t.followers.Capabilities()
	for _, m := range t.peers.Members() {
		capability, answered := reported[m.Name]
		all = append(all, podnet.Coordinator{Name: m.Name, Answered: answered, Capability: capability})
	}
	return all
}
