package convert

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/check"
)

// This file moves the credentials of a request into the check's Secret.

var (
	// credentialField matches a parameter with the name of a credential, such as "token=", in a
	// query, a form or a JSON object.
	credentialField = regexp.MustCompile(check.CredentialName.String() + `(=|"\s*:)`)
	// variableField matches such a parameter if its value is a variable.
	variableField = regexp.MustCompile(credentialField.String() + `\s*"?` + markPrefix)
	// jsonCredential and formCredential match such a parameter with its value.
	jsonCredential = regexp.MustCompile(`(?P<name>\w*` + check.CredentialName.String() + `)"\s*:\s*"(?P<value>(\\.|[^"\\])+)`)
	formCredential = regexp.MustCompile(`(?P<name>\w*` + check.CredentialName.String() + `)=(?P<value>[^&#]+)`)
	// headerPart matches one credential in a header. Its groups are a text such as "Bearer " or
	// "session=", and the credential.
	headerPart = regexp.MustCompile(`(\s*[\w-]+[ =])?([^;]*)`)
)

// showsCredential reports whether a URL or a body has a parameter that looks like a credential, and
// whose value is not a variable.
func showsCredential(text string) bool {
	return credentialField.MatchString(variableField.ReplaceAllString(text, ""))
}

// buildRequest completes d.http, and moves its credentials into the vault. It returns the request's
// URL without a user and a password.
func (d *draft) buildRequest(path, target string, v *vault) string {
	target = d.takeUser(target)
	if d.usesOAuth() {
		d.setOAuth(path, target, v)
	}
	d.http.Headers = d.addHeaders(d.http.Headers, v)
	d.http.Body = v.hideFields(d.http.Body, d.bodyFormat())
	d.examineRequest(path)
	return target
}

// takeUser moves the user and the password of a URL into the draft, and returns the URL without
// them.
func (d *draft) takeUser(target string) string {
	u, err := url.Parse(target)
	if err != nil || u.User == nil {
		return target
	}
	d.password, _ = u.User.Password()
	d.user = u.User.Username()
	u.User = nil
	return u.String()
}

// addHeaders returns a copy of the list with the request's headers at its end. It moves their
// credentials into the vault.
func (d *draft) addHeaders(list []check.Header, v *vault) []check.Header {
	headers := map[string]string{}
	switch {
	case d.header("Authorization") != "" || d.usesOAuth():
		// In the old tools, both win over a password and a fixed token.
	case d.user != "" || d.password != "":
		headers["Authorization"] = "Basic " + base64.StdEncoding.EncodeToString([]byte(d.user+":"+d.password))
	case d.token != "":
		headers["Authorization"] = cmp.Or(strings.TrimSpace(d.tokenType), "Bearer") + " " + d.token
	}
	maps.Copy(headers, d.headers)
	list = slices.Clone(list)
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		header := check.Header{Name: name, Value: headers[name]}
		isCredential := check.CredentialName.MatchString(name) || slices.Contains(d.secretHeaders, name)
		switch {
		case isCredential && anyMark.MatchString(header.Value):
			header.Value = v.hideAroundMarks(name, header.Value)
		case isCredential:
			header = check.Header{Name: name, Secret: v.store(name, header.Value)}
		}
		list = append(list, header)
	}
	return list
}

// hideAroundMarks hides the fixed parts of a header that has both variables and credentials.
func (v *vault) hideAroundMarks(name, value string) string {
	marks := append(anyMark.FindAllString(value, -1), "")
	var text strings.Builder
	for i, part := range anyMark.Split(value, -1) {
		text.WriteString(headerPart.ReplaceAllStringFunc(part, func(match string) string {
			groups := headerPart.FindStringSubmatch(match)
			return groups[1] + v.hide(name, groups[2])
		}))
		text.WriteString(marks[i])
	}
	return text.String()
}

// bodyFormat returns the format that the request's Content-Type names.
func (d *draft) bodyFormat() check.BodyFormat { return check.BodyFormatOf(d.header("Content-Type")) }

// hideFields replaces the value of each field that has the name of a credential with a variable.
// The Secret gets the decoded value, because the check escapes it again. A value stays if a check
// could not send it as a variable.
func (v *vault) hideFields(text string, f check.BodyFormat) string {
	isJSON := json.Valid([]byte(anyMark.ReplaceAllString(text, "1")))
	switch {
	case f == check.FormBody:
		return v.hideMatches(text, formCredential, url.QueryUnescape)
	case f == check.JSONBody && isJSON:
		return v.hideMatches(text, jsonCredential, unescapeJSON)
	case f == check.JSONBody:
		// A check needs valid JSON around a variable.
		return text
	case isJSON:
		return v.hideMatches(text, jsonCredential, check.RequirePlain)
	}
	return v.hideMatches(text, formCredential, check.RequirePlain)
}

func (v *vault) hideMatches(text string, field *regexp.Regexp, decode func(string) (string, error)) string {
	return field.ReplaceAllStringFunc(text, func(match string) string {
		groups := field.FindStringSubmatch(match)
		encoded := groups[field.SubexpIndex("value")]
		value, err := decode(encoded)
		if err != nil || anyMark.MatchString(value) || !check.IsHeaderValue(value) {
			return match
		}
		return strings.TrimSuffix(match, encoded) + v.hide(groups[field.SubexpIndex("name")], value)
	})
}

func unescapeJSON(text string) (value string, err error) {
	err = json.Unmarshal([]byte(`"`+text+`"`), &value)
	return value, err
}
