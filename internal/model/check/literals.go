package check

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// This file warns about the texts that a check sends: a password that viewers can read, and a
// variable that would be sent as its name.
// The warnings never repeat a text.

// sentText is a field of a probe that can use variables.
type sentText struct {
	// at is the field's path in a manifest.
	at, text string
	// isPassword is true if the field's name or purpose shows that the whole text is a credential.
	isPassword bool
}

// sentTexts returns the probe's fields that can use variables, apart from names of users and
// scopes.
func (p *Probe) sentTexts() (texts []sentText) {
	for i, variable := range p.Env {
		texts = append(texts, sentText{fmt.Sprintf("spec.env[%d].value", i), variable.Value, isPasswordField(variable.Name, variable.Value)})
	}
	for i, step := range p.HTTPSteps {
		at := fmt.Sprintf("spec.http.steps[%d]", i)
		texts = append(texts, sentText{at: at + ".url", text: step.URL})
		texts = append(texts, requestTexts(at, &step.HTTP)...)
	}
	if p.HTTP != nil {
		texts = append(texts, requestTexts("spec.http", p.HTTP)...)
	}
	if p.WebSocket != nil {
		texts = append(texts, headerTexts("spec.websocket", p.WebSocket.Headers)...)
		for i, step := range p.WebSocket.QueryResponse {
			texts = append(texts, dialogueText("spec.websocket", i, step.Expect, step.Send))
		}
	}
	if p.TCP != nil {
		for i, step := range p.TCP.QueryResponse {
			texts = append(texts, dialogueText("spec.tcp", i, step.Expect, step.Send))
		}
	}
	if p.Database != nil {
		texts = append(texts, sentText{"spec.database.password", p.Database.Password, true})
	}
	return texts
}

func requestTexts(at string, h *HTTP) []sentText {
	texts := append(headerTexts(at, h.Headers), sentText{at: at + ".body", text: h.Body})
	if h.BasicAuth != nil {
		texts = append(texts, sentText{at + ".basicAuth.password", h.BasicAuth.Password, true})
	}
	if login := h.OAuth2; login != nil {
		texts = append(texts, sentText{at: at + ".oauth2.tokenURL", text: login.TokenURL})
		texts = append(texts, sentText{at + ".oauth2.clientSecret", login.ClientSecret, true})
		for _, name := range slices.Sorted(maps.Keys(login.EndpointParams)) {
			value := login.EndpointParams[name]
			texts = append(texts, sentText{at + ".oauth2.endpointParams[" + name + "]", value, isPasswordField(name, value)})
		}
	}
	return texts
}

func headerTexts(at string, headers []Header) (texts []sentText) {
	for i, h := range headers {
		texts = append(texts, sentText{fmt.Sprintf("%s.httpHeaders[%d].value", at, i), h.Value, isPasswordField(h.Name, h.Value)})
	}
	return texts
}

func dialogueText(at string, index int, expect, send string) sentText {
	return sentText{fmt.Sprintf("%s.queryResponse[%d].send", at, index), send, passwordPrompt.MatchString(expect)}
}

var (
	// passwordName matches the name of a field whose value is a credential. It is stricter than
	// CredentialName, because a wrong warning teaches users to ignore warnings. Only the end of the
	// name counts, so TOKEN_URL and "author" don't match.
	passwordName = regexp.MustCompile(`(?i)(passw(or)?d|passphrase|passcode|pwd|secret|token|credentials?|authorization|client_assertion|` +
		`(api|access|secret|private|auth|app|subscription)[-_.]?key|sess(ion)?[-_]?id|(^|[-_.[])(pass|pw|auth|psk|jwt|session))[-_\d\]]*$`)
	// harmlessValue matches a value that is a setting or a location, even if its field has the name
	// of a credential.
	harmlessValue = regexp.MustCompile(`(?i)^(true|false|null|none|yes|no|on|off|[01]|tls|ssl|login|plain|cram-md5|/[a-z]+/[\w./-]*)$`)
	// passwordPrompt matches the pattern of a dialogue's step that waits for a prompt such as
	// "Password:".
	passwordPrompt = regexp.MustCompile(`(?i)assword:`)

	// namedValue matches a field of a query, a form, a cookie, JSON, XML or a header, and a flag.
	// Its first group is the name. One of the other groups is the value.
	namedValue = regexp.MustCompile(`([\w.\[\]-]+)(?:\\?["']?\s*[:=]\s*\\?["']([^"'\\]*)|=([^\s&;"']*)|` +
		`:[ \t]*([^\s,;"'{}\[\]]+)|>([^<>\s]+)</)`)
	// passwordShapes match credentials that have no name. The last group of each is the credential.
	passwordShapes = []*regexp.Regexp{
		// The logins of Redis, POP3, FTP, IRC and SMTP.
		regexp.MustCompile(`(?im)^(?:HELLO \d )?(?:AUTH|PASS) (?:\S+ )?(\S+)\r?$`),
		// The login of Redis in the form that its clients send, with a length before each word.
		regexp.MustCompile(`(?i)\nAUTH\r\n(?:\$\d+\r\n(\S+)\r?\n?)+`),
		// The login of IMAP.
		regexp.MustCompile(`(?im)^\w+ LOGIN \S+ (\S+)\r?$`),
		regexp.MustCompile(`\bBearer ([\w.~+/=-]{8,})`),
		// A JSON Web Token.
		regexp.MustCompile(`\b(eyJ[\w-]+\.eyJ[\w-]+\.[\w-]+)`),
		// A password in a URL.
		regexp.MustCompile(`://[^\s/:@]*:([^\s/@]+)@`),
		// The flags of Monitoring Plugins. In most other plugins, -p is a port or a path.
		regexp.MustCompile(`^check_(?:mysql|pgsql|radius)\S* (?:.* )?-p ?(\S+)`),
		regexp.MustCompile(`^check_(?:http|curl) (?:.* )?-[ab] ?[^\s:]+:(\S+)`),
	}
	// longFlag matches a flag whose value is the next argument. Its groups are the flag, and the
	// first character of the value.
	longFlag = regexp.MustCompile(`( --[\w-]+) ([^-])`)

	// upperCaseReference matches what users mean as a variable. Scripts and queries have "$(" too,
	// but rarely with such a name.
	upperCaseReference = regexp.MustCompile(`\$\([A-Z][A-Z0-9_]*\)`)
	// shellReference matches $NAME and ${NAME}. Its group is the name.
	shellReference = regexp.MustCompile(`\$\{?(\w+)`)
)

