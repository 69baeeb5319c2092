package trust

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base32"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/validation"
)

// The limits and defaults of tokens.
const (
	MinTTL, MaxTTL, DefaultTTL = time.Minute, identity.MaxTokenTTL, time.Hour
	MaxUses, DefaultUses       = identity.MaxTokenUses, 1
	// MaxEphemeralTTL is the longest TTL of an ephemeral token. Such a token stays in a launch
	// template for years.
	MaxEphemeralTTL = caLife
	// MaxTokens limits the number of unexpired tokens.
	MaxTokens = 1000
	// maxLabels limits the number of labels of a token. A join copies the labels to the nodeRecord,
	// and each check of the node's certificate decodes that record.
	maxLabels = 64
	// maxJoinsPerUse limits the joins, including retries, for each allowed use of a token. Without
	// a limit, a client that has no certificate yet could cause any number of writes to the store.
	maxJoinsPerUse = 50
)

// Errors about tokens. A caller with a wrong secret always gets ErrTokenUnknown, so that the error
// reveals nothing about the token.
var (
	// ErrTokenUnknown means that there is no such token, or that the secret is wrong.
	ErrTokenUnknown = errors.New("token is unknown to this cluster")
	// ErrTokenUsed means that a token has no uses left.
	ErrTokenUsed = errors.New("token has been used already")
	// ErrTokenFull means that nodes occupy all uses of an ephemeral token.
	ErrTokenFull = errors.New("token has no uses left until one of its nodes is deleted")
	// ErrTokenExpired means that a token's TTL has passed.
	ErrTokenExpired = errors.New("token has expired")
	// ErrTokenRevoked means that an admin has revoked the token.
	ErrTokenRevoked = errors.New("token was revoked")
	// ErrTokenRole means that the token's role does not fit the operation, such as a node token in
	// a login.
	ErrTokenRole = errors.New("token is for another role")
	// ErrTokenBounds means that Create was called with an invalid role, TTL, number of uses or
	// label.
	ErrTokenBounds = errors.New("bad token")
	// ErrTooManyTokens means that MaxTokens tokens already exist.
	ErrTooManyTokens = errors.New("too many tokens")
)

var errNoViewer = fmt.Errorf("%w: agents accept only viewer tokens", ErrTokenRole)

// maxAttempts limits the attempts to update a token that other requests are also updating.
const maxAttempts = 50

// Token describes a join token or an API token, without its secret. Only an API token has a Name.
// It has no CreateTime and no UsesLeft.
type Token struct {
	ID         string
	Name       string
	Role       identity.Role
	CreateTime time.Time
	ExpireTime time.Time
	UsesLeft   int
	Labels     map[string]string
	Ephemeral  bool
}

// tokenRecord is the stored form of a token. Its name in the store is "token." followed by the
// token's ID.
type tokenRecord struct {
	Role    identity.Role `json:"role"`
	Created time.Time     `json:"created"`
	Expires time.Time     `json:"expires"`
	Uses    int           `json:"uses"`
	// SecretHash is SHA-256 of the secret.
	SecretHash []byte `json:"secret_hash"`
	Revoked    bool   `json:"revoked,omitempty"`
	// CA is the number of the CA that was current when the token was created; see
	// identity.Principal.CA. After a CA rotation, tokens with an older number are revoked. The CA
	// hash in the token's text can't serve this purpose: the hash is public, so a client could
	// replace it with the hash of the new CA.
	CA int `json:"ca,omitempty"`
	// Users has one entry for each use of the token. An entry is a hash of the client's name and
	// public key. If a client retries with the same key, the retry does not count as another use.
	Users []string `json:"users,omitempty"`
	// Joins counts the joins of nodes, including retries.
	Joins int `json:"joins,omitempty"`
	// Labels are given to each outpost that joins with the token.
	Labels map[string]string `json:"labels,omitempty"`
	// Ephemeral is true if the token is for machines that come and go; see Create. The entries of
	// Users then don't depend on the key. Those of deleted nodes stay until the token is full.
	Ephemeral bool `json:"ephemeral,omitempty"`
}

