package process

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// test/guest checks the profile's effect on a kernel with AppArmor.
func TestAppArmorProfileIsLoadedOnlyWhereNeeded(t *testing.T) {
	for name, c := range map[string]struct {
		loaded, parser, want, err string
	}{
		"no AppArmor":      {parser: "false"},
		"already loaded":   {loaded: "muster-default.12", parser: "false", want: "muster-default"},
		"other profiles":   {loaded: "unbound.3", parser: "true", want: "muster-default"},
		"parser fails":     {loaded: "unbound.3", parser: "false", err: "load the AppArmor profile muster-default: exit status 1"},
		"a longer name":    {loaded: "muster-default-2.3", parser: "false", err: "exit status 1"},
		"parser is absent": {loaded: "unbound.3", parser: "/no/parser", err: "/no/parser"},
	} {
		a := appArmor{sys: t.TempDir(), parser: c.parser}
		if err := os.MkdirAll(filepath.Join(a.sys, "kernel/security/apparmor/policy/profiles", c.loaded), 0o755); err != nil {
			t.Fatal(err)
		}
		got, err := a.ensureProfile(t.Context())
		if got != c.want || (err != nil) != (c.err != "") || err != nil && !strings.Contains(err.Error(), c.err) {
			t.Errorf("%s: got %q, %v; want %q, %q", name, got, err, c.want, c.err)
		}
	}
}