func isPasswordField(name, value string) bool {
	return passwordName.MatchString(name) && !harmlessValue.MatchString(value)
}

// passwords returns the parts of the text that look like credentials. They may be or contain
// references to variables.
func (t sentText) passwords() []string {
	if t.isPassword && t.text != "" {
		return []string{t.text}
	}
	var found []string
	for _, groups := range namedValue.FindAllStringSubmatch(t.text, -1) {
		if passwordName.MatchString(groups[1]) {
			found = append(found, strings.Join(groups[2:], ""))
		}
	}
	for _, shape := range passwordShapes {
		if groups := shape.FindStringSubmatch(t.text); groups != nil {
			found = append(found, groups[1])
		}
	}
	// In "Authorization: Bearer …", the word after the name is only the scheme.
	isNoPassword := func(value string) bool { return value == "" || value == "Bearer" || harmlessValue.MatchString(value) }
	return slices.DeleteFunc(found, isNoPassword)
}

// literalPasswords returns the paths of the fields that have a literal credential. If a credential
// is a variable with a literal value, the path is that of the variable.
func (p *Probe) literalPasswords() (paths []string) {
	for _, field := range p.sentTexts() {
		for _, password := range field.passwords() {
			at := p.literalSource(field.at, password)
			if at != "" && !slices.Contains(paths, at) {
				paths = append(paths, at)
			}
		}
	}
	return paths
}

// literalSource returns the path of the field that spells out a password, or "" if there is none.
// The password is in the field at.
func (p *Probe) literalSource(at, password string) string {
	names := p.Variables(password)
	if len(names) == 0 {
		return at
	}
	// A password with several variables is often "$(USER):$(PASSWORD)", and then only the last one
	// is secret.
	i := slices.Index(p.envNames(), names[len(names)-1])
	if i < 0 || p.Env[i].Value == "" || len(p.Variables(p.Env[i].Value)) > 0 {
		return ""
	}
	return fmt.Sprintf("spec.env[%d].value", i)
}

// CarriesCredential reports whether the probe's settings or requests have a credential that an
// outpost or an unknown host must not get.
// That is so for a confidential probe, and for a probe with variables that has a literal password.
// Older checks can have a literal password too, but they keep their nodes.
func (p *Probe) CarriesCredential() bool {
	if p.IsConfidential() {
		return true
	}
	usesNewFields := len(p.Env) > 0 || len(p.HTTPSteps) > 0
	return usesNewFields && len(p.literalPasswords()) > 0
}

// warnAboutLiterals returns the warnings about the texts that a check sends.
func warnAboutLiterals(s *Spec) validation.List {
	const visible = "looks like a password, and viewers can read it: "
	p := &s.Probe
	var errs validation.List
	for _, field := range p.sentTexts() {
		if hint := p.whyNotExpanded(field.text); hint != "" {
			errs.Warn(field.at, hint)
		}
	}
	for _, at := range p.literalPasswords() {
		hasWarning := slices.ContainsFunc(errs, func(e validation.FieldError) bool { return e.Path == at })
		if !hasWarning {
			errs.Warn(at, visible+"put it into a Secret, and use spec.env with valueFrom.secretKeyRef")
		}
	}
	hasPassword := func(text string) bool { return len(sentText{text: text}.passwords()) > 0 }
	hasPasswordInQuery := func(url string) bool {
		_, query, _ := strings.Cut(url, "?")
		return hasPassword(query)
	}
	if i := slices.IndexFunc(s.Targets, hasPasswordInQuery); i >= 0 {
		errs.Warn(fmt.Sprintf("spec.targets[%d]", i), "its query "+visible+"send it from a Secret, in a header or in a step's url")
	}
	if p.Exec != nil && hasPassword(longFlag.ReplaceAllString(strings.Join(p.Exec.Command, " "), "$1=$2")) {
		errs.Warn("spec.exec.command", "an argument "+visible+"put it into a Secret, and give it to the plugin through spec.env")
	}
	return errs
}

// whyNotExpanded returns a warning if a text seems to refer to a variable, but is sent as it is.
// Otherwise it returns "".
func (p *Probe) whyNotExpanded(text string) string {
	if !p.Expands() && upperCaseReference.MatchString(text) {
		return "$(NAME) is sent as it is, because the check has no spec.env"
	}
	names := p.envNames()
	for _, groups := range shellReference.FindAllStringSubmatch(text, -1) {
		if name := groups[1]; slices.Contains(names, name) {
			return fmt.Sprintf("$%s and ${%[1]s} are sent as they are: write $(%[1]s) for the variable", name)
		}
	}
	return ""
}
