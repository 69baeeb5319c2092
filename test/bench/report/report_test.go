package report

import (
	"errors"
	"testing"
)

func TestThousandsAreSeparated(t *testing.T) {
	for v, want := range map[float64]string{0: "0", 999.4: "999", 999.6: "1,000", 12345: "12,345", 1234567: "1,234,567"} {
		if got := Thousands(v); got != want {
			t.Errorf("%v: %s, want %s", v, got, want)
		}
	}
}

func TestInsertReplacesOnlyTextBetweenMarkers(t *testing.T) {
	const makeTarget = "bench NAME=peers"
	beginMarker, endMarker := markers(makeTarget)
	place := beginMarker + "\nold\n" + endMarker + "\n"
	got, err := insert([]byte("before\n"+place+"after\n"), makeTarget, "\nnew\n")
	if want := "before\n" + beginMarker + "\n\nnew\n\n" + endMarker + "\nafter\n"; err != nil || string(got) != want {
		t.Errorf("%v, %q, want %q", err, got, want)
	}
	again, err := insert(got, makeTarget, "new")
	if err != nil || string(again) != string(got) {
		t.Errorf("written twice: %v, %q", err, again)
	}
	for _, document := range []string{
		"", "before\n", beginMarker + "\n", endMarker + "\n" + beginMarker + "\n", place + place, beginMarker + endMarker,
	} {
		if got, err := insert([]byte(document), makeTarget, "new"); !errors.Is(err, errNoMarkers) || got != nil {
			t.Errorf("%q: %q, %v, want errNoMarkers", document, got, err)
		}
	}
}
