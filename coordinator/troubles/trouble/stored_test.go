package trouble

import (
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredRecordKeepsItsFormat(t *testing.T) { storedtest.JSON[Record](t, "record.json") }
