package identity

import (
	"net/url"
	"strings"
	"testing"
)

func TestOnlyAWholeAPITokenHasItsForm(t *testing.T) {
	token := NewAPIToken()
	if !IsAPIToken(token) || url.QueryEscape(token) != token || token == NewAPIToken() {
		t.Errorf("a new token is %q", token)
	}
	middle := len(token) - 10
	for _, text := range []string{
		"", APITokenPrefix, token[1:], token[:len(token)-1], token + "a", " " + token, strings.ToUpper(token),
		token[:middle] + "\n" + token[middle+1:],
	} {
		if IsAPIToken(text) {
			t.Errorf("%q counts as a token", text)
		}
	}
}