func (r *tokenRecord) usesLeft() int { return r.Uses - len(r.Users) }

const tokenPrefix = "token."

func tokenKey(id string) store.Key { return store.Key{Family: store.Config, Name: tokenPrefix + id} }

// Create returns a new token, including its secret. Only a hash of the secret is stored. If the TTL
// or the number of uses is zero, the default applies. Create also deletes expired tokens.
//
// An ephemeral token is for nodes and outposts that come and go. Each occupies one use until its
// deletion. A new machine may take the name of an ephemeral node that is gone, if both have the
// same role and their tokens have the same labels.
func (a *Authority) Create(
	ctx context.Context, role identity.Role, ttl time.Duration, uses int, labels map[string]string, ephemeral bool,
) (string, error) {
	ttl = cmp.Or(ttl, DefaultTTL)
	uses = cmp.Or(uses, DefaultUses)
	maxTTL := MaxTTL
	if ephemeral {
		maxTTL = MaxEphemeralTTL
	}
	switch {
	case !role.Valid():
		return "", fmt.Errorf("%w: role %q: want node, outpost, coordinator, viewer, responder, editor or admin", ErrTokenBounds, role)
	case ttl < MinTTL || ttl > maxTTL:
		return "", fmt.Errorf("%w: ttl %v: want %v to %v", ErrTokenBounds, ttl, MinTTL, maxTTL)
	case uses < 1 || uses > MaxUses:
		return "", fmt.Errorf("%w: uses %d: want 1 to %d", ErrTokenBounds, uses, MaxUses)
	case len(labels) > 0 && role != identity.RoleOutpost:
		return "", fmt.Errorf("%w: labels: only for the role outpost", ErrTokenBounds)
	case ephemeral && role != identity.RoleNode && role != identity.RoleOutpost:
		return "", fmt.Errorf("%w: ephemeral: only for the roles node and outpost", ErrTokenBounds)
	case len(labels) > maxLabels:
		return "", fmt.Errorf("%w: labels: at most %d", ErrTokenBounds, maxLabels)
	}
	for key, value := range labels {
		why := validation.CheckLabelKey(key)
		if why == "" {
			why = validation.CheckLabelValue(value)
		}
		if why != "" {
			return "", fmt.Errorf("%w: labels: %.80q: %s", ErrTokenBounds, key+"="+value, why)
		}
	}
	count, err := a.sweep(ctx)
	if err != nil {
		return "", err
	}
	if count >= MaxTokens {
		return "", fmt.Errorf("create token: %w: %d exist: wait until some expire", ErrTooManyTokens, count)
	}
	var random [6 + identity.SecretBytes]byte
	_, _ = rand.Read(random[:]) // never fails
	t := identity.Token{
		CAHash: identity.CAHash(a.ca),
		ID:     strings.ToLower(base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(random[:6])),
		Secret: base64.RawURLEncoding.EncodeToString(random[6:]),
	}
	now := a.now()
	hash := sha256.Sum256([]byte(t.Secret))
	r := &tokenRecord{
		Role: role, Created: now, Expires: now.Add(ttl), Uses: uses, SecretHash: hash[:], CA: a.generation(), Labels: labels,
		Ephemeral: ephemeral,
	}
	if err := a.putToken(ctx, t.ID, 0, r, store.Txn{}); err != nil {
		return "", fmt.Errorf("create token: %w", err)
	}
	return t.String(), nil
}

