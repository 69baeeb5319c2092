package coordinator

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestNewEncryptionKeyIsRefusedIfSecretsExist(t *testing.T) {
	s := memory.New()
	defer s.Close()
	find := func(dir string) *trust.SecretKey {
		k, err := trust.FindSecretKey(dir)
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	first := t.TempDir()
	if err := saveKey(t.Context(), s, find(first), false); err != nil || find(first).New() {
		t.Errorf("without Secrets: %v, saved %v", err, !find(first).New())
	}
	late := find(t.TempDir())

	secret := store.Write{Key: store.Key{Family: store.Secrets, Namespace: "default", Name: "a"}, Value: &spec.Secret{}}
	if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{secret}}); err != nil {
		t.Fatal(err)
	}
	if err := saveKey(t.Context(), s, find(first), false); err != nil {
		t.Errorf("with its key: %v", err)
	}
	err := saveKey(t.Context(), s, late, false)
	if repair := (*RepairError)(nil); !errors.As(err, &repair) || !strings.Contains(err.Error(), late.Path()+" is missing") {
		t.Errorf("with a Secret: %v", err)
	}
	if err := os.WriteFile(late.Path(), []byte("the right one"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := saveKey(t.Context(), s, late, false); err == nil {
		t.Error("a key that was copied during start-up is ignored")
	}
	if text, err := os.ReadFile(late.Path()); err != nil || string(text) != "the right one" {
		t.Errorf("the copied key became %q, %v", text, err)
	}
}
