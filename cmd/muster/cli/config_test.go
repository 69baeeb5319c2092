package cli

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/clientconfig"
)

func TestACommandRefusesAContextWithoutACertificate(t *testing.T) {
	path := filepath.Join(t.TempDir(), "client.yaml")
	conf := clientconfig.Config{Contexts: []clientconfig.Context{{Name: "prod", Server: "127.0.0.1:7700"}}}
	if err := conf.Save(path); err != nil {
		t.Fatal(err)
	}
	_, err := ConfigFlags{File: path, Context: "prod"}.Target(Env{Getenv: func(string) string { return "" }})
	if err == nil || !strings.Contains(err.Error(), `context "prod": certificate and key: required`) {
		t.Errorf("got %v", err)
	}
}
