package handler

import (
	"encoding/json"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// providerDir is where internal/tools/install.sh puts npm's oidc-provider, and a version of Node
// that it supports.
const providerDir = "/usr/local/lib/oidc-provider"

// providerScript serves oidc-provider on the file descriptor 3. The client "muster" logs in, and
// the client "api" examines its tokens.
const providerScript = `
import Provider from 'oidc-provider';
const client = (client_id, client_secret) =>
  ({client_id, client_secret, grant_types: ['client_credentials'], redirect_uris: [], response_types: [], scope: 'read'});
const enabled = {enabled: true, allowedPolicy: () => true};
new Provider('http://127.0.0.1', {
  clients: [client('muster', process.env.SECRET), client('api', 'api')],
  scopes: ['read', 'write'],
  features: {clientCredentials: {enabled: true}, introspection: enabled, revocation: enabled, devInteractions: {enabled: false}},
}).listen({fd: 3});
`

// oidc-provider 9.13.3 decodes the Basic header as RFC 6749, section 2.3.1, demands. So it refuses
// a secret with "+" that is not escaped.
func TestLoginAtOIDCProvider(t *testing.T) {
	testenv.Slow(t, "starts Node")
	if _, err := os.Stat(providerDir + "/node_modules/oidc-provider"); err != nil {
		unavailable(t, "oidc-provider is missing: run make ci STAGE=tools")
	}
	const secret = "c2Vj+cmV0/MQ=="
	listener := listen(t, "127.0.0.1")
	socket := must(listener.(*net.TCPListener).File())
	node := exec.Command(providerDir+"/node/bin/node", "--input-type=module", "--eval", providerScript)
	node.Dir = providerDir
	node.Env = append(os.Environ(), "SECRET="+secret)
	node.ExtraFiles = []*os.File{socket}
	start(t, node)
	socket.Close()
	listener.Close()
	tokenURL := "http://" + listener.Addr().String() + "/token"

	var lastToken atomic.Value
	api := "http://" + serveHTTP(t, nil, func(w http.ResponseWriter, r *http.Request) {
		token := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
		lastToken.Store(token)
		resp := must(http.PostForm(tokenURL+"/introspection", url.Values{"token": {token}, "client_id": {"api"}, "client_secret": {"api"}}))
		defer resp.Body.Close()
		var state struct{ Scope string }
		if json.NewDecoder(resp.Body).Decode(&state) != nil || state.Scope != "read" {
			w.WriteHeader(http.StatusUnauthorized)
		}
	})
	login := func(style check.AuthStyle, password, scope string) testCheck {
		c := withOAuth(api, tokenURL).withPassword(password)
		c.HTTP.OAuth2.AuthStyle = style
		c.HTTP.OAuth2.Scopes = []string{scope}
		return c
	}
	const refuses = "Login: the token server responds with "
	login(check.AuthBody, secret, "read").want(t, "ok: status 200")
	login(check.AuthRawHeader, secret, "read").want(t, refuses+"401 (invalid_client): check clientID, clientSecret and authStyle")
	login(check.AuthHeader, "wrong", "read").want(t, refuses+"401 (invalid_client)…")
	login(check.AuthHeader, secret, "write").want(t, refuses+"400 (invalid_scope)")

	attempt := login("", secret, "read").compile()
	passWithToken := func() string {
		wantResult(t, attempt(t.Context()), "ok: status 200")
		token, _ := lastToken.Load().(string)
		return token
	}
	first := passWithToken()
	if passWithToken() != first {
		t.Error("the token was not reused")
	}
	must(http.PostForm(tokenURL+"/revocation", url.Values{"token": {first}, "client_id": {"muster"}, "client_secret": {secret}})).Body.Close()
	if passWithToken() == first {
		t.Error("the revoked token was not replaced")
	}

	must(0, node.Process.Kill())
	node.Wait()
	login("", secret, "read").want(t, "Login: token server: connect: connection refused")
}
