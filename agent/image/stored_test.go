package image

import (
	"testing"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/storedtest"
)

func TestStoredFormatIsUnchanged(t *testing.T) {
	storedtest.JSON[index](t, "index.json")
	storedtest.JSON[container.ImageConfig](t, "config.json")
}
