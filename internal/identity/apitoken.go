package identity

import (
	"crypto/rand"
	"encoding/base32"
	"strings"
)

const (
	// APITokenPrefix starts every named token for the API. People and secret scanners can recognize
	// such a token by it.
	APITokenPrefix = "muster_api_"
	// APITokenHeader is the key of the gRPC metadata that carries such a token. Its value is
	// "Bearer TOKEN".
	APITokenHeader = "authorization"
	// apiTokenAlphabet has only lower-case letters and digits. A double tap therefore selects a
	// whole token, and a token needs no escaping in a cookie, a URL or a shell.
	apiTokenAlphabet = "abcdefghijklmnopqrstuvwxyz234567"
	// apiTokenBytes is the number of random bytes in a token. They give 40 characters.
	apiTokenBytes = 25
)

var apiTokenEncoding = base32.NewEncoding(apiTokenAlphabet)

// NewAPIToken returns the text of a new named token for the API.
func NewAPIToken() string {
	var random [apiTokenBytes]byte
	_, _ = rand.Read(random[:]) // never fails
	return APITokenPrefix + apiTokenEncoding.EncodeToString(random[:])
}

// IsAPIToken reports whether text has exactly the form of a named token for the API. No other
// secret of muster has that form. Only a coordinator can tell whether the token is valid.
func IsAPIToken(text string) bool {
	secret, ok := strings.CutPrefix(text, APITokenPrefix)
	return ok && len(secret) == apiTokenEncoding.EncodedLen(apiTokenBytes) && strings.Trim(secret, apiTokenAlphabet) == ""
}
