package netmode

import (
	"cmp"
	"fmt"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// key is the key of the Record.
var key = store.Key{Family: store.Config, Name: "podnetwork"}

// Record is the state that is in effect. It is stored as JSON, apart from the encrypted settings.
// So a restore without their key keeps it.
type Record struct {
	Mode spec.PodNetworkMode `json:"mode"`
	// Restricted is false in a cluster of version 0.1.0 that has never had the setting
	// pod-access-from.
	Restricted bool `json:"restricted"`
}

// Create returns the write of a new cluster's Record. An empty mode selects VXLAN. The write must
// be in the transaction that creates the cluster, because a store without the Record counts as one
// of version 0.1.0.
func Create(mode spec.PodNetworkMode) store.Write {
	return store.Write{Key: key, Value: store.EncodeJSON(Record{Mode: cmp.Or(mode, spec.PodNetworkVXLAN), Restricted: true})}
}

// Read returns the Record and its revision. A store without one has direct routes, and is open. The
// error wraps store.ErrDamaged or store.ErrTooNew.
func Read(v *store.View) (r Record, revision int64, err error) {
	rec := v.Lookup(key)
	if rec == nil {
		return Record{Mode: spec.PodNetworkDirect}, 0, nil
	}
	if err := rec.DecodeJSON(&r); err != nil {
		return r, rec.Revision, err
	}
	if !known(r.Mode) {
		return r, rec.Revision, fmt.Errorf("the record %s was %w", key, store.ErrTooNew)
	}
	return r, rec.Revision, nil
}

// Mode returns the mode that is in effect. It is for the leader, whose term does not begin if Read
// fails.
func Mode(v *store.View) spec.PodNetworkMode {
	r, _, _ := Read(v)
	return r.Mode
}

func known(mode spec.PodNetworkMode) bool {
	return mode == spec.PodNetworkVXLAN || mode == spec.PodNetworkDirect
}
