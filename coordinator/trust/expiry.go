package trust

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
)

// rotationTime is how long a rotation of the CA may last without an alert.
const rotationTime = 7 * 24 * time.Hour

// Problems reports the credentials that expire, and the tables of credentials that are almost full.
// It reads only memory. An expired credential stays a problem until it is replaced or revoked.
func (a *Authority) Problems() []problems.Problem {
	now := a.now()
	return slices.Concat(a.caProblems(now), a.userProblems(now), a.apiTokenProblems(now), a.joinTokenProblems(now),
		a.users.renewals.nodeProblems(now))
}

// caProblems reports a CA that expires, and a rotation that is not finished.
func (a *Authority) caProblems(now time.Time) (list []problems.Problem) {
	oldest := a.ca
	remedy := `"muster rotate start" replaces it`
	if a.Rotating() {
		oldest = a.previous
		remedy = `"muster rotate finish" ends the rotation`
		unfinished := problems.Problem{Name: problems.RotationUnfinished, Summary: "the old CA is still valid", Remedy: remedy}
		if now.Sub(a.ca.NotBefore) < rotationTime {
			unfinished.Severity = problems.Info
		}
		list = append(list, unfinished)
	}
	if oldest.NotAfter.Sub(now) < problems.CANotice {
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Summary: "the cluster's CA " + problems.Expiry(oldest.NotAfter, now), Remedy: remedy,
		})
	}
	return list
}

// NeedsCertificate reports whether the newest certificate of a user expires soon or has expired. It
// is false if a revocation or a rotation of the CA has ended that certificate.
func (a *Authority) NeedsCertificate(u User) bool {
	revoked := u.Role == "" || u.CA < a.step/2
	return !revoked && identity.Lifetime{Issued: u.Expires.Add(-userLife), Expires: u.Expires}.Warns(a.now())
}

func (a *Authority) userProblems(now time.Time) (list []problems.Problem) {
	names := problems.Limit{Of: "user names", Max: maxUsers, Remedy: "export new certificates under existing names"}
	users := a.users.All()
	for _, name := range slices.Sorted(maps.Keys(users)) {
		u := users[name]
		if now.Before(u.Expires) {
			names.Used++
		}
		// No certificate outlives the CA, which is then a problem itself.
		if !a.NeedsCertificate(u) || !u.Expires.Before(a.ca.NotAfter) {
			continue
		}
		remedy := fmt.Sprintf(`replace it with "muster config export --role %s --user %s DIR"`, u.Role, name)
		if IsPage(name) {
			remedy = "look in the log of its coordinator, which fails to renew it"
		}
		list = append(list, problems.Problem{
			Name: problems.CertificateExpiring, Subject: "user/" + name,
			Summary: "the certificate of user " + name + " " + problems.Expiry(u.Expires, now),
			Remedy:  fmt.Sprintf(`%s, or run "muster user revoke %s"`, remedy, name),
		})
	}
	return append(list, problems.AlmostReached(names)...)
}

// ExpiringAPITokens returns the lasting API tokens that expire soon or have expired, and are
// neither revoked nor replaced. A newer token of the same user replaces one that ends before it.
func (a *Authority) ExpiringAPITokens() (expiring []APIToken) {
	now := a.now()
	table := a.users.apiTokens()
	revocations, _ := a.users.Revocations()
	// The loop begins with the newest token. These maps have the last expiry of each user so far.
	ofAll, ofUnrevoked := map[string]time.Time{}, map[string]time.Time{}
	for _, token := range slices.Backward(table.oldestFirst) {
		revoked := errors.Is(token.check(revocations, table.oldestCA, now), ErrTokenRevoked)
		// The revocation of its successor can bring a valid token back into use, but no expired
		// one.
		successors := ofUnrevoked
		if !now.Before(token.Expires) {
			successors = ofAll
		}
		replaced := successors[token.Name].After(token.Expires)
		if !revoked && !replaced && a.apiTokenWarns(token, now) {
			expiring = append(expiring, token)
		}
		if token.Expires.After(ofAll[token.Name]) {
			ofAll[token.Name] = token.Expires
		}
		if !revoked && token.Expires.After(ofUnrevoked[token.Name]) {
			ofUnrevoked[token.Name] = token.Expires
		}
	}
	return expiring
}

