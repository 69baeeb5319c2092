package trust

import (
	"context"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
)

// PageUser returns the name of the viewer for the page on a coordinator's machine.
func PageUser(coordinator string) string { return identity.PagePrefix + coordinator }

// IsPage reports whether a name is a result of PageUser.
func IsPage(user string) bool {
	coordinator, found := strings.CutPrefix(user, identity.PagePrefix)
	return found && checkNodeName(coordinator) == nil
}

// IssuePage creates a key and a one-year certificate for the viewer of a coordinator's page.
// series is the User.Series that the caller saw when it checked for a revocation. A revocation that
// the caller has missed therefore ends this certificate too.
func (a *Authority) IssuePage(coordinator string, series int64) (*identity.Credentials, error) {
	p := identity.Principal{Kind: identity.KindUser, Name: PageUser(coordinator), Role: identity.RoleViewer, Series: series}
	return a.issue(p, userTemplate(), userLife)
}

// RecordPage enters the certificate that a page has received in the list of users. It never undoes
// a revocation. It fails with store.ErrConflict if the list changes at the same time.
func (a *Authority) RecordPage(ctx context.Context, p identity.Principal, expires time.Time) error {
	table, err := readUsers(ctx, a.store)
	if err != nil {
		return err
	}
	if err := table.revoked.Check(p); err != nil {
		return err
	}
	table.byName[p.Name] = User{Role: p.Role, Series: p.Series, CA: p.CA, Expires: expires}
	_, err = a.store.Commit(ctx, store.Swap(usersKey, table.revision, store.EncodeJSON(table.byName)))
	return err
}

// RevokePage revokes the viewer with a name from PageUser. It does nothing if that viewer is
// unknown or revoked.
func (a *Authority) RevokePage(ctx context.Context, user string) error {
	table, err := readUsers(ctx, a.store)
	if err != nil || table.byName[user].Role == "" {
		return err
	}
	_, err = a.RevokeUser(ctx, user)
	return err
}
