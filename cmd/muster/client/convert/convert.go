// Package convert translates the configurations of Gatus and blackbox_exporter to manifests of Checks and Secrets.
//
// A printed check gives the verdict of the old tool. A table of [fields] describes each mapping of the input, and a key that is not in
// its table leaves the check out. So a new setting of these tools can't get lost. The code for each tool fills a [draft], and
// [draft.emit] prints it.
package convert

import (
	"cmp"
	"encoding/base64"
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

	"go.yaml.in/yaml/v3"
	kyaml "sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// Files translates the one file of the tool "gatus", or the modules and targets of "blackbox". It returns valid manifests in YAML, and
// one line for each part of the input that they lack. The hint is advice for the user, or "". readFile must limit the size of a file.
func Files(
	tool string, files []string, readFile func(string) ([]byte, error), getenv func(string) string,
) (manifests, problems, hint string) {
	d := draft{shared: &shared{readFile: readFile, problems: map[string]bool{}, names: map[string]int{}}}
	if tool == "gatus" {
		d.gatus(files[0], getenv)
	} else {
		d.blackbox(files[0], files[1])
	}
	d.reportIf(d.output.Len() == 0 && len(d.problems) == 0, files[len(files)-1], "the file has no targets to probe")
	return strings.TrimPrefix(d.output.String(), "---\n"), strings.Join(slices.Sorted(maps.Keys(d.problems)), ""), d.hint
}

// shared is the state of a whole translation.
type shared struct {
	readFile func(string) ([]byte, error)
	output   strings.Builder
	problems map[string]bool
	hint     string
	names    map[string]int // how often a check has wanted each name
}

// draft has the settings of a future check, with the old tool's exact times and with credentials in plain text. Each part of the input
// starts with a copy of its parent's draft, and so inherits the parent's settings.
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
	// dir is the start of relative paths.
	dir string
	// secretHeaders names the headers that the input marks as confidential.
	secretHeaders []string
	// ca, cert and key are in PEM format.
	user, password, tokenType, token, ca, cert, key string
	// refused leaves the check out.
	refused bool
}

const untranslated = "can't be translated"

// reportIf records a problem at a path of the input, as one short line, if bad is true.
func (d *draft) reportIf(bad bool, path, problem string) {
	if bad {
		d.problems[strings.Join(strings.Fields(fmt.Sprintf("%.300s: %.300s", path, problem)), " ")+"\n"] = true
	}
}

// refuseIf is like reportIf, for a problem that can change a verdict. It leaves out all checks that inherit from the draft.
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

// scalars returns the plain values of a mapping. They are for decisions before the mapping is read.
func (n node) scalars() (values map[string]string) {
	_ = n.Decode(&values) // the error is about the other values
	return values
}

// fields maps the keys of a YAML mapping to their destinations. The keys are read in alphabetical order. A destination is a pointer
// that receives the value, the fields of a nested mapping, an [only], or a func(node) that reads the value or each item of a list.
type fields map[string]any

// only is the destination of a setting without a counterpart. It lists the values that change no verdict.
type only []any

// outsideChecks matches the paths of untranslated keys that change no verdict of a printed check: the keys of a whole file, and other
// sources of targets.
var outsideChecks = regexp.MustCompile(`^\.?[^.]*$|^global\.|(_sd_configs|\.targets\.ingress)$`)

// ignoring adds keys that change no verdict to the table, unless it has them already. Spaces separate the keys.
func (f fields) ignoring(keys string) fields {
	for key := range strings.FieldsSeq(keys) {
		f[key] = cmp.Or[any](f[key], new(any))
	}
	return f
}

// pick returns a table with some of the keys, which spaces separate.
func (f fields) pick(keys string) fields {
	picked := fields{}
	for key := range strings.FieldsSeq(keys) {
		picked[key] = f[key]
	}
	return picked
}

// load reads each YAML document of a file by a table, after expand has changed the file's text.
func (d *draft) load(file string, expand func(string) string, table fields) {
	text, err := d.readFile(file)
	for decoder := yaml.NewDecoder(strings.NewReader(expand(string(text)))); err == nil; {
		var document yaml.Node
		// Decoding the whole document finds duplicate keys and excessive aliases.
		if err = cmp.Or(decoder.Decode(&document), document.Decode(new(map[string]any))); err == nil {
			d.read(node{Node: document}, table)
		}
	}
	d.refuseIf(err != io.EOF, file, err.Error()) //nolint:errorlint // the decoder does not wrap it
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
		if n.Decode(&items) != nil { // it is not a list
			to(n)
		}
		for i, item := range items {
			to(node{item, fmt.Sprintf("%s[%d]", n.path, i)})
		}
	case only:
		var value any
		d.refuseIf(n.Decode(&value) != nil || !slices.Contains(to, value), n.path, untranslated)
	default: // The decoder's error may quote a password.
		d.refuseIf(n.Decode(to) != nil, n.path, fmt.Sprintf("the value in line %d has the wrong type or format", n.Line))
	}
}

