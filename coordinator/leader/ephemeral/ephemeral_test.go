package ephemeral

import (
	"strings"
	"testing"
)

func TestEachConditionAloneKeepsANode(t *testing.T) {
	gone := Facts{Ephemeral: true, Lost: true, LeaseExpired: true}
	if why := Obstacle(gone); why != "" {
		t.Fatal(why)
	}
	for want, change := range map[string]func(*Facts){
		"not an ephemeral":  func(f *Facts) { f.Ephemeral = false },
		"connected":         func(f *Facts) { f.Connected = true },
		"not confirmed":     func(f *Facts) { f.Lost = false },
		"lease":             func(f *Facts) { f.LeaseExpired = false },
		"frozen":            func(f *Facts) { f.Frozen = true },
		"restore":           func(f *Facts) { f.Restoring = true },
		"claim a/b":         func(f *Facts) { f.Claim = "a/b" },
		"has the pod a/b":   func(f *Facts) { f.Pod = "a/b" },
		"a/b may still run": func(f *Facts) { f.Awaited = "a/b" },
	} {
		facts := gone
		change(&facts)
		if why := Obstacle(facts); !strings.Contains(why, want) {
			t.Errorf("got %q, want %q", why, want)
		}
	}
}
