package admin

import (
	"encoding/json"
	"strings"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestOnlyASpentTokenHasZeroUsesLeft(t *testing.T) {
	for want, token := range map[string]*musterv1.Token{
		`"uses_left":null`: {Name: "ada"},
		`"uses_left":0`:    {},
		`"uses_left":3`:    {UsesLeft: 3},
	} {
		if got, err := json.Marshal(tokenValue(token)); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("got %s and %v, want %s", got, err, want)
		}
	}
}
