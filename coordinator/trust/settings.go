package trust

import (
	"encoding/json"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/wire"
)

// SettingsKey is the key of the record with the cluster's settings. The record's data is a
// SealedSettings in JSON.
var SettingsKey = store.Key{Family: store.Config, Name: "settings"}

// SealedSettings has the cluster's settings, encrypted with the SecretKey. They include the URLs of
// receivers, which are secret.
type SealedSettings struct {
	KeyID  string `json:"KeyID"`
	Sealed []byte `json:"Sealed"`
	// OnlyDefaults is true if no flag has set any of the settings. A restore without the key then
	// loses nothing.
	OnlyDefaults bool `json:"OnlyDefaults,omitempty"`
}

// OpenSettings decrypts the data of the record SettingsKey. It fails if the data is malformed, or
// if the key is missing or wrong. The result onlyDefaults is SealedSettings.OnlyDefaults. It needs
// no key, so it is also valid after an error.
func OpenSettings(data []byte, key wire.Sealer) (plain []byte, onlyDefaults bool, err error) {
	var sealed SealedSettings
	if err := json.Unmarshal(data, &sealed); err != nil {
		return nil, false, err
	}
	plain, err = key.Open(SettingsKey.String(), sealed.KeyID, sealed.Sealed)
	return plain, sealed.OnlyDefaults, err
}
