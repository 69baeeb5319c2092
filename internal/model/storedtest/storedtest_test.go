package storedtest

import (
	"fmt"
	"strings"
	"testing"
)

func TestEveryChangeOfAFormatIsReported(t *testing.T) {
	type item struct {
		A int `json:"a,omitempty"`
		B int `json:"b,omitempty"`
	}
	type list struct {
		Items []*item `json:"items"`
	}
	type untagged struct {
		A int `json:",omitempty"`
	}
	for name, c := range map[string]struct {
		value        any
		golden, want string
	}{
		"no change":      {&list{}, `{"items": [{"a": 1}, {"b": 2}]}`, "<nil>"},
		"new field":      {&list{}, `{"items": [{"a": 1}]}`, "item.B is not set"},
		"empty list":     {&list{}, `{"items": [null]}`, "list.Items is not set"},
		"removed field":  {&item{}, `{"a": 1, "b": 2, "c": 3}`, "the format has changed"},
		"swapped names":  {&item{}, `{"b": 1, "a": 2}`, "the format has changed"},
		"other case":     {&item{}, `{"A": 1, "b": 2}`, "the format has changed"},
		"other type":     {&item{}, `{"a": "1", "b": 2}`, "cannot unmarshal"},
		"implicit names": {&map[string]untagged{}, `{"key": {"A": 1}}`, "untagged.A has no explicit name"},
	} {
		if got := fmt.Sprint(checkJSON([]byte(c.golden), c.value)); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %q", name, got, c.want)
		}
	}
}
