package troubles

import (
	"testing"

	"github.com/musterhq/muster/coordinator/troubles/trouble"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredRecordKeepsItsFormat(t *testing.T) { storedtest.JSON[trouble.Record](t, "record.json") }