// List returns the usable join tokens and API tokens, sorted by ID.
func (a *Authority) List(ctx context.Context) ([]Token, error) {
	recs, _, err := a.store.List(ctx, store.Config)
	if err != nil {
		return nil, fmt.Errorf("list tokens: %w", err)
	}
	named, err := a.readValidAPITokens(ctx)
	if err != nil {
		return nil, fmt.Errorf("list tokens: %w", err)
	}
	var tokens []Token
	for _, t := range named {
		tokens = append(tokens, Token{ID: apiTokenID(t.Hash), Name: t.Name, Role: t.Role, ExpireTime: t.Expires})
	}
	nodes := occupantsIn(eachRecord(recs))
	for _, rec := range recs {
		id, r, err := parseToken(rec)
		if err != nil || r == nil {
			continue
		}
		if r.Ephemeral {
			nodes.freeUses(id, r)
		}
		// An ephemeral token without a free use can still replace one of its nodes.
		admits := r.usesLeft() > 0 || r.Ephemeral
		if admits && !a.tokenRevoked(r) && a.now().Before(r.Expires) {
			tokens = append(tokens, Token{
				ID: id, Role: r.Role, CreateTime: r.Created, ExpireTime: r.Expires, UsesLeft: r.usesLeft(), Labels: r.Labels, Ephemeral: r.Ephemeral,
			})
		}
	}
	slices.SortFunc(tokens, func(x, y Token) int { return strings.Compare(x.ID, y.ID) })
	return tokens, nil
}

// Revoke invalidates a join token or an API token. It is idempotent and returns store.ErrNotFound
// for an unknown ID. Certificates that were issued for the token remain valid.
func (a *Authority) Revoke(ctx context.Context, id string) error {
	err := a.updateToken(ctx, id, func(r *tokenRecord, _ *store.Txn) (bool, error) {
		changed := !r.Revoked
		r.Revoked = true
		return changed, nil
	})
	if errors.Is(err, ErrTokenUnknown) {
		err = a.revokeAPIToken(ctx, id)
	}
	if errors.Is(err, ErrTokenUnknown) {
		return fmt.Errorf("token %q: %w", id, store.ErrNotFound)
	}
	return err
}

// Join exchanges a node token for the certificate of a new node. It also returns the CA
// certificate. Both are DER-encoded. Join revokes all earlier certificates for that node name.
//
// role is RoleNode or RoleOutpost. A token for nodes also admits outposts (agents that only probe
// checks), because they have fewer rights.
//
// Join counts the use of the token before it signs, so concurrent joins can't use the token too
// often. A client may retry with the same private key.
func (a *Authority) Join(ctx context.Context, tokenID, secret, node string, role identity.Role, csr []byte) (cert, ca []byte, err error) {
	return a.joinNode(ctx, &joiner{tokenID: tokenID, secret: secret, name: node, role: role}, csr)
}

// Rejoin is like Join, for a machine whose certificate was revoked. It never takes the name back
// from another ephemeral node that runs pods.
func (a *Authority) Rejoin(ctx context.Context, tokenID, secret, node string, role identity.Role, csr []byte) (cert, ca []byte, err error) {
	return a.joinNode(ctx, &joiner{tokenID: tokenID, secret: secret, name: node, role: role, revoked: true}, csr)
}

// joiner is a machine that joins as a node or an outpost.
type joiner struct {
	tokenID, secret string
	name            string
	role            identity.Role
	// revoked is true if the machine's last certificate was revoked.
	revoked bool
	// keyHash is SHA-256 of its public key.
	keyHash []byte
	// deleted is nodeRecord.Deleted of its name, according to the cache.
	deleted int64
}

// nodeClient identifies a node as the client of a token, so that its retry does not consume another
// use. The result changes when the node is deleted. So a deleted node that joins again does consume
// another use.
func nodeClient(role identity.Role, node string, deleted int64) string {
	return fmt.Sprint(role, "/", node, "/", deleted)
}

