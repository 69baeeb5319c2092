// Package convert translates the configurations of Gatus and blackbox_exporter to manifests of
// Checks and Secrets.
//
// A printed check must give the same verdict (up or down) as the old tool. If that is not certain,
// the check is left out and the problem is reported. For each YAML mapping of the input, a table of
// the type [fields] lists the known keys. A check with an unknown key is also left out, so a new
// setting of these tools can't get lost silently.
//
// The code for each tool fills a [draft], and [draft.emit] accepts it. The checks are printed at
// the end, when all names are known.
package convert

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
	kyaml "sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// Files translates the configuration of a tool. For "gatus", files has one name. For "blackbox", it
// has the file of the modules and the file of the targets. readFile must limit the size of a file.
//
// The result manifests is valid YAML. problems has one line for each part of the input that was not
// translated. hints has lines with advice for the user.
func Files(
	tool string, files []string, readFile func(string) ([]byte, error), getenv func(string) string,
) (manifests, problems, hints string) {
	d := draft{shared: &shared{readFile: readFile, problems: lineSet{}, hints: lineSet{}, notices: map[string]bool{}}}
	if tool == "gatus" {
		d.gatus(files[0], getenv)
	} else {
		d.blackbox(files[0], files[1])
	}
	d.printChecks()
	d.reportIf(d.output.Len() == 0 && len(d.problems) == 0, files[len(files)-1], "the file has no targets to probe")
	return strings.TrimPrefix(d.output.String(), "---\n"), d.problems.String(), d.hints.String()
}

// lineSet is a set of messages for stderr.
type lineSet map[string]bool

// add adds a message as one line.
func (s lineSet) add(message string) { s[strings.Join(strings.Fields(message), " ")+"\n"] = true }

// String returns the lines in alphabetical order.
func (s lineSet) String() string { return strings.Join(slices.Sorted(maps.Keys(s)), "") }

// shared is the state of a whole translation.
type shared struct {
	readFile        func(string) ([]byte, error)
	output          strings.Builder
	problems, hints lineSet
	// accepted has the checks that wait for their names.
	accepted []acceptedCheck
	// notices has the names of the printed Notices.
	notices map[string]bool
	// unset has the names of the environment variables that the input uses, but that have no value.
	unset []string
	// sawProbe is true once a target of a Prometheus job has pointed to blackbox_exporter.
	sawProbe bool
}

// acceptedCheck is a valid check without a name.
type acceptedCheck struct {
	draft
	path, title    string
	targets, names []string
}

// draft has the settings of a future check. Its times are not yet rounded to muster's limits, and
// its credentials are plain text.
// Each part of the input starts with a copy of its parent's draft, and so inherits the parent's
// settings.
type draft struct {
	*shared
	check.Probe
	http      check.HTTP
	webSocket check.WebSocket
	tls       check.TLS
	headers   map[string]string
	labels    map[string]string
	// displayName is the name for the page, or "".
	displayName string
	// identity tells the check from others with a similar title. It has only what the user would
	// expect to start a new history.
	identity string
	// dir is the base directory for relative file paths in the input.
	dir string
	// secretHeaders names the headers that the input marks as confidential.
	secretHeaders []string
	// These fields are the credentials in plain text. The fields ca, cert and key are in PEM
	// format.
	user, password, tokenType, token, ca, cert, key string
	// oauth is the login for a token, in plain text.
	oauth check.OAuth2
	// steps has the requests before the target's own.
	steps []step
	// secretValues has the confidential values whose marks are in the draft's texts, by the name of
	// their variable.
	secretValues map[string]string
	// refused is true if the input has a problem that could make the check's result differ from the
	// old tool's result.
	// The check is then left out of the output.
	refused bool
}

const untranslated = "can't be translated"

// reportIf records a problem if bad is true. path is the position in the input. The problem is
// shortened to one line.
func (d *draft) reportIf(bad bool, path, problem string) {
	if bad {
		d.problems.add(fmt.Sprintf("%.300s: %.300s", path, problem))
	}
}

// refuseIf is like reportIf, but for a problem that could make a check's result differ from the old
// tool's result. If bad is true, the check of d is left out of the output. So are the checks that
// are later built from copies of d.
func (d *draft) refuseIf(bad bool, path, problem string) {
	d.reportIf(bad, path, problem)
	d.refused = d.refused || bad
}

// Reading the input

// node is a part of the input, with a path such as "modules.web.http".
type node struct {
	yaml.Node
	path string
}

