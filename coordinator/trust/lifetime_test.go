package trust

import (
	"crypto/sha256"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/identity"
)

func idOf(apiToken string) string {
	hash := sha256.Sum256([]byte(apiToken))
	return apiTokenID(hash[:])
}

// tokenHistory applies events to a cluster, and tracks which tokens must be valid.
type tokenHistory struct {
	*cluster
	csr    []byte
	tokens []*modelToken
}

// modelToken is a token of either kind. Only an API token has a user.
type modelToken struct {
	id, secret, user string
	// end is the time of the expiry, or zero after a revocation.
	end time.Time
}

// tokenEvents are the events of a tokenHistory. The number n selects a user, a token or a duration.
var tokenEvents = map[string]func(h *tokenHistory, n int){
	"create an API token": func(h *tokenHistory, n int) {
		text := h.apiToken(userAt(n), identity.RoleViewer, hoursAt(n))
		h.tokens = append(h.tokens, &modelToken{id: idOf(text), secret: text, user: userAt(n), end: time.Now().Add(hoursAt(n))})
	},
	"create a login token": func(h *tokenHistory, n int) {
		login := token(h.t, h.Authority, identity.RoleViewer, hoursAt(n), MaxUses)
		h.tokens = append(h.tokens, &modelToken{id: login.ID, secret: login.Secret, end: time.Now().Add(hoursAt(n))})
	},
	"revoke a token": func(h *tokenHistory, n int) {
		if len(h.tokens) == 0 {
			return
		}
		chosen := h.tokens[n%len(h.tokens)]
		err := h.Revoke(h.t.Context(), chosen.id)
		// The record of an ended token may be gone.
		if time.Now().Before(chosen.end) {
			expect(h.t, "revoke", err, nil)
		}
		chosen.end = time.Time{}
	},
	"revoke a user": func(h *tokenHistory, n int) {
		h.revoke(userAt(n))
		for _, m := range h.tokens {
			if m.user == userAt(n) {
				m.end = time.Time{}
			}
		}
	},
	"wait": func(h *tokenHistory, _ int) {
		time.Sleep(time.Hour)
		h.clock.add(time.Hour)
	},
	"restart": func(h *tokenHistory, _ int) {
		h.Authority, h.clock = authority(h.t, h.store)
		h.Follow(NewUsers(h.cache.View))
	},
}

func userAt(n int) string { return []string{"ada", "bob"}[n%2] }

func hoursAt(n int) time.Duration { return time.Duration(1+n%3) * time.Hour }

// check compares the list and each use of each token with the model.
func (h *tokenHistory) check() {
	h.sync()
	listed, err := h.List(h.t.Context())
	expect(h.t, "list", err, nil)
	withoutQuorum := h.With(h.store, nil)
	withoutQuorum.Follow(noUsers)
	for i, m := range h.tokens {
		works := map[string]bool{"list": slices.ContainsFunc(listed, func(l Token) bool { return l.ID == m.id && l.Name == m.user })}
		if m.user == "" {
			_, _, err := h.Login(h.t.Context(), m.id, m.secret, h.csr)
			works["login"] = err == nil
		} else {
			_, err := withoutQuorum.VerifyAPIToken(h.t.Context(), m.secret)
			works["metrics without a quorum"] = err == nil
			works["metrics"] = h.scrape(m.secret) == nil
			works["API"] = h.try(m.secret) == nil
		}
		for use, got := range works {
			if want := time.Now().Before(m.end); got != want {
				h.t.Fatalf("token %d, %s: got %v, want %v", i, use, got, want)
			}
		}
	}
}

func TestEachTokenWorksAndIsListedUntilItsOwnEnd(t *testing.T) {
	names := slices.Sorted(maps.Keys(tokenEvents))
	for seed := range uint64(10) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			h := &tokenHistory{cluster: newCluster(t), csr: newRequest(t, "ada")}
			for range 30 {
				name := names[random.IntN(len(names))]
				n := random.IntN(60)
				t.Logf("seed %d: %s, %d", seed, name, n)
				tokenEvents[name](h, n)
				h.check()
			}
		})
	}
}

func TestConcurrentWritesOfAPITokensAllTakeEffect(t *testing.T) {
	c := newCluster(t)
	want := map[string]error{}
	create := func() string {
		text := c.apiToken("ada", identity.RoleViewer, 0)
		want[text] = nil
		return text
	}
	// prepare returns a creation and a revocation.
	prepare := func() []func() {
		doomed := create()
		return []func(){func() { create() }, func() {
			expect(t, "revoke", c.Revoke(t.Context(), idOf(doomed)), nil)
			want[doomed] = ErrTokenRevoked
		}}
	}
	for first := range 2 {
		for second := range 2 {
			write := prepare()[first]
			c.beforeNextWrite(prepare()[second])
			write()
		}
	}
	c.sync()
	for text, err := range want {
		expect(t, idOf(text), c.try(text), err)
	}
}

func TestAnInterruptedRevocationSucceedsOnlyIfItEndsTheToken(t *testing.T) {
	for fault, want := range map[storetest.Fault]struct{ revoke, use error }{
		{Unanswered: true}:         {nil, ErrTokenRevoked},
		{Refuse: store.ErrUnknown}: {nil, ErrTokenRevoked},
		{Refuse: store.ErrClosed}:  {store.ErrClosed, nil},
	} {
		c := newCluster(t)
		text := c.apiToken("ada", identity.RoleViewer, 0)
		faults := storetest.NewFaults(c.store)
		c.Authority.store = faults
		interrupted := false
		faults.On(func(call storetest.Call) storetest.Fault {
			if call.Op != storetest.Commit || interrupted {
				return storetest.Fault{}
			}
			interrupted = true
			return fault
		})
		expect(t, "the revocation", c.Revoke(t.Context(), idOf(text)), want.revoke)
		c.sync()
		expect(t, "the token", c.try(text), want.use)
		expect(t, "a second revocation", c.Revoke(t.Context(), idOf(text)), nil)
	}
}

// Version 0.1.0 refuses a token whose series is below that of its user, which is at least 0.
func TestTheFirstVersionRefusesATokenThatWasRevokedByItsID(t *testing.T) {
	c := newCluster(t)
	expect(t, "revoke", c.Revoke(t.Context(), idOf(c.apiToken("ada", identity.RoleViewer, 0))), nil)
	if stored, _, err := c.readAPITokens(t.Context()); err != nil || stored[0].Series >= 0 {
		t.Errorf("the store has %+v, %v", stored, err)
	}
}
