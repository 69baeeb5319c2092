package trust

import (
	"bytes"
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

func TestStoredSecretCanBeDecrypted(t *testing.T) {
	key, err := newSecretKey("", bytes.Repeat([]byte{1}, 32), nil)
	if err != nil {
		t.Fatal(err)
	}
	if plain, err := key.Open("secrets/shop/web", "72cd6e84", storedtest.Read(t, "sealed.bin")); string(plain) != "plain" {
		t.Errorf("got %q, %v", plain, err)
	}
}
