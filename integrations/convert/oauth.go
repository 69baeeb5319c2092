package convert

import (
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
)

func (d *draft) usesOAuth() bool { return !reflect.ValueOf(d.oauth).IsZero() }

// setOAuth gives the request a copy of the draft's login, and moves its credentials into the vault.
//
// The old tools let golang.org/x/oauth2 detect the style: it sends the credentials in the header,
// and after a refusal in the body. A check has only one style. It gets the header, because RFC 6749
// requires that each server accepts it.
func (d *draft) setOAuth(path, target string, v *vault) {
	login := d.oauth
	login.ClientSecret = v.hide("CLIENT_SECRET", login.ClientSecret)
	login.Scopes = slices.Clone(login.Scopes)
	login.EndpointParams = maps.Clone(login.EndpointParams)
	for _, name := range slices.Sorted(maps.Keys(login.EndpointParams)) {
		if check.CredentialName.MatchString(name) || name == "client_assertion" {
			login.EndpointParams[name] = v.hide(name, login.EndpointParams[name])
		}
	}
	d.http.OAuth2 = &login
	// In the old tools, the token replaces this header.
	d.headers = maps.Clone(d.headers)
	maps.DeleteFunc(d.headers, func(name, _ string) bool { return strings.EqualFold(name, "Authorization") })
	d.hints.add(path + ": a check sends the OAuth secret only in a header. If the token server refuses that, set oauth2.authStyle: Body")
	if strings.HasPrefix(target, "http:") && !d.http.NoRedirects {
		d.hints.add(path + ": a redirect to https:// does not get the OAuth token, so make sure that the URL has the final scheme")
	}
}
