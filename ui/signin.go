package ui

import (
	"errors"
	"net/http"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/ui/phrase"
	"github.com/musterhq/muster/ui/session"
)

// These are the only paths that need no token.
const (
	// signInStyle is the style sheet for the sign-in form.
	signInStyle = "signin.css"
	// healthPath is for the health checks of load balancers. It says nothing about the cluster, so
	// it does not wake the mirror.
	healthPath = "healthz"
)

// visitor describes who looks at a view. A rendered view depends on nothing else of the visitor, so
// this is part of its cache key.
type visitor struct {
	// Name and Role are empty unless the visitor has a named token.
	Name, Role string
	// CanAct is true if the role allows the actions of the page.
	CanAct bool
	// CanSignIn is true if the visitor has no named token, and the server accepts such tokens.
	CanSignIn bool
}

func newVisitor(user *musterv1.GetCallerResponse) visitor {
	role := strings.ToLower(strings.TrimPrefix(user.GetRole().String(), "ROLE_"))
	return visitor{Name: user.GetName(), Role: role, CanAct: user.GetRole() != musterv1.Role_ROLE_VIEWER}
}

// signInPage is the data of the template "sign in".
type signInPage struct {
	Site string
	// AcceptsTokens is false if a named token would cross the network in plain text. The page then
	// has no form.
	AcceptsTokens bool
	// Note says why the visitor sees the form, and Error says what is wrong with the submitted
	// token. Both may be empty.
	Note, Error string
	// Unverified is why the coordinator could not verify the token in the visitor's cookie, or nil.
	// The page then reloads itself.
	Unverified error
}

// admit decides who has sent a request, and carries out the action of a POST. If answered is true,
// admit has written the response: a redirect, or the sign-in form. Otherwise the caller renders the
// view for the returned visit.
func (s *Server) admit(w http.ResponseWriter, r *http.Request, path string) (v visit, answered bool) {
	isPost := r.Method == http.MethodPost
	needsNoToken := s.cfg.Public || path == signInStyle || path == healthPath
	if needsNoToken && !isPost {
		return visit{}, false
	}
	if isPost && !readForm(w, r, path) {
		return visit{}, true
	}
	switch r.PostForm.Get("do") {
	case "sign-in":
		s.signIn(w, r, path)
		return visit{}, true
	case "sign-out":
		s.setCookie(w, r, s.userCookie(), "")
		redirect(w, sameView(r, path))
		return visit{}, true
	}
	hasSharedToken := s.hasSharedToken(w, r)
	token := s.namedToken(r)
	user, err := s.userOf(r, token)
	// With the shared token, the page stays open. Without this, each of its polls would ask the
	// coordinator about the wrong token again.
	if hasSharedToken && token != "" && session.IsWrongToken(err) {
		s.setCookie(w, r, s.userCookie(), "")
	}
	page := signInPage{}
	switch {
	case r.URL.Query().Has("signin"):
	case user != nil && isPost:
		form := s.act(w, r, path, token, user.GetName())
		return visit{Visitor: newVisitor(user), Form: form}, form == nil
	case user != nil:
		return visit{Visitor: newVisitor(user)}, false
	case hasSharedToken && !isPost:
		return visit{Visitor: visitor{CanSignIn: s.acceptsTokens()}}, false
	case !session.IsWrongToken(err):
		page.Unverified = err
	case isPost:
		page.Note = "Nothing was done, because you are not signed in."
	case identity.IsAPIToken(token):
		page.Note = "Your token has expired, or it was revoked."
	}
	s.askForToken(w, path, page)
	return visit{}, true
}

// userCookie returns the name of the cookie that has a visitor's named token.
func (s *Server) userCookie() string { return "muster_user_" + s.port() }

// namedToken returns the visitor's own token from the cookie or the header Authorization, or "". It
// is not verified yet. The cookie comes first, because a proxy with its own login may set the
// header.
func (s *Server) namedToken(r *http.Request) string {
	if !s.acceptsTokens() {
		return ""
	}
	if cookie, err := r.Cookie(s.userCookie()); err == nil {
		return cookie.Value
	}
	if token, isBearer := bearerToken(r); isBearer && !s.isSharedToken(token) {
		return token
	}
	return ""
}

// userOf returns the user of a named token. It asks the coordinator only if the token is new, or
// was last verified before the page woke.
func (s *Server) userOf(r *http.Request, token string) (*musterv1.GetCallerResponse, error) {
	if !identity.IsAPIToken(token) {
		return nil, session.ErrNotAToken
	}
	user, isCurrent := s.sessions.User(token)
	// An open page sends two requests a second. None of them should wait for a coordinator that is
	// known to be down.
	// The snapshot of a resting mirror is never Unreachable.
	switch now := s.mirror.current.Load(); {
	case isCurrent, user != nil && now.Unreachable:
		return user, nil
	case now.Unreachable:
		return nil, now.Stale
	case user != nil:
		return s.sessions.Confirm(r.Context(), token, user)
	}
	return s.sessions.Verify(r.Context(), token)
}

// signIn verifies the submitted token, and stores it in a cookie. The form is sent to the URL that
// the visitor has asked for, so no parameter says where to return to.
func (s *Server) signIn(w http.ResponseWriter, r *http.Request, path string) {
	if !s.acceptsTokens() {
		s.askForToken(w, path, signInPage{})
		return
	}
	token := strings.TrimSpace(r.PostForm.Get("token"))
	if s.isSharedToken(token) {
		s.askForToken(w, path, signInPage{Error: "This is the token of the shared link, which is read-only. Enter a token of your own."})
		return
	}
	switch _, err := s.userOf(r, token); {
	case err == nil:
		s.setCookie(w, r, s.userCookie(), token)
		redirect(w, sameView(r, path))
	case errors.Is(err, session.ErrNotAToken):
		s.askForToken(w, path, signInPage{Error: "This is not a token for the API. Paste all that the command below prints."})
	case session.IsWrongToken(err):
		s.askForToken(w, path, signInPage{Error: "The cluster does not accept this token: " + phrase.Cause(err) + "."})
	default:
		s.askForToken(w, path, signInPage{Error: "The coordinator can't verify the token now: " + phrase.Cause(err) + ". Try again."})
	}
}

// askForToken responds with the sign-in form.
func (s *Server) askForToken(w http.ResponseWriter, path string, page signInPage) {
	page.Site = s.cfg.Site
	page.AcceptsTokens = s.acceptsTokens()
	code := http.StatusUnauthorized
	if page.Unverified != nil {
		code = http.StatusServiceUnavailable
		w.Header().Set("Refresh", "5")
	} else {
		w.Header().Set("WWW-Authenticate", "Bearer")
	}
	// A refused client could otherwise keep the server busy with many requests whose responses it
	// never reads.
	w.Header().Set("Connection", "close")
	if !isView(path) {
		http.Error(w, "This needs a valid token. Open the page in a browser to sign in.", code)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(code)
	_ = s.templates.ExecuteTemplate(w, "sign in", page) // fails only if the client has gone
}
