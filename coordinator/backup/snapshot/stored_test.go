package snapshot

import (
	"reflect"
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[Header](t, "header.json")
	storedtest.JSON[footer](t, "footer.json")
}

// Another version of Go may compress differently, so the test only reads the file. TestRoundTrip
// ties the writer to the reader.
func TestStoredSnapshotKeepsItsContent(t *testing.T) {
	records, summary, err := readBytes(storedtest.Read(t, "snapshot.bin"))
	if err != nil {
		t.Fatal(err)
	}
	if summary.Header != head || !reflect.DeepEqual(records, some) {
		t.Errorf("got %+v with %+v, want %+v with %+v", summary.Header, records, head, some)
	}
	storedtest.Complete(t, records)
}
