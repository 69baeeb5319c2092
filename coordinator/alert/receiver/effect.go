package receiver

// The library shoutrrr drops many parts of a URL without an error. This file finds them by one
// rule: a part has no effect if a dry run sends the same after a change of that part.

import (
	"context"
	"fmt"
	"net/url"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/nicholas-fedor/shoutrrr/pkg/format"
	"github.com/nicholas-fedor/shoutrrr/pkg/types"
)

// Flaw describes a part of the URL that has no effect, and the remedy. It returns "" if there is
// none, or if [Parse] refuses the setting. The text has no secrets. Flaw does not use the network.
//
// Parse accepts a URL with a flaw, because a cluster may have stored it.
func (s Setting) Flaw() string {
	parsed, err := Parse(s.Kind, s.Text())
	if err != nil {
		return ""
	}
	r := parsed[0]
	if s.Kind != Notify {
		// Such a URL is requested as it is. But a "#" in a token cuts that token short.
		if r.url.Fragment != "" {
			return `the text after "#" has no effect: remove it, or escape the "#" as %23`
		}
		return ""
	}
	t := newTrial(services[r.Service], *r.url)
	part := t.repeatedParameter()
	if part == "" {
		part = t.ignoredParameter()
	}
	if part == "" {
		part = t.ignoredComponent()
	}
	if part == "" {
		return ""
	}
	return fmt.Sprintf("%s has no effect: remove or correct it, or escape it if it belongs to another value; write for example %s://%s",
		part, r.Service, t.example)
}

// trial is a finished dry run.
type trial struct {
	*delivery
	// err is never nil, because nothing is sent.
	err error
}

func newTrial(s service, address url.URL) trial {
	d := newDelivery(s, address, note{title: "title", text: "trial"}, new(matrixSession))
	d.dry = true
	return trial{d, d.send(context.Background())}
}

// outcome returns a text that is equal for two trials if they would send the same.
func (t trial) outcome() string {
	if t.comparesConfig {
		return fmt.Sprintf("%+v", t.config)
	}
	return fmt.Sprintln(t.wire, *t.destinationList())
}

// ignores reports whether another URL would send the same.
func (t trial) ignores(changed url.URL) bool {
	other := newTrial(t.service, changed)
	return other.server != "" && other.outcome() == t.outcome()
}

var (
	word = regexp.MustCompile(`[\pL\d]+`)
	// placeholders are the words that only fill a place in the library's documented URLs. The name
	// of the service is one too.
	placeholders = []string{"shoutrrr", "Token", "hook", "webhook"}
)

// ignoredComponent names a part outside of the query that has a word without effect, or returns "".
func (t trial) ignoredComponent() string {
	server := parseHTTP(t.server)
	if _, protocol, found := strings.Cut(t.url.Scheme, "+"); found && protocol != server.Scheme {
		return `the scheme after "+"`
	}
	user := t.url.User.Username()
	password, hasPassword := t.url.User.Password()
	setUser := func(u *url.URL, text string) {
		u.User = url.User(text)
		if hasPassword {
			u.User = url.UserPassword(text, password)
		}
	}
	for _, c := range []struct {
		name, text string
		set        func(*url.URL, string)
	}{
		{"the user", user, setUser},
		{"the password, or a part of it,", password, func(u *url.URL, text string) { u.User = url.UserPassword(user, text) }},
		{"the host or the port", t.url.Host, func(u *url.URL, text string) { u.Host = text }},
		{"the path, or a part of it,", t.url.Path, func(u *url.URL, text string) { u.Path = text }},
		{`the text after "#"`, t.url.Fragment, func(u *url.URL, text string) { u.Fragment = text }},
	} {
		isPlaceholder := slices.Contains(placeholders, c.text) || c.text == t.url.Scheme
		if isPlaceholder || c.text == server.Host || strings.Trim(c.text, "/") == "" {
			continue
		}
		variants := []string{""}
		for _, at := range word.FindAllStringIndex(c.text, -1) {
			// A placeholder may also be a prefix, as in Slack's "hook-TOKEN".
			if head := c.text[:at[1]]; !slices.Contains(placeholders, head) {
				variants = append(variants, alter(head)+c.text[at[1]:])
			}
		}
		for _, variant := range variants {
			changed := t.url
			c.set(&changed, variant)
			if t.ignores(changed) {
				return c.name
			}
		}
	}
	return ""
}