func (a *Authority) joinNode(ctx context.Context, j *joiner, csr []byte) (cert, ca []byte, err error) {
	if err := checkNodeName(j.name); err != nil {
		return nil, nil, err
	}
	req, err := parseCSR(csr)
	if err != nil {
		return nil, nil, err
	}
	if a.isCoordinator(j.name) {
		return nil, nil, fmt.Errorf("%w: %s is the name of a coordinator: choose another one", ErrRequest, j.name)
	}
	if err := a.deletePredecessor(ctx, j); err != nil {
		return nil, nil, err
	}
	p := identity.Principal{Kind: identity.KindNode, Name: j.name, Role: j.role}
	begin := func(token *tokenRecord, t *store.Txn) (err error) {
		token.Joins++
		// Limit the retries, except for an ephemeral token, which serves any number of machines.
		if token.Joins > maxJoinsPerUse*token.Uses && !token.Ephemeral {
			return ErrTokenUsed
		}
		p.Ephemeral = token.Ephemeral
		p.Series, err = a.startSeries(ctx, j, token, t)
		return err
	}
	fits := func(r identity.Role) bool { return r == identity.RoleNode || r == j.role }
	// An error is ignored here. The function begin reads the same record again, and then returns
	// the error.
	known, _ := parseNode(a.users.view().Lookup(nodeKey(j.name)))
	j.deleted = known.Deleted
	keyHash := sha256.Sum256(req.RawSubjectPublicKeyInfo)
	j.keyHash = keyHash[:]
	if err := a.redeem(ctx, j.tokenID, j.secret, nodeClient(j.role, j.name, j.deleted), req, fits, begin); err != nil {
		return nil, nil, err
	}
	cert, err = a.signNode(p, req)
	return cert, a.chain(), err
}

// JoinCoordinator exchanges a coordinator's token for a certificate, and also returns the CA
// certificate. Both are DER-encoded. If the token is valid, JoinCoordinator calls the callback
// check, possibly more than once. If the callback fails, the token stays unused. A client may retry
// with the same private key.
func (a *Authority) JoinCoordinator(
	ctx context.Context, id, secret, name string, csr []byte, check func() error,
) (cert, ca []byte, err error) {
	req, err := parseCSR(csr)
	if err != nil {
		return nil, nil, err
	}
	if err := checkNodeName(name); err != nil {
		return nil, nil, err
	}
	fits := func(r identity.Role) bool { return r == identity.RoleCoordinator }
	if err := a.redeem(ctx, id, secret, "coordinator/"+name, req, fits, func(*tokenRecord, *store.Txn) error {
		_, _, exists, err := a.readNode(ctx, name)
		if exists {
			return fmt.Errorf("%w: --name %s is the name of a node: choose another one", ErrRequest, name)
		}
		if err != nil {
			return err
		}
		return check()
	}); err != nil {
		return nil, nil, err
	}
	p := identity.Principal{Kind: identity.KindCoordinator, Name: name}
	cert, err = a.sign(p, coordinatorTemplate(nil), req.PublicKey, coordinatorLife)
	return cert, a.chain(), err
}

// Login exchanges a token for a user certificate with the token's role. The user's name is the
// common name in csr.
func (a *Authority) Login(ctx context.Context, tokenID, secret string, csr []byte) (cert, ca []byte, err error) {
	req, err := parseCSR(csr)
	if err != nil {
		return nil, nil, err
	}
	name := req.Subject.CommonName
	if err := checkUserName(name); err != nil {
		return nil, nil, err
	}
	p := identity.Principal{Kind: identity.KindUser, Name: name}
	fits := func(r identity.Role) bool {
		p.Role = r
		return r.ForUsers()
	}
	// who identifies the client, so that its retry does not consume another use of the token. who
	// contains the user's series number, which changes when the user is revoked. So a revoked user
	// who logs in again does consume another use.
	who := fmt.Sprint("user/", name, "/", a.users.All()[name].Series)
	err = a.redeem(ctx, tokenID, secret, who, req, fits, func(_ *tokenRecord, t *store.Txn) error {
		return a.updateUser(ctx, name, t, func(u *User) {
			p.Series = u.Series
			u.CA = a.generation()
			if Outranks(p.Role, u.Role) {
				u.Role = p.Role
			}
		})
	})
	if err != nil {
		return nil, nil, err
	}
	cert, err = a.sign(p, userTemplate(), req.PublicKey, userLife)
	return cert, a.ca.Raw, err
}

