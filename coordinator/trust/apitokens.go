package trust

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
)

const (
	// defaultAPITokenTTL is the lifetime of an API token whose request has none.
	defaultAPITokenTTL = 90 * 24 * time.Hour
	// minAPITokenTTL and maxAPITokenTTL limit the lifetime of an API token. The revocation of a
	// user may be dropped after userLife, so a token must not live longer.
	minAPITokenTTL, maxAPITokenTTL = time.Second, userLife
	// maxAPITokens limits the stored API tokens, because all of them are in one record.
	maxAPITokens = 1000
	// revokedSeries is the series of a token that was revoked by its ID. It is below the series of
	// every user, so coordinators of 0.1.0 refuse the token too. They would ignore a new field, and
	// drop it with their next write.
	revokedSeries = -1
)

// ErrCannotVerify means that this coordinator can't tell whether an API token is valid, because its
// view of the store may lack the token.
var ErrCannotVerify = errors.New("the coordinator can't verify the token, because it is starting or has no leader")

// errNoAPIToken is the error for a header that has something else than an API token.
var errNoAPIToken = fmt.Errorf(`%w: want the header "authorization: Bearer %s…", with a token from "muster token create --api"`,
	ErrTokenUnknown, identity.APITokenPrefix)

// errAPIToken is the error for an API token in a join or a login.
var errAPIToken = fmt.Errorf(`%w: it is for the API: a join or a login needs one from "muster token create" without --api`,
	ErrTokenRole)

// apiTokensKey is the record with all API tokens, oldest first.
var apiTokensKey = store.Key{Family: store.Config, Name: "apitokens"}

// APIToken is a named token for the API, without its secret. It stands for a user, as a certificate
// does.
type APIToken struct {
	Name    string        `json:"name"`
	Role    identity.Role `json:"role"`
	Expires time.Time     `json:"expires"`
	// Created is zero if version 0.1.0 has created the token, or has written the record since.
	Created time.Time `json:"created,omitzero"`
	// Hash is the SHA-256 of the token's text.
	Hash []byte `json:"hash"`
	// Series and CA are as in a certificate (see identity.Principal). So a token is revoked
	// together with the certificates of its user, and ends with the CA that was current at its
	// creation.
	Series int64 `json:"series,omitempty"`
	CA     int   `json:"ca,omitempty"`
}

// apiTokenID returns the public ID of the token with the given hash.
func apiTokenID(hash []byte) string { return fmt.Sprintf("%.12s", hex.EncodeToString(hash)) }

// Principal returns the caller that the token stands for.
func (t APIToken) Principal() identity.Principal {
	return identity.Principal{Kind: identity.KindUser, Name: t.Name, Role: t.Role, Series: t.Series, CA: t.CA, Token: apiTokenID(t.Hash)}
}

// check returns an error if the token is revoked or has expired. The parameter oldestCA is the
// number of the oldest CA that is valid.
func (t APIToken) check(revoked identity.Revocations, oldestCA int, now time.Time) error {
	switch {
	case t.Series == revokedSeries:
		return fmt.Errorf(`user %s: %w by "muster token revoke"`, t.Name, ErrTokenRevoked)
	case t.Series < revoked[t.Name]:
		return fmt.Errorf(`user %s: %w by "muster user revoke"`, t.Name, ErrTokenRevoked)
	case t.CA < oldestCA:
		return fmt.Errorf(`user %s: %w by "muster rotate finish"`, t.Name, ErrTokenRevoked)
	case !now.Before(t.Expires):
		return fmt.Errorf("user %s: %w: at %s", t.Name, ErrTokenExpired, t.Expires.UTC().Format(time.RFC3339))
	}
	return nil
}

// readAPITokens returns all stored tokens, and the revision of their record.
func (a *Authority) readAPITokens(ctx context.Context) ([]APIToken, int64, error) {
	rec, err := a.store.Get(ctx, apiTokensKey)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, 0, err
	}
	var tokens []APIToken
	err = rec.DecodeJSON(&tokens)
	return tokens, rec.Revision, err
}