// scalars returns those values of a mapping that are scalars. Callers use them to decide how to
// read the rest of the mapping.
func (n node) scalars() (values map[string]string) {
	// Decode reports an error for the values that are not scalars, but it still stores the others.
	_ = n.Decode(&values)
	return values
}

// isNull reports whether the node has no value, as in "key:" or "key: null".
func (n node) isNull() bool { return n.ShortTag() == "!!null" }

// fields maps the keys of a YAML mapping to their destinations. The keys are read in alphabetical
// order. A destination is one of these:
//   - a pointer, which receives the value
//   - the fields of a nested mapping
//   - an [only]
//   - a func(node), which is called with the value, or with each item if the value is a list
type fields map[string]any

// The type only is used in a [fields] table for a setting that muster does not have. It lists the
// values with which the old tool behaves like muster. If the input has any other value, the check
// is left out of the output.
type only []any

// allows reports whether a node has one of the values. The old tool decodes into a typed field, so
// "off" is false and "0x40" is 64.
func (values only) allows(n node) bool {
	for _, value := range values {
		decoded := reflect.New(reflect.TypeOf(value))
		if n.Decode(decoded.Interface()) == nil && decoded.Elem().Interface() == value {
			return true
		}
	}
	return n.isNull()
}

// outsideChecks matches the paths of unknown YAML keys that can't change the result of a printed
// check. These are the top-level and global keys of a file, and the keys for unsupported kinds of
// service discovery. Such a key is reported, but no check is left out.
var outsideChecks = regexp.MustCompile(`^\.?[^.]*$|^global\.|(_sd_configs|\.targets\.ingress)$`)

// ignoring adds keys to the table, so that their values are accepted and then dropped. It is for
// settings that don't affect a check's result. The keys are separated by spaces. A key that is
// already in the table is not changed.
func (f fields) ignoring(keys string) fields {
	for key := range strings.FieldsSeq(keys) {
		if f[key] == nil {
			f[key] = new(any)
		}
	}
	return f
}

// pick returns a table with only the given keys, which are separated by spaces.
func (f fields) pick(keys string) fields {
	picked := fields{}
	for key := range strings.FieldsSeq(keys) {
		picked[key] = f[key]
	}
	return picked
}

// documents says which YAML documents of a file a tool reads.
type documents int

const (
	firstDocument documents = iota
	allDocuments
)

// load reads a file and passes its text through the function expand. It then stores the values of
// the YAML documents as the table specifies.
func (d *draft) load(file string, which documents, expand func(string) string, table fields) {
	text, err := d.readFile(file)
	if err != nil {
		d.refuseIf(true, file, err.Error())
		return
	}
	decoder := yaml.NewDecoder(strings.NewReader(expand(string(text))))
	for i := 0; ; i++ {
		var document yaml.Node
		err := decoder.Decode(&document)
		if errors.Is(err, io.EOF) {
			return
		}
		var values map[string]any
		if err == nil {
			// The parser finds duplicate keys and excessive aliases only when it converts nodes to
			// values. So convert all of them once.
			err = document.Decode(&values)
		}
		if err != nil {
			d.refuseIf(true, file, err.Error())
			return
		}
		if i > 0 && which == firstDocument {
			d.reportIf(len(values) > 0, file, fmt.Sprintf("left out: the tool ignores the YAML document in line %d", document.Line))
			continue
		}
		d.read(node{Node: document}, table)
	}
}

// read stores a node in a destination, as described at [fields].
func (d *draft) read(n node, destination any) {
	switch to := destination.(type) {
	case nil:
		d.readUnknown(n)
	case fields:
		var values map[string]yaml.Node
		d.read(n, &values)
		for _, key := range slices.Sorted(maps.Keys(values)) {
			d.read(node{values[key], strings.TrimPrefix(n.path+"."+key, ".")}, to[key])
		}
	case func(node):
		var items []yaml.Node
		// If the value is not a list, the function gets the value itself.
		if n.Decode(&items) != nil {
			to(n)
		}
		for i, item := range items {
			to(node{item, fmt.Sprintf("%s[%d]", n.path, i)})
		}
	case only:
		d.refuseIf(!to.allows(n), n.path, untranslated)
	default:
		// The message does not include the decoder's error, because that may quote a password.
		d.refuseIf(n.Decode(to) != nil, n.path, fmt.Sprintf("the value in line %d has the wrong type or format", n.Line))
		d.refuseUnset(n.path, to)
	}
}