// readUnknown handles a key that is in no table.
func (d *draft) readUnknown(n node) {
	if outsideChecks.MatchString(n.path) {
		isTemplate := n.Anchor != "" && !strings.Contains(n.path, ".") // its content is read where it is used
		d.reportIf(!isTemplate, n.path, untranslated)
		return
	}
	hasValue := n.Value != "" || len(n.Content) > 0
	d.refuseIf(hasValue, n.path, untranslated)
}

// file returns the destination of a setting that names a file. It stores the file's content, trimmed as blackbox_exporter does.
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
		d.refuseIf(err != nil, n.path, fmt.Sprint(err))
		*content = strings.TrimSpace(string(text))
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

// Printing a check

// credentialName matches the names of the headers and parameters that usually have a credential.
var credentialName = regexp.MustCompile(`(?i:auth|cookie|token|key|secret|pass|password|session|signature|jwt|credential)`)

// credentialField matches such a parameter in a query, a form or a JSON object.
var credentialField = regexp.MustCompile(credentialName.String() + `(=|"\s*:)`)

var notInNames = regexp.MustCompile(`[^a-z0-9]+`)

// emit appends a check of the targets to the output, after its Secret. A target with a password must be the only one. emit completes
// its own copy of the draft, so it can be called again for other targets.
func (d draft) emit(path, title string, targets ...string) {
	if d.refused {
		d.reportIf(true, path, "left out: its verdict could change")
		return
	}
	name := d.freeName(title)
	// The suffix keeps "muster apply" from replacing the Secret of an application.
	secret := spec.Secret{Meta: spec.Meta{Name: name + "-check"}, Data: map[string][]byte{}}
	handler := check.HandlerOf(targets[0])
	switch handler {
	case check.HandlerHTTP:
		targets[0] = d.addHeaders(&d.http.Headers, targets[0], &secret)
		d.HTTP = nilIfZero(d.http)
	case check.HandlerWebSocket:
		targets[0] = d.addHeaders(&d.webSocket.Headers, targets[0], &secret)
		d.WebSocket = nilIfZero(d.webSocket)
	case check.HandlerPush:
		targets[0] = "push://" + name
		secret.Name = name + "-push"
		d.Push.SecretName = secret.Name
		secret.Data[check.SecretKeyToken] = []byte(d.token)
	}
	if check.UsesTLS(handler) {
		d.setTLS(&secret)
	}
	public := append([]string{d.http.Body}, targets...)
	for _, step := range d.webSocket.QueryResponse {
		public = append(public, step.Send)
	}
	d.reportIf(slices.ContainsFunc(public, credentialField.MatchString), path, "a credential in a URL or body can't become a Secret")
	if d.Push == nil {
		d.fitTimes(path)
	}
	c := check.Check{Meta: d.meta(name), Spec: check.Spec{Targets: targets, Probe: d.Probe}}
	// Validation adds the defaults, so it gets copies.
	errs := manifest.CheckForm.Check(new(c), manifest.AnyHost)
	for _, e := range append(errs, manifest.SecretForm.Check(new(secret), manifest.AnyHost)...) {
		d.refuseIf(!e.Warning, path, "left out: "+e.String())
	}
	text := CheckYAML(&c)
	if len(secret.Data) > 0 {
		text = secretYAML(&secret) + text
	}
	d.refuseIf(d.output.Len()+len(text) > manifest.MaxFile, path, "left out: the output is too large")
	if !d.refused {
		d.output.WriteString(text)
		d.names[name]++
	}
}

// freeName returns a valid name that resembles the title, and that no printed check has.
func (d *draft) freeName(title string) (name string) {
	base := notInNames.ReplaceAllString(strings.ToLower(title), "-")
	base = cmp.Or(strings.Trim(base[:min(len(base), 50)], "-"), "check")
	for name = base; d.names[name] > 0; name = fmt.Sprintf("%s-%d", base, d.names[base]) {
		d.names[base]++
	}
	return name
}

