package coordinator

import (
	"encoding/json"
	"maps"
	"testing"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[knownCluster](t, "cluster.json")
	storedtest.JSON[storedSettings](t, "settings.json")
	storedtest.JSON[receiverlist.List](t, "receivers.json")
	storedtest.JSON[[]string](t, "receiverflag.json")
	storedtest.JSON[receiver.Message](t, "message.json")
	storedtest.JSON[receiver.Error](t, "failure.json")
}

func TestStoredSettingsKeepTheirNamesAndValues(t *testing.T) {
	var stored storedSettings
	if err := json.Unmarshal(storedtest.Read(t, "settings.json"), &stored); err != nil {
		t.Fatal(err)
	}
	settings, err := stored.settings()
	if err != nil {
		t.Fatal(err)
	}
	settings.Given = func(string) bool { return true }
	if got := settings.changed(); !maps.Equal(got, stored.Values) {
		t.Errorf("got %v, want %v", got, stored.Values)
	}
}