// readValidAPITokens returns the stored tokens that are neither revoked nor expired.
func (a *Authority) readValidAPITokens(ctx context.Context) ([]APIToken, error) {
	users, err := readUsers(ctx, a.store)
	if err != nil {
		return nil, err
	}
	tokens, _, err := a.readAPITokens(ctx)
	return slices.DeleteFunc(tokens, func(t APIToken) bool { return t.check(users.revoked, a.step/2, a.now()) != nil }), err
}

// VerifyAPIToken returns the user of an API token. It fails unless the token is valid now. It needs
// no quorum if the Authority reads a local copy of the store.
func (a *Authority) VerifyAPIToken(ctx context.Context, text string) (identity.Principal, error) {
	user, err := a.users.userOf(text)
	if err == nil {
		return user, a.users.check(user)
	}
	viewIsEmpty := a.users.view().Lookup(caKey) == nil
	if !errors.Is(err, ErrCannotVerify) || !viewIsEmpty {
		return identity.Principal{}, err
	}
	// The view stays empty if the coordinator has started without a quorum, so read the store
	// itself.
	tokens, err := a.readValidAPITokens(ctx)
	if err != nil {
		return identity.Principal{}, err
	}
	hash := sha256.Sum256([]byte(text))
	for _, token := range tokens {
		if subtle.ConstantTimeCompare(hash[:], token.Hash) == 1 {
			return token.Principal(), nil
		}
	}
	return identity.Principal{}, ErrCannotVerify
}