// meta returns the metadata of a check. If the value of a label must change, an annotation with the same key has the original.
func (d *draft) meta(name string) spec.Meta {
	meta := spec.Meta{Name: name, Labels: map[string]string{}, Annotations: map[string]string{}}
	if d.displayName != "" && d.displayName != name {
		meta.Annotations[spec.AnnotationDisplayName] = excerpt.Truncate(d.displayName, spec.MaxDisplayName)
	}
	for _, original := range slices.Sorted(maps.Keys(d.labels)) {
		key, value := display.LabelText(original), d.labels[original]
		if key == "" || value == "" || strings.HasPrefix(original, "__") {
			continue
		}
		meta.Labels[key] = display.LabelText(value)
		if meta.Labels[key] != value {
			meta.Annotations[key] = value
		}
	}
	return meta
}

// addHeaders appends the request's headers to a list. Credentials move into the Secret, so it returns the target without its user
// and password.
func (d *draft) addHeaders(list *[]check.Header, target string, secret *spec.Secret) string {
	if u, err := url.Parse(target); err == nil && u.User != nil {
		d.password, _ = u.User.Password()
		d.user = u.User.Username()
		u.User = nil
		target = u.String()
	}
	headers := map[string]string{}
	if d.user != "" || d.password != "" {
		headers["Authorization"] = "Basic " + base64.StdEncoding.EncodeToString([]byte(d.user+":"+d.password))
	} else if d.token != "" {
		headers["Authorization"] = cmp.Or(d.tokenType, "Bearer") + " " + d.token
	}
	maps.Copy(headers, d.headers)
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		header := check.Header{Name: name, Value: headers[name]}
		if credentialName.MatchString(name) || slices.Contains(d.secretHeaders, name) {
			secret.Data[name] = []byte(header.Value)
			header = check.Header{Name: name, Secret: &check.SecretKeyRef{Name: secret.Name, Key: name}}
		}
		*list = append(*list, header)
	}
	return target
}

// setTLS completes the TLS settings. The files go into the Secret, with the final newline that trimming has removed.
func (d *draft) setTLS(secret *spec.Secret) {
	for key, content := range map[string]string{check.SecretKeyCA: d.ca, check.SecretKeyCert: d.cert, check.SecretKeyKey: d.key} {
		if content != "" {
			secret.Data[key] = []byte(content + "\n")
			d.tls.SecretName = secret.Name
		}
	}
	d.TLS = nilIfZero(d.tls)
}

// fitTimes adapts the times to muster's limits. The timeout is rounded up to whole seconds, and the exact one becomes a warning.
// The period grows to make room for the timeout, because a shorter timeout would change verdicts.
func (d *draft) fitTimes(path string) {
	d.WarnAfter = shorter(d.WarnAfter, d.Timeout)
	d.refuseIf(d.WarnAfter > time.Minute, path, "left out: the timeout is longer than 60s")
	d.Timeout = min(d.Timeout+time.Second-1, time.Minute).Truncate(time.Second)
	d.Period = min(max(d.Period.Round(time.Second), d.Timeout), 24*time.Hour)
	if d.WarnAfter >= d.Timeout {
		d.WarnAfter = 0
	}
}

// CheckYAML returns a short manifest: it has no defaults, and up to 400 status codes share one line.
func CheckYAML(c *check.Check) string {
	empty := check.Check{Spec: check.Spec{Targets: []string{string(c.Handler()) + ":"}}} // the defaults depend on the handler
	check.Default(&empty)
	defaults := manifest.CheckForm.Encode(&empty)["spec"].(manifest.JSON)
	document := manifest.CheckForm.Encode(c)
	settings := document["spec"].(manifest.JSON)
	maps.DeleteFunc(settings, func(key string, value any) bool { return reflect.DeepEqual(value, defaults[key]) })
	var codes yaml.Node
	if http, _ := settings["http"].(manifest.JSON); http["validStatusCodes"] != nil && codes.Encode(http["validStatusCodes"]) == nil {
		codes.Style = yaml.FlowStyle
		http["validStatusCodes"] = &codes
	}
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	encoder.CompactSeqIndent()
	_ = encoder.Encode(document) // a manifest can always be encoded
	return "---\n" + text.String()
}

func secretYAML(secret *spec.Secret) string {
	document := manifest.SecretForm.Encode(secret)
	delete(document, "type")           // it is empty
	text, _ := kyaml.Marshal(document) // unlike yaml, it writes bytes in base64
	return "---\n" + string(text)
}

// shorter returns the shorter of two limits. The first one is zero if it is not set.
func shorter(a, b time.Duration) time.Duration { return min(cmp.Or(a, b), b) }

func nilIfZero[T any](settings T) *T {
	if reflect.ValueOf(settings).IsZero() {
		return nil
	}
	return &settings
}
