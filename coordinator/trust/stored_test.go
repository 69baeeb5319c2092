package trust

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[[]APIToken](t, "apitokens.json")
	storedtest.JSON[nodeRecord](t, "node.json")
	storedtest.JSON[SealedSettings](t, "settings.json")
	storedtest.JSON[tokenRecord](t, "token.json")
	storedtest.JSON[caRecord](t, "ca.json")
	storedtest.JSON[map[string]User](t, "users.json")
}