// CreateAPIToken returns the text of a new token for the named user, its description, and the
// revision of the write. Only a hash of the text is stored. A TTL of zero means 90 days. The user's
// other tokens stay valid.
func (a *Authority) CreateAPIToken(ctx context.Context, name string, role identity.Role, ttl time.Duration) (
	text string, token APIToken, revision int64, err error,
) {
	ttl = cmp.Or(ttl, defaultAPITokenTTL)
	if err := checkUserName(name); err != nil {
		return "", token, 0, err
	}
	switch {
	case !role.ForUsers():
		return "", token, 0, fmt.Errorf("%w: role %q: want viewer, responder, editor or admin", ErrTokenBounds, role)
	case ttl < minAPITokenTTL || ttl > maxAPITokenTTL:
		return "", token, 0, fmt.Errorf("%w: ttl %v: want 1s to 365 days", ErrTokenBounds, ttl)
	}
	text = identity.NewAPIToken()
	hash := sha256.Sum256([]byte(text))
	now := a.now()
	token = APIToken{Name: name, Role: role, Created: now, Expires: now.Add(ttl), Hash: hash[:], CA: a.generation()}
	for range maxAttempts {
		revision, err = a.addAPIToken(ctx, &token)
		if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	if err != nil {
		return "", token, 0, fmt.Errorf("create token: %w", err)
	}
	return text, token, revision, nil
}

// addAPIToken sets the token's series, and stores the token. A token that has ended stays in the
// record until its place is needed.
// Until then, its holder gets an error that says why it has ended.
func (a *Authority) addAPIToken(ctx context.Context, token *APIToken) (revision int64, err error) {
	users, err := readUsers(ctx, a.store)
	if err != nil {
		return 0, err
	}
	tokens, read, err := a.readAPITokens(ctx)
	if err != nil {
		return 0, err
	}
	if len(tokens) >= maxAPITokens {
		tokens = slices.DeleteFunc(tokens, func(t APIToken) bool { return t.check(users.revoked, a.step/2, a.now()) != nil })
	}
	if len(tokens) >= maxAPITokens {
		return 0, fmt.Errorf(`%w: %d API tokens are valid: end some with "muster token revoke"`, ErrTooManyTokens, len(tokens))
	}
	token.Series = users.byName[token.Name].Series
	t := store.Swap(apiTokensKey, read, store.EncodeJSON(append(tokens, *token)))
	t.If = append(t.If, store.Cond{Key: usersKey, Revision: users.revision})
	return a.store.Commit(ctx, t)
}

// revokeAPIToken revokes the API token with the given ID, or returns ErrTokenUnknown. The user's
// other tokens stay valid.
func (a *Authority) revokeAPIToken(ctx context.Context, id string) error {
	for range maxAttempts {
		tokens, read, err := a.readAPITokens(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(tokens, func(t APIToken) bool { return apiTokenID(t.Hash) == id })
		if i < 0 {
			return ErrTokenUnknown
		}
		tokens[i].Series = revokedSeries
		_, err = a.store.Commit(ctx, store.Swap(apiTokensKey, read, store.EncodeJSON(tokens)))
		if !errors.Is(err, store.ErrConflict) && !errors.Is(err, store.ErrUnknown) {
			return err
		}
	}
	return fmt.Errorf("token %s: %w %d times", id, store.ErrConflict, maxAttempts)
}

// apiTokenTable has the API tokens of one view of the store. It is never modified after it was
// published.
type apiTokenTable struct {
	// revision is the higher revision of the two records from which the table was made: the tokens
	// and the CA.
	revision    int64
	byID        map[string]APIToken
	oldestFirst []APIToken
	oldestCA    int
	err         error
}

// apiTokens returns the current table.
func (u *Users) apiTokens() *apiTokenTable {
	view := u.view()
	ca := view.Lookup(caKey)
	// Every store has a CA, so a view without one is not filled yet.
	if ca == nil {
		return &apiTokenTable{err: ErrCannotVerify}
	}
	var rec store.Record
	if found := view.Lookup(apiTokensKey); found != nil {
		rec = *found
	}
	revision := max(ca.Revision, rec.Revision)
	if t := u.latestTokens.Load(); t != nil && t.revision == revision {
		return t
	}
	var stored Authority
	caErr := stored.load(*ca)
	var tokens []APIToken
	err := rec.DecodeJSON(&tokens)
	t := &apiTokenTable{revision: revision, byID: map[string]APIToken{}, oldestCA: stored.step / 2, err: errors.Join(caErr, err)}
	t.oldestFirst = tokens
	for _, token := range tokens {
		t.byID[apiTokenID(token.Hash)] = token
	}
	u.latestTokens.Store(t)
	return t
}

// APIToken returns the token with the given ID (see identity.Principal.Token). It fails unless that
// token is valid now.
func (u *Users) APIToken(id string) (APIToken, error) {
	tokens, users := u.apiTokens(), u.table()
	if err := cmp.Or(tokens.err, users.err); err != nil {
		return APIToken{}, err
	}
	token, ok := tokens.byID[id]
	if !ok {
		return APIToken{}, ErrTokenUnknown
	}
	return token, token.check(users.revoked, tokens.oldestCA, time.Now())
}

// APITokens returns the valid API tokens by the name of their user.
func (u *Users) APITokens() map[string][]APIToken {
	byName := map[string][]APIToken{}
	for id := range u.apiTokens().byID {
		if token, err := u.APIToken(id); err == nil {
			byName[token.Name] = append(byName[token.Name], token)
		}
	}
	return byName
}

// HasAPITokens reports whether the store has an API token for the named user, even one that has
// ended.
func (u *Users) HasAPITokens(name string) bool {
	for _, token := range u.apiTokens().byID {
		if token.Name == name {
			return true
		}
	}
	return false
}

// bearer returns the user of the API token in the values of the header "authorization". The token
// may have ended, so the caller must also call check. bearer reads only memory, and keeps nothing
// about a wrong token. So wrong tokens can't affect a valid one.
func (u *Users) bearer(headers []string) (identity.Principal, error) {
	scheme, text, _ := strings.Cut(headers[0], " ")
	if len(headers) > 1 || !strings.EqualFold(scheme, "Bearer") {
		return identity.Principal{}, errNoAPIToken
	}
	return u.userOf(strings.TrimSpace(text))
}

// userOf is like bearer, for the text of a token.
func (u *Users) userOf(text string) (identity.Principal, error) {
	if !identity.IsAPIToken(text) {
		return identity.Principal{}, errNoAPIToken
	}
	tokens := u.apiTokens()
	if tokens.err != nil {
		return identity.Principal{}, tokens.err
	}
	hash := sha256.Sum256([]byte(text))
	token := tokens.byID[apiTokenID(hash[:])]
	if subtle.ConstantTimeCompare(hash[:], token.Hash) == 1 {
		return token.Principal(), nil
	}
	if !u.HasLeader() {
		return identity.Principal{}, ErrCannotVerify
	}
	return identity.Principal{}, ErrTokenUnknown
}