// alter replaces the last byte of a text by another digit. So most tokens and numbers stay valid.
func alter(text string) string {
	rest := text[:max(len(text)-1, 0)]
	if strings.HasSuffix(text, "0") {
		return rest + "1"
	}
	return rest + "0"
}

// repeatedParameter names a parameter that gives a field a second value, or returns "". The library
// may pick one of the values at random, so dry runs can't judge such a URL.
func (t trial) repeatedParameter() string {
	valueOfField := map[string]string{}
	for pair := range strings.SplitSeq(t.url.RawQuery, "&") {
		key, value, _ := strings.Cut(pair, "=")
		key, _ = url.QueryUnescape(key) // an invalid key names no field
		field := t.fieldOf(key)
		if field == nil {
			continue
		}
		if earlier, found := valueOfField[field.Name]; found && earlier != value {
			return fmt.Sprintf("the repeated parameter %q", key)
		}
		valueOfField[field.Name] = value
	}
	return ""
}

// ignoredParameter names a parameter without effect, or returns "". An unknown name may be a part
// of a secret, so it gives only the position of that parameter.
func (t trial) ignoredParameter() string {
	pairs := strings.Split(t.url.RawQuery, "&")
	for i, pair := range pairs {
		// The library drops a pair that can't be unescaped, and ignoresPair notices that.
		key, value, _ := strings.Cut(pair, "=")
		key, _ = url.QueryUnescape(key)
		field := t.fieldOf(key)
		if field == nil {
			if pair != "" && t.ignoresPair(pairs, pair) {
				return fmt.Sprint("parameter number ", i+1)
			}
			continue
		}
		if value != "" && t.ignoresField(field, pairs, pair) {
			return fmt.Sprintf("the parameter %q", key)
		}
	}
	return ""
}

// fieldOf returns the field of the library's config that a parameter sets, or nil.
func (t trial) fieldOf(key string) *format.FieldInfo {
	for _, item := range format.GetConfigFormat(t.config.(types.ServiceConfig)).Items {
		if slices.ContainsFunc(item.Field().Keys, func(known string) bool { return strings.EqualFold(known, key) }) {
			return item.Field()
		}
	}
	return nil
}

// ignoresField is ignoresPair for a parameter that the library knows. Such a parameter may ask for
// what happens anyway, as "usehtml=no" and "scheme=http&disabletls=yes" do.
func (t trial) ignoresField(field *format.FieldInfo, pairs []string, pair string) bool {
	_, escaped, _ := strings.Cut(pair, "=")
	value, _ := url.QueryUnescape(escaped)
	if field.IsEnum() && strings.EqualFold(value, field.DefaultValue) {
		return false // such as "auth=Unknown", which leaves the choice to muster
	}
	if slices.Contains([]reflect.Kind{reflect.Bool, reflect.Int, reflect.Int8}, field.Type.Kind()) {
		// A switch, a choice or a priority has few valid values, so it can't be altered. So compare
		// it with the value that the run has used.
		used := reflect.ValueOf(t.config).Elem()
		wanted := reflect.New(used.Type()).Elem()
		valid, _ := format.SetConfigField(wanted, field, value)
		wantedText, _ := format.GetConfigFieldString(wanted, field) // never fails for these kinds
		usedText, _ := format.GetConfigFieldString(used, field)
		return !valid || wantedText != usedText
	}
	holdsAnyway := strings.HasPrefix(t.server, value+"://") || strings.Contains(t.wire, "Content-Type: "+value+"\r\n")
	return !holdsAnyway && t.ignoresPair(pairs, pair)
}

// ignoresPair reports whether the same is sent without a pair of the query, and also with another
// value. The first alone would be true for each default value.
func (t trial) ignoresPair(pairs []string, pair string) bool {
	key, value, _ := strings.Cut(pair, "=")
	with := func(replacement string) url.URL {
		edited := slices.Clone(pairs)
		for i := range edited {
			if edited[i] == pair {
				edited[i] = replacement
			}
		}
		changed := t.url
		changed.RawQuery = strings.Join(edited, "&")
		return changed
	}
	// Change the last number if there is one, so that a duration keeps its unit.
	end := strings.LastIndexAny(value, "0123456789") + 1
	if end == 0 {
		end = len(value)
	}
	return t.ignores(with("")) && t.ignores(with(key+"="+alter(value[:end])+value[end:]))
}
