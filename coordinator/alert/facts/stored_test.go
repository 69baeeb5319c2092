package facts

import (
	"testing"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[[]rules.Wait](t, "waits.json")
	storedtest.JSON[rules.Terms](t, "terms.json")
}
