package check

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/model/validation"
)

// BasicAuth is a login with a name and a password (RFC 7617). Both may use variables.
type BasicAuth struct{ Username, Password string }

// OAuth2 is a login with client credentials (RFC 6749, section 4.4). The API message of the same
// name documents the fields.
type OAuth2 struct {
	TokenURL, ClientID, ClientSecret string
	Scopes                           []string
	EndpointParams                   map[string]string
	AuthStyle                        AuthStyle
}

// AuthStyle says how a token request carries the client's credentials. The empty value means
// AuthHeader.
type AuthStyle string

// The values of AuthStyle.
const (
	AuthHeader    AuthStyle = "Header"
	AuthRawHeader AuthStyle = "RawHeader"
	AuthBody      AuthStyle = "Body"
)

// hasLogin reports whether the request has basic auth or OAuth.
func (h *HTTP) hasLogin() bool { return h.BasicAuth != nil || h.OAuth2 != nil }

// LoginText is the Escape for a password or a scope. RFC 7617 and RFC 6749 forbid control
// characters in them.
func LoginText(value string) (string, error) {
	if strings.ContainsFunc(value, unicode.IsControl) {
		return "", errors.New("must not contain control characters, such as a newline at its end")
	}
	return value, nil
}

// LoginName is the Escape for the name in a Basic header. The server takes the first colon as the
// end of the name.
func LoginName(value string) (string, error) {
	if strings.Contains(value, ":") {
		return "", errors.New("must not contain a colon")
	}
	return LoginText(value)
}

// ClientIDEscape returns the Escape for ClientID. Only AuthRawHeader sends a colon without an
// escape.
func (o *OAuth2) ClientIDEscape() Escape {
	if o.AuthStyle == AuthRawHeader {
		return LoginName
	}
	return LoginText
}

// urlOrigin matches the scheme, the host and the port at the start of any text.
var urlOrigin = regexp.MustCompile(`^(?:[^/?]*//)?[^/?]*`)

// TokenServer expands and parses the URL of a token endpoint. Only its path and its query may use
// variables. The errors repeat neither the URL nor a value.
func (p *Probe) TokenServer(tokenURL string, values map[string]string) (Target, error) {
	origin := urlOrigin.FindString(tokenURL)
	switch {
	case strings.Contains(origin, "@"):
		return Target{}, errors.New("must not contain a user or password: use clientID and clientSecret")
	case len(p.Variables(origin)) > 0:
		return Target{}, errors.New("must not have a variable in its scheme, host or port")
	case HandlerOf(origin) != HandlerHTTP || !strings.Contains(origin, "://"):
		return Target{}, errors.New("must be a URL with http:// or https://")
	case strings.Contains(tokenURL, "#"):
		return Target{}, errors.New("must not have a fragment: write # as %23")
	}
	u, err := p.ExpandURL(tokenURL, values)
	if err != nil {
		return Target{}, err
	}
	return ParseTarget(u.String())
}

// validateLogin validates the login of a request, if it has one. at is the request's path. known
// has the variables that it may use.
func validateLogin(at string, p *Probe, h *HTTP, known []string) validation.List {
	var errs validation.List
	if h.BasicAuth != nil && h.OAuth2 != nil {
		errs.Add(at+".oauth2", validation.Forbidden, nil, "a request has only one login: remove basicAuth or oauth2")
	}
	own := slices.IndexFunc(h.Headers, func(header Header) bool { return strings.EqualFold(header.Name, "Authorization") })
	if own >= 0 && h.hasLogin() {
		errs.Add(fmt.Sprintf("%s.httpHeaders[%d].name", at, own), validation.Forbidden, h.Headers[own].Name,
			"basicAuth or oauth2 sets this header")
	}
	v := loginValidator{p, known}
	if h.BasicAuth != nil {
		errs = append(errs, v.basicAuth(at+".basicAuth", h.BasicAuth)...)
	}
	if h.OAuth2 != nil {
		errs = append(errs, v.oauth2(at+".oauth2", h.OAuth2)...)
	}
	return errs
}

// loginValidator validates the fields of a login. Its errors never repeat a value, because any
// field can have a credential.
type loginValidator struct {
	probe *Probe
	// known has the names of the variables that the login may use.
	known []string
}

func (v loginValidator) basicAuth(at string, login *BasicAuth) validation.List {
	var errs validation.List
	// Some services take a token as the password, and need no name.
	if login.Username == "" && login.Password == "" {
		errs.Add(at+".username", validation.Required, nil, "")
	}
	return slices.Concat(errs, v.text(at+".username", login.Username, LoginName), v.text(at+".password", login.Password, LoginText))
}

func (v loginValidator) oauth2(at string, login *OAuth2) validation.List {
	errs := v.tokenURL(at+".tokenURL", login.TokenURL)
	if login.ClientID == "" {
		errs.Add(at+".clientID", validation.Required, nil, "")
	}
	errs.OneOfIfSet(at+".authStyle", string(login.AuthStyle), string(AuthHeader), string(AuthRawHeader), string(AuthBody))
	return slices.Concat(errs,
		v.text(at+".clientID", login.ClientID, login.ClientIDEscape()),
		v.text(at+".clientSecret", login.ClientSecret, LoginText),
		validateItems(at+".scopes", login.Scopes, v.scope),
		v.endpointParams(at+".endpointParams", login.EndpointParams),
	)
}

func (v loginValidator) tokenURL(at, text string) validation.List {
	errs := v.text(at, text, Verbatim)
	if text == "" {
		errs.Add(at, validation.Required, nil, "")
	}
	if len(errs) > 0 {
		return errs
	}
	if _, err := v.probe.TokenServer(text, sampleValues(v.known, SampleValue)); err != nil {
		errs.Add(at, validation.Invalid, nil, err.Error())
	}
	return errs
}

func (v loginValidator) scope(at, scope string) validation.List {
	errs := v.text(at, scope, LoginText)
	if scope == "" {
		errs.Add(at, validation.Required, nil, "")
	}
	return errs
}

// reservedParams has the parameters of a token request that muster sets, each with the advice for a
// user who sets it too.
var reservedParams = map[string]string{
	"grant_type":    "the grant is always client_credentials",
	"scope":         "use scopes",
	"client_id":     "use clientID with authStyle Body",
	"client_secret": "use clientSecret with authStyle Body",
}

var paramName = regexp.MustCompile(`^[\w.:\[\]-]{1,256}$`)

func (v loginValidator) endpointParams(at string, params map[string]string) validation.List {
	var errs validation.List
	errs.AtMost(at, len(params), maxCheckItems)
	if len(errs) > 0 {
		return errs
	}
	for _, name := range slices.Sorted(maps.Keys(params)) {
		field := at + "[" + name + "]"
		switch advice, isReserved := reservedParams[name]; {
		case !paramName.MatchString(name):
			errs.Add(at, validation.Invalid, nil, "a name must have 1 to 256 letters, digits or characters of _.:[]-")
		case isReserved:
			errs.Add(field, validation.Forbidden, nil, advice)
		default:
			errs = append(errs, v.text(field, params[name], Verbatim)...)
		}
	}
	return errs
}

// text validates a field that may use variables. Its literal parts must obey the same rule as the
// values of its variables.
func (v loginValidator) text(at, text string, rule Escape) validation.List {
	errs := validateShortText(at, text)
	if len(errs) > 0 {
		return errs
	}
	if _, err := rule(text); err != nil {
		errs.Add(at, validation.Invalid, nil, err.Error())
	}
	return append(errs, v.probe.validateVariables(at, text, v.known)...)
}
