package page

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/ui"
)

func TestBadFlagsAreNamed(t *testing.T) {
	for want, f := range map[string]flags{
		"--public needs -l": {Config: ui.Config{Public: true, Selector: " "}},
		"-l a in":           {Config: ui.Config{Public: true, Selector: "a in"}},
		"need --public":     {Config: ui.Config{Selector: "a=b"}},
		"--token-file":      {Config: ui.Config{Public: true, Selector: "a=b"}, tokenFile: "token"},
		"--tls-key-file":    {certFile: "cert.pem"},
		"--listen 8080":     {Config: ui.Config{Listen: "8080"}},
		"--external-url":    {externalURL: "ops.example/muster"},
	} {
		if err := f.check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