// readUnknown handles a key that is in no table.
func (d *draft) readUnknown(n node) {
	if outsideChecks.MatchString(n.path) {
		// A top-level key with a YAML anchor is only a template. Its content is read at each alias
		// that refers to it.
		isTemplate := n.Anchor != "" && !strings.Contains(n.path, ".")
		d.reportIf(!isTemplate, n.path, untranslated)
		return
	}
	hasValue := n.Value != "" || len(n.Content) > 0
	d.refuseIf(hasValue, n.path, untranslated)
}

// file returns a function that reads a setting whose value is a file name. The function stores the
// file's text in *content. It trims white space from both ends, as blackbox_exporter does.
func (d *draft) file(content *string) func(node) {
	return func(n node) {
		var name string
		d.read(n, &name)
		if name == "" {
			return
		}
		if !filepath.IsAbs(name) {
			name = filepath.Join(d.dir, name)
		}
		text, err := d.readFile(name)
		if err != nil {
			d.refuseIf(true, n.path, err.Error())
			return
		}
		*content = strings.TrimSpace(string(text))
		d.refuseIf(*content == "", n.path, "the file is empty")
	}
}

// readHeaders reads a mapping of request headers. If two names differ only in case, the old tools
// send one of the values at random.
func (d *draft) readHeaders(n node) {
	d.read(n, &d.headers)
	seen := map[string]bool{}
	for name := range d.headers {
		lower := strings.ToLower(name)
		d.refuseIf(seen[lower], n.path, "the header "+lower+" occurs twice")
		seen[lower] = true
	}
}

// header returns the value of a request header, whose name may be in any case.
func (d *draft) header(name string) string {
	for key, value := range d.headers {
		if strings.EqualFold(key, name) {
			return value
		}
	}
	return ""
}

// isHostAndPort reports whether an address is a plain ASCII host with an optional port. Outside of
// HTTP, the old tools pass an address to the resolver unchanged. So they fail for some addresses
// that muster accepts, such as "db:5432/" or "[::1]" without a port.
func isHostAndPort(address string) bool {
	return isASCII(address) && !strings.ContainsAny(address, "/?#@%") && !strings.HasSuffix(address, "]")
}

// hasUser reports whether a URL has a user name or a password.
func hasUser(target string) bool {
	u, err := url.Parse(target)
	return err == nil && u.User != nil
}

// Printing a check

// emit validates a check with the given targets, and accepts it for the output. If a target has a
// password in its URL, it must be the only target.
//
// emit keeps a copy of the draft, so it can be called again for other targets.
func (d *draft) emit(path, title string, targets ...string) {
	if d.refused {
		d.reportIf(true, path, "left out: its verdict could change")
		return
	}
	trial := *d
	c, secret := trial.build(path, stem(title), targets)
	// Validate copies of the objects, because validation adds the defaults, and the output must not
	// have them.
	errs := manifest.CheckForm.Check(new(c), manifest.AnyHost)
	for _, e := range append(errs, manifest.SecretForm.Check(new(secret), manifest.AnyHost)...) {
		trial.refuseIf(!e.Warning, path, "left out: "+e.String())
	}
	if trial.refused {
		return
	}
	// Ignore the error, because a manifest can always be encoded.
	settings, _ := json.Marshal(manifest.CheckForm.Encode(&c))
	names := nameChoices(title, d.identity, strings.Join(slices.Sorted(slices.Values(c.Spec.Targets)), " "), string(settings))
	d.accepted = append(d.accepted, acceptedCheck{draft: *d, path: path, title: title, targets: targets, names: names})
}

// printChecks names the accepted checks, and appends them to the output. If a check needs a Secret,
// the Secret comes first.
func (d *draft) printChecks() {
	var choices [][]string
	for _, a := range d.accepted {
		choices = append(choices, a.names)
	}
	for i, name := range chooseNames(choices) {
		a := d.accepted[i]
		if name != a.names[0] {
			d.hints.add("Several checks would have the name " + a.names[0] + ", so each has a hash in its name. Delete an older check " + a.names[0])
		}
		c, secret := a.build(a.path, name, a.targets)
		text := CheckYAML(&c)
		if len(secret.Data) > 0 {
			text = secretYAML(&secret) + text
		}
		if d.output.Len()+len(text) > manifest.MaxFile {
			d.reportIf(true, a.path, "left out: the output is too large")
			continue
		}
		d.output.WriteString(text)
	}
}

