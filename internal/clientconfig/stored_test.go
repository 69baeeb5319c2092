package clientconfig

import (
	"testing"

	"go.yaml.in/yaml/v2"

	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	var config Config
	if err := yaml.UnmarshalStrict(storedtest.Read(t, "config.yaml"), &config); err != nil {
		t.Fatal(err)
	}
	storedtest.Complete(t, config)
	written, err := yaml.Marshal(config)
	if err != nil {
		t.Fatal(err)
	}
	storedtest.Equal(t, "config.yaml", written)
}