// Rotate issues a new certificate to the calling node. Like Join, it also returns the CA
// certificate. Both are DER-encoded.
func (a *Authority) Rotate(ctx context.Context, csr []byte) (cert, ca []byte, err error) {
	if _, err := a.Caller(ctx); err != nil {
		return nil, nil, err
	}
	req, err := parseCSR(csr)
	if err == nil {
		err = a.recordCA(ctx, principal(ctx))
	}
	if err != nil {
		return nil, nil, err
	}
	a.users.renewals.noteRequest(principal(ctx).Name, a.now())
	cert, err = a.signNode(principal(ctx), req)
	return cert, a.chain(), err
}

// Review lets a node validate a bearer token that a client, such as a monitoring tool, has sent to
// it. Only the API tokens of viewers are accepted. Clients must not send more powerful tokens,
// because the node could misuse them.
func (a *Authority) Review(ctx context.Context, text string) error {
	if _, err := a.Caller(ctx); err != nil {
		return err
	}
	if login, err := identity.ParseToken(text); err == nil {
		return a.reviewLoginToken(ctx, login)
	}
	user, err := a.VerifyAPIToken(ctx, text)
	if err == nil && user.Role != identity.RoleViewer {
		return errNoViewer
	}
	return err
}

// reviewLoginToken serves the agents of 0.1.0, which take no other bearer token. Newer agents
// refuse a login token without a review.
func (a *Authority) reviewLoginToken(ctx context.Context, login identity.Token) error {
	return a.updateToken(ctx, login.ID, func(r *tokenRecord, _ *store.Txn) (write bool, err error) {
		switch err := a.checkToken(r, login.Secret); {
		case err != nil:
			return false, err
		case r.usesLeft() <= 0:
			return false, ErrTokenUsed
		case r.Role != identity.RoleViewer:
			return false, errNoViewer
		}
		return false, nil
	})
}

func parseCSR(csr []byte) (*x509.CertificateRequest, error) {
	r, err := identity.ParseRequest(csr)
	if err != nil {
		return nil, fmt.Errorf("%w: csr: %w", ErrRequest, err)
	}
	return r, nil
}

// redeem consumes one use of a token for a certificate request. The callback extend receives the
// transaction that updates the token. It can add to the transaction, or reject the request.
func (a *Authority) redeem(
	ctx context.Context, id, secret, who string, csr *x509.CertificateRequest, fits func(identity.Role) bool,
	extend func(*tokenRecord, *store.Txn) error,
) error {
	if identity.IsAPIToken(id) || identity.IsAPIToken(secret) {
		return errAPIToken
	}
	return a.updateToken(ctx, id, func(r *tokenRecord, t *store.Txn) (bool, error) {
		if err := a.checkToken(r, secret); err != nil {
			return false, err
		}
		if !fits(r.Role) {
			return false, fmt.Errorf("%w: it is for the role %s", ErrTokenRole, r.Role)
		}
		entry := useEntry(who, csr.RawSubjectPublicKeyInfo)
		if r.Ephemeral {
			entry = useEntry(who, nil)
		}
		if !slices.Contains(r.Users, entry) {
			if err := a.requireFreeUse(ctx, id, r); err != nil {
				return false, err
			}
			r.Users = append(r.Users, entry)
		}
		return true, extend(r, t)
	})
}

// useEntry returns a client's entry in tokenRecord.Users.
func useEntry(who string, publicKey []byte) string {
	sum := sha256.Sum256(append([]byte(who+"\x00"), publicKey...))
	return base64.RawURLEncoding.EncodeToString(sum[:16])
}

// requireFreeUse returns ErrTokenUsed or ErrTokenFull unless the token admits another client. It
// may remove the entries of deleted nodes from r.
func (a *Authority) requireFreeUse(ctx context.Context, id string, r *tokenRecord) error {
	if r.usesLeft() > 0 {
		return nil
	}
	if !r.Ephemeral {
		return ErrTokenUsed
	}
	nodes, err := a.readOccupants(ctx, id, r)
	if err != nil {
		return err
	}
	nodes.freeUses(id, r)
	if r.usesLeft() <= 0 {
		return ErrTokenFull
	}
	return nil
}

