package membership

import (
	"encoding/json"
	"fmt"

	"github.com/hashicorp/memberlist"
)

// Meta is the metadata that an agent or coordinator publishes through gossip. Its encoding is
// limited to 512 bytes.
type Meta struct {
	Role Role `json:"r"`
	// BootID is the kernel's boot ID.
	BootID string `json:"b,omitempty"`
	// Run is a random ID that New generates. It changes when the process restarts.
	Run string `json:"n,omitempty"`
	// Zone is the failure domain. All members with an empty Zone share one domain.
	Zone string `json:"z,omitempty"`
	// Guard is the HOST:PORT address of a node's guard, a small process that answers even if the
	// agent is dead.
	Guard string `json:"g,omitempty"`
	// API is the HOST:PORT address of a coordinator's gRPC API.
	API string `json:"a,omitempty"`
	// HTTP is the HOST:PORT address of the member's HTTPS server.
	HTTP string `json:"h,omitempty"`
	// Leaving is set before a graceful shutdown.
	Leaving bool `json:"l,omitempty"`
}

func (m Meta) encode() ([]byte, error) {
	b, err := json.Marshal(m)
	if err != nil {
		return nil, err
	}
	if len(b) > memberlist.MetaMaxSize {
		return nil, fmt.Errorf("member metadata has %d bytes, want at most %d: shorten the addresses or the zone", len(b), memberlist.MetaMaxSize)
	}
	return b, nil
}

// decodeMeta is the inverse of encode. It ignores unknown fields for compatibility with newer
// versions.
func decodeMeta(b []byte) (Meta, error) {
	var m Meta
	err := json.Unmarshal(b, &m)
	return m, err
}

// delegate is a Membership in the role of memberlist.Delegate. The separate type keeps these
// callbacks out of Membership's API. They may be called under memberlist's locks.
type delegate Membership

// NodeMeta implements memberlist.Delegate.
func (d *delegate) NodeMeta(int) []byte {
	m := (*Membership)(d)
	m.mu.Lock()
	defer m.mu.Unlock()
	meta := m.cfg.Meta
	meta.Leaving = m.leaving
	b, _ := meta.encode() // New has checked the size limit
	return b
}

// NotifyMsg implements memberlist.Delegate; b is only valid during the call.
func (d *delegate) NotifyMsg(b []byte) { (*Membership)(d).receive(b) }

// GetBroadcasts implements memberlist.Delegate. muster does not broadcast application data through
// gossip.
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (d *delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (d *delegate) MergeRemoteState([]byte, bool) {}
