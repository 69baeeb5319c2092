package checks

import (
	"strings"
	"testing"
)

func TestOnlyOneNamedCheckCountsAsACheck(t *testing.T) {
	for args, want := range map[string]string{
		"check/shop": "shop", "checks shop": "shop", "": "", "shop": "", "check": "", "pod/shop": "", "check/a check/b": "",
	} {
		if got := checkName(strings.Fields(args)); got != want {
			t.Errorf("%q: got %q, want %q", args, got, want)
		}
	}
}