// checkToken verifies the secret, and then checks whether the token is revoked or expired. The
// secret comes first, so that a caller with a wrong secret learns nothing about the token's state.
func (a *Authority) checkToken(r *tokenRecord, secret string) error {
	sum := sha256.Sum256([]byte(secret))
	switch {
	case subtle.ConstantTimeCompare(sum[:], r.SecretHash) != 1:
		return ErrTokenUnknown
	case a.tokenRevoked(r):
		return ErrTokenRevoked
	case !a.now().Before(r.Expires):
		return fmt.Errorf("%w: at %s", ErrTokenExpired, r.Expires.UTC().Format(time.RFC3339))
	}
	return nil
}

// tokenRevoked reports whether a token is revoked. An admin can revoke it directly. The end of a CA
// rotation also revokes all tokens that were created before the rotation started.
func (a *Authority) tokenRevoked(r *tokenRecord) bool { return r.Revoked || r.CA < a.step/2 }

// updateToken reads a token, passes it to f, and writes it back if f returns true. f may modify the
// token and extend the transaction. If the write conflicts or its outcome is unknown, all steps are
// repeated, so f must be idempotent.
func (a *Authority) updateToken(ctx context.Context, id string, f func(*tokenRecord, *store.Txn) (write bool, err error)) error {
	if !identity.ValidTokenID(id) {
		return ErrTokenUnknown
	}
	for range maxAttempts {
		rec, err := a.store.Get(ctx, tokenKey(id))
		if errors.Is(err, store.ErrNotFound) {
			return fmt.Errorf("token %s: %w", id, ErrTokenUnknown)
		}
		if err != nil {
			return fmt.Errorf("token %s: %w", id, err)
		}
		_, r, err := parseToken(rec)
		if err != nil {
			return err
		}
		var t store.Txn
		write, err := f(r, &t)
		if err != nil {
			return fmt.Errorf("token %s: %w", id, err)
		}
		if !write {
			return nil
		}
		err = a.putToken(ctx, id, rec.Revision, r, t)
		if err == nil {
			return nil
		}
		if !errors.Is(err, store.ErrConflict) && !errors.Is(err, store.ErrUnknown) {
			return fmt.Errorf("token %s: %w", id, err)
		}
	}
	return fmt.Errorf("token %s: %w %d times", id, store.ErrConflict, maxAttempts)
}

func (a *Authority) putToken(ctx context.Context, id string, revision int64, r *tokenRecord, extend store.Txn) error {
	_, err := a.store.Commit(ctx, store.Txn{
		If:   append(extend.If, store.Cond{Key: tokenKey(id), Revision: revision}),
		Then: append(extend.Then, store.Write{Key: tokenKey(id), Value: store.EncodeJSON(r)}),
	})
	return err
}

// sweep deletes damaged tokens, and expired ones that cause no warning. It returns the number of
// remaining tokens.
func (a *Authority) sweep(ctx context.Context) (left int, err error) {
	recs, _, err := a.store.List(ctx, store.Config)
	if err != nil {
		return 0, fmt.Errorf("list tokens: %w", err)
	}
	for _, rec := range recs {
		_, token, err := parseToken(rec)
		obsolete := err != nil
		if token != nil {
			obsolete = !a.now().Before(token.Expires) && !a.joinTokenWarns(token, a.now())
		}
		switch {
		case obsolete:
			_, err := a.store.Commit(ctx, store.Txn{If: []store.Cond{{Key: rec.Key, Revision: rec.Revision}}, Then: []store.Write{{Key: rec.Key}}})
			if err != nil && !errors.Is(err, store.ErrConflict) {
				return 0, fmt.Errorf("delete %s: %w", rec.Key, err)
			}
		case token != nil:
			left++
		}
	}
	return left, nil
}

// parseToken decodes a stored token. r is nil if rec is not a token.
func parseToken(rec store.Record) (id string, r *tokenRecord, err error) {
	id, ok := strings.CutPrefix(rec.Key.Name, tokenPrefix)
	if !ok {
		return "", nil, nil
	}
	r = &tokenRecord{}
	if err := rec.DecodeJSON(r); err != nil {
		return "", nil, err
	}
	return id, r, nil
}
