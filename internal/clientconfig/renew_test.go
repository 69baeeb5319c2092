package clientconfig

import (
	"path/filepath"
	"testing"
)

func TestClientTakesEachNewCertificateFromItsFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "client.yaml")
	r := &renewable{context: withCertificates(t)}
	r.context.File = path
	for i := range 3 {
		if err := (&Config{Contexts: []Context{withCertificates(t)}}).Save(path); err != nil {
			t.Fatal(err)
		}
		if !r.reload() {
			t.Fatalf("renewal %d is ignored", i+1)
		}
	}
}
