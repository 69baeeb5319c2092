package identity

import (
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
)

// tokenPrefix starts every token and includes the format version.
const tokenPrefix = "muster:v1:"

// SecretBytes is the number of random bytes in a token's secret.
const SecretBytes = 32

// Token is a join token. It identifies the cluster to trust, and authorizes a new node or user to
// request a certificate.
type Token struct {
	// CAHash pins the cluster's CA. See the function [CAHash].
	CAHash string
	// ID is the token's public name, at most 32 lower-case letters and digits.
	ID string
	// Secret is a random value of length SecretBytes, encoded as base64 with the URL alphabet and
	// no padding.
	Secret string
}

// String formats the token as muster:v1:CA-HASH:ID:SECRET.
func (t Token) String() string { return tokenPrefix + t.CAHash + ":" + t.ID + ":" + t.Secret }

// MaxTokenTTL and MaxTokenUses are the highest limits that the API allows for an ordinary Token.
const MaxTokenTTL, MaxTokenUses = 30 * 24 * time.Hour, 1000

// ParseToken parses a token, ignoring surrounding white space. Errors never quote the input,
// because it may contain a secret.
func ParseToken(text string) (Token, error) {
	text = strings.TrimSpace(text)
	if strings.HasPrefix(text, APITokenPrefix) {
		return Token{}, fmt.Errorf(`%w: it is for the API; want one from "muster token create" without --api`, ErrToken)
	}
	rest, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok {
		if strings.HasPrefix(text, "muster:") {
			return Token{}, fmt.Errorf("%w of a supported version: want %s…", ErrToken, tokenPrefix)
		}
		return Token{}, fmt.Errorf("%w: want %sCA-HASH:ID:SECRET", ErrToken, tokenPrefix)
	}
	parts := strings.Split(rest, ":")
	if len(parts) != 3 {
		return Token{}, fmt.Errorf("%w: want %sCA-HASH:ID:SECRET; was it cut off?", ErrToken, tokenPrefix)
	}
	t := Token{CAHash: parts[0], ID: parts[1], Secret: parts[2]}
	if b, err := hex.DecodeString(t.CAHash); err != nil || len(b) != 32 || strings.ToLower(t.CAHash) != t.CAHash {
		return Token{}, fmt.Errorf("%w: the CA's hash is not 64 hex digits", ErrToken)
	}
	if !ValidTokenID(t.ID) {
		return Token{}, fmt.Errorf("%w: the ID must be 1 to 32 lower-case letters and digits", ErrToken)
	}
	if b, err := base64.RawURLEncoding.DecodeString(t.Secret); err != nil || len(b) != SecretBytes {
		return Token{}, fmt.Errorf("%w: the secret is malformed; was it cut off?", ErrToken)
	}
	return t, nil
}

// ValidTokenID reports whether id is a well-formed token ID.
func ValidTokenID(id string) bool {
	return id != "" && len(id) <= 32 && strings.Trim(id, "abcdefghijklmnopqrstuvwxyz0123456789") == ""
}