// apiTokenWarns applies the rule for credentials to an API token.
func (a *Authority) apiTokenWarns(token APIToken, now time.Time) bool {
	if !token.Created.IsZero() {
		return identity.Lifetime{Issued: token.Created, Expires: token.Expires}.Warns(now)
	}
	// The token may be as old as the CA. But it may also be a short one, so its warning ends with
	// it.
	longest := identity.Lifetime{Issued: cmp.Or(a.previous, a.ca).NotBefore.Add(backdate), Expires: token.Expires}
	return longest.Warns(now) && now.Before(token.Expires)
}

func (a *Authority) apiTokenProblems(now time.Time) (list []problems.Problem) {
	for _, token := range a.ExpiringAPITokens() {
		id := apiTokenID(token.Hash)
		list = append(list, problems.Problem{
			Name: problems.TokenExpiring, Subject: "token/" + id,
			Summary: "the API token of user " + token.Name + " " + problems.Expiry(token.Expires, now),
			Remedy: fmt.Sprintf(`replace it with "muster token create --api --role %s --name %s", or run "muster token revoke %s"`,
				token.Role, token.Name, id),
		})
	}
	valid := problems.Limit{Of: "API tokens", Max: maxAPITokens, Remedy: `end some with "muster token revoke"`}
	for _, tokens := range a.users.APITokens() {
		valid.Used += len(tokens)
	}
	return append(list, problems.AlmostReached(valid)...)
}

// joinTokenTable has the join tokens of one view of the store. It is never modified after it was
// published.
type joinTokenTable struct {
	view *store.View
	byID map[string]*tokenRecord
}

// joinTokens returns the stored join tokens by their ID. Do not modify the result.
func (u *Users) joinTokens() map[string]*tokenRecord {
	view := u.view()
	table := u.latestJoinTokens.Load()
	if table == nil || !view.SameIn(table.view, store.Config) {
		table = &joinTokenTable{view: view.Only(store.Config), byID: map[string]*tokenRecord{}}
		for rec := range view.All(store.Config) {
			if id, token, _ := parseToken(*rec); token != nil {
				table.byID[id] = token
			}
		}
		u.latestJoinTokens.Store(table)
	}
	return table.byID
}

// joinTokenWarns reports whether a lasting join token expires soon or has expired, and is neither
// revoked nor replaced. Join tokens have no names, and two alike may serve two groups of machines.
// So a token replaces another only if it was created during the warning.
func (a *Authority) joinTokenWarns(token *tokenRecord, now time.Time) bool {
	life := identity.Lifetime{Issued: token.Created, Expires: token.Expires}
	if a.tokenRevoked(token) || !life.Warns(now) {
		return false
	}
	for _, next := range a.users.joinTokens() {
		alike := next.Role == token.Role && next.Ephemeral == token.Ephemeral && maps.Equal(next.Labels, token.Labels)
		if alike && !a.tokenRevoked(next) && life.Warns(next.Created) && next.Expires.After(token.Expires) {
			return false
		}
	}
	return true
}

func (a *Authority) joinTokenProblems(now time.Time) (list []problems.Problem) {
	stored := problems.Limit{Of: "join tokens", Max: MaxTokens, Remedy: "create tokens with a shorter --ttl, or with more --uses"}
	tokens := a.users.joinTokens()
	for _, id := range slices.Sorted(maps.Keys(tokens)) {
		token := tokens[id]
		warns := a.joinTokenWarns(token, now)
		if warns || now.Before(token.Expires) {
			stored.Used++
		}
		if warns {
			list = append(list, problems.Problem{
				Name: problems.TokenExpiring, Subject: "token/" + id,
				Summary: fmt.Sprintf("the join token %s for ephemeral %ss %s", id, token.Role, problems.Expiry(token.Expires, now)),
				Remedy:  fmt.Sprintf(`give the machines a new one from "%s", or run "muster token revoke %s"`, token.createCommand(), id),
			})
		}
	}
	return append(list, problems.AlmostReached(stored)...)
}

// createCommand returns the command for a token that replaces this lasting one.
func (r *tokenRecord) createCommand() string {
	days := r.Expires.Sub(r.Created).Hours() / 24
	words := []string{fmt.Sprintf("muster token create --ephemeral --role %s --ttl %.0fd --uses %d", r.Role, days, r.Uses)}
	for _, key := range slices.Sorted(maps.Keys(r.Labels)) {
		words = append(words, "--labels", key+"="+r.Labels[key])
	}
	return strings.Join(words, " ")
}
