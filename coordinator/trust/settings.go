package trust

import "github.com/musterhq/muster/coordinator/store"

// SettingsKey is the key of the record with the cluster's settings. The record's data is a SealedSettings in JSON.
var SettingsKey = store.Key{Family: store.Config, Name: "settings"}

// SealedSettings has the cluster's settings, encrypted with the SecretKey. They include the URLs of receivers, which are secret.
type SealedSettings struct {
	KeyID  string
	Sealed []byte
	// OnlyDefaults is true if no flag has set any of the settings. A restore without the key then loses nothing. Older builds did not
	// write this field.
	OnlyDefaults bool `json:",omitempty"`
}
