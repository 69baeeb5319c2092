package daemon

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[request](t, "request.json")
	storedtest.JSON[reply](t, "reply.json")
}