// build returns the check and its Secret, which may be empty. It changes the draft, so call it only
// once for each copy.
func (d *draft) build(path, name string, targets []string) (check.Check, spec.Secret) {
	targets = slices.Clone(targets)
	// An application may have a Secret with the same name as the check. The suffix prevents "muster
	// apply" from replacing that Secret.
	secret := spec.Secret{Meta: spec.Meta{Name: name + "-check"}, Data: map[string][]byte{}}
	v := &vault{secret: secret, variables: map[string]bool{}}
	handler := check.HandlerOf(targets[0])
	switch handler {
	case check.HandlerHTTP:
		d.buildSteps(v)
		targets[0] = d.buildRequest(path, targets[0], v)
		d.HTTP = nilIfZero(d.http)
		d.Env = v.env()
	case check.HandlerWebSocket:
		targets[0] = d.takeUser(targets[0])
		d.webSocket.Headers = d.addHeaders(d.webSocket.Headers, v)
		d.WebSocket = nilIfZero(d.webSocket)
	case check.HandlerPush:
		targets[0] = "push://" + name
		secret.Name = name + "-push"
		d.Push.SecretName = secret.Name
		secret.Data[check.SecretKeyToken] = []byte(d.token)
	}
	for key, value := range secret.Data {
		// muster would trim such a value, but the old tools can't send the request.
		d.refuseIf(!check.IsHeaderValue(string(value)), path, "left out: the value of "+key+" has a control character")
	}
	if check.UsesTLS(handler) {
		d.setTLS(&secret)
	}
	d.reportIf(slices.ContainsFunc(d.publicTexts(targets), showsCredential), path, "a credential in this URL or body can't become a Secret")
	writeVariables(&d.Probe)
	if d.Push == nil {
		d.fitTimes(path)
	}
	return check.Check{Meta: d.meta(path, name), Spec: check.Spec{Targets: targets, Probe: d.Probe}}, secret
}

// publicTexts returns the URLs, the bodies and the messages of the check.
func (d *draft) publicTexts(targets []string) []string {
	texts := append([]string{d.http.Body, d.oauth.TokenURL}, targets...)
	for _, step := range d.webSocket.QueryResponse {
		texts = append(texts, step.Send)
	}
	for i, step := range d.HTTPSteps {
		texts = append(texts, step.URL, step.HTTP.Body, d.steps[i].oauth.TokenURL)
	}
	return texts
}

// examineRequest reports the parts of an HTTP request with which the old tools and muster can get
// different results.
func (d *draft) examineRequest(path string) {
	// If a request asks for compression, the old tools compare their patterns with the compressed
	// bytes. muster decodes the body first.
	encoding := d.header("Accept-Encoding")
	asksForCompression := encoding != "" && encoding != "identity"
	d.refuseIf(asksForCompression && d.http.NeedsBody(), path, "left out: Accept-Encoding with a condition on the body "+untranslated)
	if d.http.NoRedirects {
		return
	}
	// At a redirect to another host, muster withholds every Secret and variable. The old tools
	// withhold only the standard headers. The input does not show whether a target redirects, and
	// most don't. So the user gets only a hint.
	for _, header := range d.http.Headers {
		isStandard := strings.EqualFold(header.Name, "Authorization") || strings.EqualFold(header.Name, "Cookie")
		staysBehind := header.Secret != nil || anyMark.MatchString(header.Value)
		if staysBehind && !isStandard {
			d.hints.add(path + ": a redirect to another host does not get the header " + header.Name + ", so make sure that the target needs none")
		}
	}
	if anyMark.MatchString(d.http.Body) {
		d.hints.add(path + ": a body with a variable fails at a 307 or 308 to another scheme, host or port, so make sure that the URL is final")
	}
}

// meta returns the metadata of a check. If a label's value is not valid in muster, it is changed,
// and an annotation with the same key keeps the original value.
func (d *draft) meta(path, name string) spec.Meta {
	meta := spec.Meta{Name: name, Labels: map[string]string{}, Annotations: map[string]string{}}
	if d.displayName != "" && d.displayName != name {
		meta.Annotations[spec.AnnotationDisplayName] = excerpt.Truncate(d.displayName, spec.MaxDisplayName)
	}
	for _, original := range slices.Sorted(maps.Keys(d.labels)) {
		key, value := display.LabelText(original), d.labels[original]
		if value == "" || strings.HasPrefix(original, "__") {
			continue
		}
		if _, isTaken := meta.Labels[key]; isTaken || key == "" {
			d.reportIf(true, path, "the label "+original+" "+untranslated)
			continue
		}
		meta.Labels[key] = display.LabelText(value)
		if meta.Labels[key] != value {
			meta.Annotations[key] = value
		}
	}
	return meta
}

