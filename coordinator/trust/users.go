package trust

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/wake"
)

// maxUsers limits the number of user names with unexpired certificates, because all of them are
// stored in one record.
const maxUsers = 1000

// expiryPause is the time between two searches for streams whose API token has expired, or was
// revoked by its ID. A timer for each stream would miss changes of the wall clock.
const expiryPause = 500 * time.Millisecond

var usersKey = store.Key{Family: store.Config, Name: "users"}

// User describes all certificates that were issued for one name.
type User struct {
	// Role is the highest role among the certificates that are not revoked. It is empty if all are
	// revoked.
	Role identity.Role `json:"role,omitempty"`
	// Series is the lowest valid series number. A certificate of this user is revoked if its
	// identity.Principal.Series is lower.
	Series int64 `json:"series,omitempty"`
	// CA tells which of the cluster's CAs has signed the newest certificate. The first CA is 0, and
	// each rotation adds 1.
	CA int `json:"ca,omitempty"`
	// Expires is when the last certificate expires.
	Expires time.Time `json:"expires"`
}

// userTable is the decoded record "users". It is never modified after it was published.
type userTable struct {
	revision int64
	byName   map[string]User
	revoked  identity.Revocations
	err      error
}

// parseUsers decodes the record, which may be nil.
func parseUsers(rec *store.Record) *userTable {
	t := &userTable{byName: map[string]User{}, revoked: identity.Revocations{}}
	if rec == nil {
		return t
	}
	t.revision = rec.Revision
	t.err = rec.DecodeJSON(&t.byName)
	for name, u := range t.byName {
		if u.Series > 0 {
			t.revoked[name] = u.Series
		}
	}
	return t
}

// Users tracks which certificates and API tokens are valid, and ends the gRPC streams of the
// others. It is safe for concurrent use.
type Users struct {
	// HasLeader reports whether this coordinator is the leader, or is in contact with it. If not,
	// the view may lack the newest API tokens.
	// By default, it always returns true. Set it before the first call is served.
	HasLeader func() bool

	view             func() *store.View
	latest           atomic.Pointer[userTable]
	latestTokens     atomic.Pointer[apiTokenTable]
	latestSeries     atomic.Pointer[seriesCache]
	latestJoinTokens atomic.Pointer[joinTokenTable]
	renewals         renewals
	// streams has an entry for each open stream of a user. The key is a channel, and an error sent
	// to it ends the stream. The value is the caller's identity.Principal.
	streams sync.Map
	// tokenStreamOpened wakes Run when the user of an API token opens a stream.
	tokenStreamOpened chan struct{}
}

// NewUsers returns Users that read the given view of the store.
func NewUsers(view func() *store.View) *Users {
	return &Users{
		HasLeader: func() bool { return true }, view: view, tokenStreamOpened: make(chan struct{}, 1),
		renewals: renewals{requests: map[string]requestSeries{}, adminCopies: map[string]adminCopy{}},
	}
}

// Load reads the users directly from a store. Users uses the result until its view (the cached copy
// of the store) has the record. The view may stay empty for a long time, because it is filled only
// when a majority of the coordinators is up.
func (u *Users) Load(ctx context.Context, s Store) error {
	t, err := readUsers(ctx, s)
	if err == nil {
		u.latest.Store(t)
	}
	return err
}

func readUsers(ctx context.Context, s Store) (*userTable, error) {
	rec, err := s.Get(ctx, usersKey)
	if errors.Is(err, store.ErrNotFound) {
		return parseUsers(nil), nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the users: %w", err)
	}
	t := parseUsers(&rec)
	return t, t.err
}

func (u *Users) table() *userTable {
	rec := u.view().Lookup(usersKey)
	t := u.latest.Load()
	outdated := t != nil && rec != nil && rec.Revision != t.revision
	if t == nil || outdated {
		t = parseUsers(rec)
		u.latest.Store(t)
	}
	return t
}

// All returns the users by name. Do not modify the result.
func (u *Users) All() map[string]User { return u.table().byName }

// Revocations returns the revoked certificates, and the store revision of that list. Do not modify
// the result.
func (u *Users) Revocations() (identity.Revocations, int64) {
	t := u.table()
	return t.revoked, t.revision
}

// check returns identity.ErrRevoked if p is a user with a revoked certificate. For the user of an
// API token, it returns the error of APIToken.
func (u *Users) check(p identity.Principal) error {
	if p.Kind != identity.KindUser {
		return nil
	}
	if p.Token != "" {
		_, err := u.APIToken(p.Token)
		return err
	}
	t := u.table()
	return errors.Join(t.err, t.revoked.Check(p))
}

