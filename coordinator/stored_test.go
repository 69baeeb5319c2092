package coordinator

import (
	"testing"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[knownCluster](t, "cluster.json")
	storedtest.JSON[storedSettings](t, "settings.json")
	storedtest.JSON[receiver.Message](t, "message.json")
	storedtest.JSON[receiver.Error](t, "failure.json")
}