// setTLS completes the TLS settings, and puts the certificates and the key into the Secret. It
// restores their final newline, which draft.file has trimmed.
func (d *draft) setTLS(secret *spec.Secret) {
	for key, content := range map[string]string{check.SecretKeyCA: d.ca, check.SecretKeyCert: d.cert, check.SecretKeyKey: d.key} {
		if content != "" {
			secret.Data[key] = []byte(content + "\n")
			d.tls.SecretName = secret.Name
		}
	}
	d.TLS = nilIfZero(d.tls)
}

// fitTimes adapts the timeout and the period to muster's limits. It rounds the timeout up to whole
// seconds. An attempt that is slower than the original timeout then gets a warning. If the timeout
// is longer than the period, fitTimes extends the period. It does not shorten the timeout, because
// slow targets would then fail.
func (d *draft) fitTimes(path string) {
	d.WarnAfter = shorter(d.WarnAfter, d.Timeout)
	d.refuseIf(d.WarnAfter > time.Minute, path, "left out: the timeout is longer than 60s")
	d.Timeout = min(d.Timeout+time.Second-1, time.Minute).Truncate(time.Second)
	d.Period = min(max(d.Period.Round(time.Second), d.Timeout), 24*time.Hour)
	if d.WarnAfter >= d.Timeout {
		d.WarnAfter = 0
	}
}

// CheckYAML returns a short manifest of a check, without the settings that have their default
// values. The list of valid status codes is on one line, because it can have 400 entries.
func CheckYAML(c *check.Check) string {
	// The defaults depend on the handler, so take them from an empty check with the same handler.
	empty := check.Check{Spec: check.Spec{Targets: []string{string(c.Handler()) + ":"}}}
	check.Default(&empty)
	defaults := manifest.CheckForm.Encode(&empty)["spec"].(manifest.JSON)
	document := manifest.CheckForm.Encode(c)
	settings := document["spec"].(manifest.JSON)
	maps.DeleteFunc(settings, func(key string, value any) bool { return reflect.DeepEqual(value, defaults[key]) })
	http, _ := settings["http"].(manifest.JSON)
	joinStatusCodes(http)
	steps, _ := http["steps"].([]manifest.JSON)
	for _, step := range steps {
		joinStatusCodes(step)
	}
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	encoder.CompactSeqIndent()
	// Ignore the error, because a manifest can always be encoded.
	_ = encoder.Encode(quoteIndented(document))
	return "---\n" + text.String()
}

// joinStatusCodes makes the encoder write the valid status codes of a request on one line.
func joinStatusCodes(request manifest.JSON) {
	var codes yaml.Node
	if request["validStatusCodes"] != nil && codes.Encode(request["validStatusCodes"]) == nil {
		codes.Style = yaml.FlowStyle
		request["validStatusCodes"] = &codes
	}
}

// quoteIndented returns a copy of a value for the YAML encoder, in which each text that begins with
// white space has double quotes. If such a text has several lines, the encoder would write a block,
// and no parser can read a block that begins with a tab.
func quoteIndented(value any) any {
	v := reflect.ValueOf(value)
	switch v.Kind() {
	case reflect.String:
		if text := v.String(); text != strings.TrimLeftFunc(text, unicode.IsSpace) && utf8.ValidString(text) {
			return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: text}
		}
	case reflect.Map:
		copied := map[string]any{}
		for key, item := range v.Seq2() {
			copied[key.String()] = quoteIndented(item.Interface())
		}
		return copied
	case reflect.Slice:
		copied := []any{}
		for _, item := range v.Seq2() {
			copied = append(copied, quoteIndented(item.Interface()))
		}
		return copied
	default:
	}
	return value
}

func secretYAML(secret *spec.Secret) string {
	document := manifest.SecretForm.Encode(secret)
	// Omit the type, because it is empty.
	delete(document, "type")
	// Use the package kyaml, because it encodes the Secret's data in base64, as a manifest
	// requires. The package yaml does not do that.
	text, _ := kyaml.Marshal(document)
	return "---\n" + string(text)
}

// shorter returns the shorter of two limits. If a is zero, it is not set, and the result is b.
func shorter(a, b time.Duration) time.Duration { return min(cmp.Or(a, b), b) }

func nilIfZero[T any](settings T) *T {
	if reflect.ValueOf(settings).IsZero() {
		return nil
	}
	return &settings
}