// serveStream runs the handler of a user's stream, and fails as soon as the user is revoked or the
// token expires. In that case it does not wait for the handler. The handler may be blocked in a
// send to a stalled client, and only the end of the stream unblocks it.
func (u *Users) serveStream(ctx context.Context, handle func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	revoked, handled := make(chan error, 1), make(chan error, 1)
	u.streams.Store(revoked, Principal(ctx))
	defer u.streams.Delete(revoked)
	if Principal(ctx).Token != "" {
		wake.Notify(u.tokenStreamOpened)
	}
	// Check the user again. Run ends only registered streams, so it misses a revocation that came
	// just before the registration above.
	if err := u.check(Principal(ctx)); err != nil {
		return err
	}
	go func() { handled <- handle(ctx) }()
	select {
	case err := <-revoked:
		return err
	case err := <-handled:
		return err
	}
}

// Run ends the streams of revoked users and expired tokens until ctx is canceled. It signals the
// channel notify after each change of the stored record "users". It fails if that record is
// damaged.
func (u *Users) Run(ctx context.Context, cache *store.Cache, notify chan struct{}) error {
	ticks := time.Tick(expiryPause)
	// tick is nil while no stream has an API token.
	var tick <-chan time.Time
	for seen := int64(0); ; {
		changed := cache.Changed()
		t := u.table()
		if t.err != nil {
			return t.err
		}
		if t.revision != seen {
			seen = t.revision
			u.endStreams()
			wake.Notify(notify)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-u.tokenStreamOpened:
			tick = ticks
		case <-tick:
			u.endStreams()
			if !u.hasTokenStreams() {
				tick = nil
			}
		}
	}
}

func (u *Users) hasTokenStreams() bool {
	for _, p := range u.streams.Range {
		if p.(identity.Principal).Token != "" {
			return true
		}
	}
	return false
}

// endStreams ends the streams whose certificate or token is no longer valid.
func (u *Users) endStreams() {
	for stream, p := range u.streams.Range {
		if err := u.check(p.(identity.Principal)); err != nil {
			u.streams.Delete(stream)
			stream.(chan error) <- err
		}
	}
}

// updateUser lets the callback modify the named user, and adds a write of the result to t. The
// callback gets the zero User for an unknown name. Users whose certificates have expired stay
// until the table is full.
func (a *Authority) updateUser(ctx context.Context, name string, t *store.Txn, change func(*User)) error {
	table, err := readUsers(ctx, a.store)
	if err != nil {
		return err
	}
	if len(table.byName) >= maxUsers {
		maps.DeleteFunc(table.byName, func(name string, u User) bool {
			// A coordinator also renews an expired certificate of its page, so that revocation must
			// stay.
			isRevokedPage := IsPage(name) && u.Role == ""
			return u.Expires.Before(a.now()) && !isRevokedPage
		})
	}
	u, known := table.byName[name]
	if u.Expires.Before(a.now()) {
		u.Role = ""
	}
	change(&u)
	if !known && u.Role != "" && len(table.byName) >= maxUsers {
		return fmt.Errorf("%w: the cluster has certificates for %d user names, which is the limit: use one of those names", ErrRequest, maxUsers)
	}
	u.Expires = a.now().Add(userLife)
	table.byName[name] = u
	t.If = append(t.If, store.Cond{Key: usersKey, Revision: table.revision})
	t.Then = append(t.Then, store.Write{Key: usersKey, Value: store.EncodeJSON(table.byName)})
	return nil
}

// RevokeUser revokes all certificates and API tokens that were issued for a name so far, and
// returns the revision of that write. It also accepts a name that is not in the list of users. The
// reason is that the list is incomplete. It lacks the admin certificates that coordinators write to
// client.yaml. After a restore, it also lacks the certificates that were issued since the snapshot.
func (a *Authority) RevokeUser(ctx context.Context, name string) (revision int64, err error) {
	if err := checkUserName(name); err != nil && !IsPage(name) {
		return 0, err
	}
	for range maxAttempts {
		var t store.Txn
		err = a.updateUser(ctx, name, &t, func(u *User) {
			u.Role = ""
			u.Series = nextSeries(u.Series, a.now())
		})
		if err == nil {
			revision, err = a.store.Commit(ctx, t)
		}
		if !errors.Is(err, store.ErrConflict) {
			break
		}
	}
	return revision, err
}
