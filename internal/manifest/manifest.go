// Package manifest understands what people bring from Kubernetes: manifests in YAML or JSON, which Decode turns into
// plain values, and jsonpath templates. It is the only package that knows Kubernetes' own types.
//
// Decode has three answers to a field and never silence: it is converted; it is known to Kubernetes but not to muster,
// which is an error naming the path, or a warning where leaving it out is harmless; it is unknown, which is an error with
// the nearest known name.
package manifest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	goyaml "go.yaml.in/yaml/v2"
	corev1 "k8s.io/api/core/v1"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	kjson "sigs.k8s.io/json"

	"github.com/musterhq/muster/internal/spec"
)

// The bounds of what Decode reads, in bytes.
const (
	MaxFile     = 16 << 20
	MaxDocument = 2 << 20
)

// The bounds of what Decode tells of one document, all items of a List together.
const (
	// MaxErrors are listed; one more then says how many are not. Warnings take at most half of the places, so that they
	// never hide the first errors.
	MaxErrors = 100
	// maxText bounds each text in a finding or a name, in bytes; what is longer is cut, and ends in "…".
	maxText = 1024
)

// Options are the choices of the person who applies.
type Options struct {
	// IgnoreUnsupported makes fields that Kubernetes knows and muster does not a warning. Sources of volumes stay errors:
	// a pod without the volume that it mounts is not what was asked for.
	IgnoreUnsupported bool
	// KeepServerFields puts the fields that a coordinator fills in into Claims, for the caller to compare with the live object.
	// Otherwise each is a finding: a warning, or an error where it would be a wish.
	KeepServerFields bool
}

// Object is what one document, or one item of a List, asks for.
type Object struct {
	// Source says where it stands: "FILE:document 2", or "FILE:document 2, item 1" in a List. Empty documents don't count.
	Source string
	// Kind, Namespace and Name are as written, empty where they could not be read; cut where nothing may be as long.
	Kind, Namespace, Name string
	// StoredKind is set if muster stores objects of this kind and apiVersion.
	StoredKind bool
	// Value is the converted object, such as a *spec.Pod. It has no defaults yet, not even a namespace.
	// It is nil if Failed reports true or if muster ignores the kind.
	Value spec.Object
	// AnyReplicas is set where the manifest of a Deployment does not say how many pods it has.
	AnyReplicas bool
	// Errors are errors and warnings, by their Kubernetes paths within the object. Those beyond MaxErrors are not
	// listed; an item of a List may then have failed without a finding of its own, and an object after the items, of the
	// kind List, says how many there are.
	Errors []spec.FieldError
	// ServerFields are what the manifest says of a live object; nil without KeepServerFields.
	ServerFields []ServerField

	failed bool
}

// Failed tells whether a finding is an error, listed or not, so that nothing of the object may be stored.
func (o *Object) Failed() bool { return o.failed }

// Decode reads the documents of one file, which source names. What is wrong with one document is told in its Findings and
// leaves the others alone, more than MaxDocument among it; an error means that the file as a whole can't be read: more than
// MaxFile, bytes that are not UTF-8, a broken separator, or nothing in it.
//
// The objects are also validated as the coordinator does, defaults filled in, so that all their errors come together;
// warnings of that kind, and what depends on the coordinator's flags, are left to its answer.
func Decode(data []byte, source string, opts Options) ([]Object, error) {
	if len(data) > MaxFile {
		return nil, fmt.Errorf("%s: %d bytes; at most %d: part it into smaller files", source, len(data), MaxFile)
	}
	if at := invalidUTF8Offset(data); at >= 0 {
		return nil, fmt.Errorf("%s: byte %d is not UTF-8: a manifest is YAML or JSON in UTF-8", source, at)
	}
	var objects []Object
	// The reader loses a last line that no newline ends and that just fills its buffer.
	text := io.Reader(bytes.NewReader(bytes.TrimPrefix(data, []byte("\ufeff"))))
	if !bytes.HasSuffix(data, []byte("\n")) {
		text = io.MultiReader(text, strings.NewReader("\n"))
	}
	r := utilyaml.NewYAMLReader(bufio.NewReader(text))
	for n := 1; ; {
		doc, err := r.Read()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("%s:document %d: after it: %w", source, n, err)
		}
		for rest := doc; len(rest) > 0; {
			doc, rest = cutJSON(rest)
			if found, empty := decodeDocument(doc, fmt.Sprintf("%s:document %d", source, n), opts); !empty {
				objects = append(objects, found...)
				n++
			}
		}
	}
	if len(objects) == 0 {
		return nil, fmt.Errorf("%s: no object in it: want one with apiVersion, kind and metadata", source)
	}
	return objects, nil
}

// cutJSON cuts off the first of several JSON objects that follow each other. Any other text is one document.
func cutJSON(text []byte) (doc, rest []byte) {
	body := withoutSeparator(text)
	values := json.NewDecoder(bytes.NewReader(body))
	var first json.RawMessage
	if values.Decode(&first) == nil && first[0] == '{' {
		if rest = bytes.TrimSpace(body[values.InputOffset():]); bytes.HasPrefix(rest, []byte("{")) {
			return first, rest
		}
	}
	return text, nil
}

// withoutSeparator drops the line "---" that a document may begin with.
func withoutSeparator(doc []byte) []byte {
	if bytes.HasPrefix(doc, []byte("---")) {
		_, doc, _ = bytes.Cut(doc, []byte("\n"))
	}
	return doc
}

// listKind is how the kind of a List is written, by "get -o yaml" and "get -o json" among others.
var listKind = regexp.MustCompile(`(?m)^ {0,4}"?kind"?: *"?\w*List"?,?\s*$`)

// maxSize bounds a document: what "get" prints of a whole fleet is one List, each item of which is bounded for itself.
func maxSize(doc []byte) int {
	if len(doc) > MaxDocument && listKind.Match(doc) {
		return MaxFile
	}
	return MaxDocument
}

// invalidUTF8Offset is the offset of the first byte that is not UTF-8, -1 without one.
func invalidUTF8Offset(data []byte) int {
	if utf8.Valid(data) {
		return -1
	}
	for i := 0; i < len(data); {
		r, size := utf8.DecodeRune(data[i:])
		if r == utf8.RuneError && size == 1 {
			return i
		}
		i += size
	}
	return -1
}

// unreadable is a document of which nothing could be read.
func unreadable(source string, problems ...spec.FieldError) Object {
	o := Object{Source: source}
	d := newDecoder(Options{}, &o)
	for _, f := range problems {
		d.record(f)
	}
	d.reportOmitted()
	return o
}

func decodeDocument(doc []byte, source string, opts Options) (objects []Object, empty bool) {
	if len(doc) > maxSize(doc) {
		message := fmt.Sprintf("%d bytes; a document has at most %d (2 MiB)", len(doc), MaxDocument)
		return []Object{unreadable(source, spec.FieldError{Kind: spec.TooLong, Message: message})}, false
	}
	j, v, bad := parse(doc)
	if len(bad) > 0 {
		return []Object{unreadable(source, bad...)}, false
	}
	if v == nil {
		return nil, true
	}
	o := &Object{Source: source}
	d := newDecoder(opts, o)
	fields, ok := v.(map[string]any)
	if !ok {
		d.add("", spec.Invalid, nil, "a manifest is an object with apiVersion, kind and metadata")
		return []Object{*o}, false
	}
	kind, _ := fields["kind"].(string)
	itemKind, isList := strings.CutSuffix(kind, "List")
	_, hasItems := fields["items"]
	typed := isList && itemKind != "" && hasItems
	if !typed && (kind != "List" || fields["apiVersion"] != "v1") {
		d.decode(j, fields)
		d.reportOmitted()
		return []Object{*o}, false
	}
	o.Kind = "List"
	var list corev1.List
	if !d.unmarshalStrict(j, fields, &list) {
		d.reportOmitted()
		return []Object{*o}, false
	}
	if opts.KeepServerFields {
		list.ResourceVersion = "" // of the whole list: nothing to compare with
	}
	d.reportUnsupported(&list, listFields)
	items, _ := fields["items"].([]any)
	for i, raw := range list.Items {
		item := &Object{Source: fmt.Sprintf("%s, item %d", source, i+1)}
		d := decoder{opts: opts, object: item, counts: d.counts}
		if fields, ok := items[i].(map[string]any); ok && len(raw.Raw) > MaxDocument {
			d.add("", spec.TooLong, nil, fmt.Sprintf("%d bytes; an item has at most %d (2 MiB)", len(raw.Raw), MaxDocument))
		} else if ok {
			if typed && fields["kind"] == nil && fields["apiVersion"] == nil { // as an API server writes them
				fields["kind"], fields["apiVersion"] = itemKind, list.APIVersion
			}
			d.decode(raw.Raw, fields)
		} else {
			d.add("", spec.Invalid, nil, "an item is an object with apiVersion, kind and metadata")
		}
		objects = append(objects, *item)
	}
	if len(objects) == 0 && typed {
		d.warn("items", "the list is empty")
	} else if len(objects) == 0 {
		d.add("items", spec.Required, nil, "")
	}
	d.reportOmitted()
	if len(o.Errors) > 0 {
		objects = append(objects, *o)
	}
	return objects, false
}

// parse reads the value of a document, and the same as JSON in which every number is written as v has it. What begins like
// JSON is read as that if it can be, because YAML refuses some of its escapes; otherwise it may still be YAML.
func parse(doc []byte) (j []byte, v any, bad []spec.FieldError) {
	invalid := func(message string) []spec.FieldError {
		return []spec.FieldError{{Kind: spec.Invalid, Message: message}}
	}
	var notJSON string
	if text := bytes.TrimSpace(withoutSeparator(doc)); len(text) > 0 && (text[0] == '{' || text[0] == '[') {
		var raw any
		duplicates, err := kjson.UnmarshalStrict(text, &raw)
		switch {
		case err != nil:
			notJSON = "; as JSON: " + err.Error()
		case hasLoneSurrogate(text):
			return nil, nil, invalid(`a text has one half of a surrogate pair, such as \ud83d without \ude00 after it`)
		case len(duplicates) > 0:
			for _, err := range duplicates {
				bad = append(bad, spec.FieldError{Kind: spec.Invalid, Message: err.Error()})
			}
			return nil, nil, bad
		default:
			if j, err = json.Marshal(raw); err != nil {
				return nil, nil, invalid(err.Error())
			}
		}
	}
	if j == nil {
		if why := checkYAML(doc); why != "" {
			return nil, nil, invalid(why + notJSON)
		}
		var err error
		if j, err = yamlToJSON(doc); err != nil {
			return nil, nil, invalid(err.Error() + notJSON)
		}
	}
	if err := kjson.UnmarshalCaseSensitivePreserveInts(j, &v); err != nil {
		return nil, nil, invalid(err.Error())
	}
	return j, v, nil
}

// hasLoneSurrogate tells whether a text in valid JSON escapes half of a surrogate pair, which stands for no character.
func hasLoneSurrogate(doc []byte) bool {
	half := func(escape []byte) rune { // of \uXXXX
		n, _ := strconv.ParseUint(string(escape[2:6]), 16, 16)
		return rune(n)
	}
	for {
		i := bytes.IndexByte(doc, '\\')
		if i < 0 {
			return false
		}
		doc = doc[i:]
		if doc[1] != 'u' {
			doc = doc[2:]
			continue
		}
		r := half(doc)
		doc = doc[6:]
		if !utf16.IsSurrogate(r) {
			continue
		}
		if !bytes.HasPrefix(doc, []byte(`\u`)) || utf16.DecodeRune(r, half(doc)) == utf8.RuneError {
			return true
		}
		doc = doc[6:]
	}
}

// checkYAML says what is wrong with a document that the conversion to JSON would not see or not survive: something that
// follows its value, and aliases that grow it beyond twice MaxDocument.
func checkYAML(doc []byte) string {
	values := goyaml.NewDecoder(bytes.NewReader(doc))
	var v any
	if err := values.Decode(&v); err != nil {
		if errors.Is(err, io.EOF) {
			return ""
		}
		return err.Error()
	}
	limit := 2 * max(MaxDocument, len(doc))
	if budget := limit; !fits(v, &budget) {
		return fmt.Sprintf("more than %d bytes with its aliases written out", limit)
	}
	var more any
	if err := values.Decode(&more); !errors.Is(err, io.EOF) {
		return `there is more after the object: part documents with a line "---"`
	}
	return ""
}

// fits takes what a value's text needs at least off room, and tells whether there was enough.
func fits(v any, budget *int) bool {
	*budget--
	switch v := v.(type) {
	case string:
		*budget -= len(v)
	case []any:
		for i := 0; i < len(v) && *budget >= 0; i++ {
			fits(v[i], budget)
		}
	case map[any]any:
		for key, value := range v {
			if *budget < 0 {
				break
			}
			fits(key, budget)
			fits(value, budget)
		}
	}
	return *budget >= 0
}

// errorCounts counts the findings of one document.
type errorCounts struct{ listed, warnings, omitted, omittedErrors int }

// decoder collects the findings of one object.
type decoder struct {
	opts   Options
	object *Object
	counts *errorCounts
}

func newDecoder(opts Options, o *Object) decoder {
	return decoder{opts: opts, object: o, counts: &errorCounts{}}
}

func (d *decoder) add(path string, kind spec.ErrorKind, value any, message string) {
	d.record(spec.FieldError{Path: path, Kind: kind, Value: value, Message: message})
}

func (d *decoder) warn(path, message string) {
	d.record(spec.FieldError{Path: path, Message: message, Warning: true})
}

// full tells whether no more errors are listed.
func (d *decoder) full() bool { return d.counts.listed == MaxErrors }

// record lists a finding, or counts it where enough are listed.
func (d *decoder) record(f spec.FieldError) {
	d.object.failed = d.object.failed || !f.Warning
	if d.full() || f.Warning && d.counts.warnings == MaxErrors/2 {
		d.counts.omitted++
		if !f.Warning {
			d.counts.omittedErrors++
		}
		return
	}
	d.counts.listed++
	if f.Warning {
		d.counts.warnings++
	}
	f.Path, f.Message = truncate(f.Path), truncate(f.Message)
	if s, ok := f.Value.(string); ok {
		f.Value = truncate(s)
	}
	d.object.Errors = append(d.object.Errors, f)
}

// reportOmitted says how many findings of the document are not listed.
func (d *decoder) reportOmitted() {
	if d.counts.omitted == 0 {
		return
	}
	d.object.failed = d.object.failed || d.counts.omittedErrors > 0
	d.object.Errors = append(d.object.Errors, spec.FieldError{
		Kind: spec.TooLong, Warning: d.counts.omittedErrors == 0,
		Message: fmt.Sprintf("%d more findings are not listed, %d of them errors", d.counts.omitted, d.counts.omittedErrors),
	})
}

// truncate is a text of at most maxText bytes and an ellipsis.
func truncate(s string) string {
	if len(s) <= maxText {
		return s
	}
	return strings.ToValidUTF8(s[:maxText], "") + "…"
}

// notBuilt finds a field that Kubernetes knows and muster does not.
func (d *decoder) notBuilt(path string) {
	if d.opts.IgnoreUnsupported {
		d.warn(path, "ignored: not built yet")
	} else {
		d.add(path, spec.NotBuilt, nil, "")
	}
}

const (
	rbacV1 = "rbac.authorization.k8s.io/v1"
	noAPI  = "has no effect: pods get no access to a Kubernetes API"
)

// unstoredKinds are the kinds that Decode accepts although they have no Form.
var unstoredKinds = map[string]struct{ version, warning string }{
	"List":               {version: "v1"},
	"Namespace":          {"v1", "is ignored: a namespace is there as soon as something is in it"},
	"ServiceAccount":     {"v1", noAPI},
	"Role":               {rbacV1, noAPI},
	"RoleBinding":        {rbacV1, noAPI},
	"ClusterRole":        {rbacV1, noAPI},
	"ClusterRoleBinding": {rbacV1, noAPI},
	"NetworkPolicy":      {"networking.k8s.io/v1", "is not enforced: all traffic to and from pods is allowed"},
}

// unsupportedKinds are the others that Kubernetes itself has and people apply.
var unsupportedKinds = map[string]bool{
	"ControllerRevision": true, "CronJob": true, "CSIDriver": true,
	"CustomResourceDefinition": true, "DaemonSet": true, "EndpointSlice": true, "Event": true,
	"HorizontalPodAutoscaler": true, "Ingress": true, "IngressClass": true, "Job": true, "Lease": true, "LimitRange": true,
	"MutatingWebhookConfiguration": true, "Node": true, "PersistentVolume": true, "PersistentVolumeClaim": true,
	"PodTemplate": true, "PriorityClass": true, "ReplicaSet": true, "ReplicationController": true,
	"ResourceQuota": true, "RuntimeClass": true,
	"StatefulSet": true, "StorageClass": true, "ValidatingWebhookConfiguration": true, "VolumeSnapshot": true,
}

// identify reads what the object is and tells whether it is a kind that is decoded.
func (d *decoder) identify(fields map[string]any) bool {
	meta, _ := fields["metadata"].(map[string]any)
	name, _ := meta["name"].(string)
	namespace, _ := meta["namespace"].(string)
	d.object.Name, d.object.Namespace = truncate(name), truncate(namespace)
	text := func(name string) (string, bool) {
		switch v := fields[name].(type) {
		case nil:
			d.add(name, spec.Required, nil, "")
		case string:
			if v != "" {
				return v, true
			}
			d.add(name, spec.Required, nil, "")
		default:
			value, _ := describe(v)
			d.add(name, spec.Invalid, value, "must be a string")
		}
		return "", false
	}
	kind, hasKind := text("kind")
	version, hasVersion := text("apiVersion")
	d.object.Kind = truncate(kind)
	if !hasKind || !hasVersion {
		return false
	}
	want, ok := unstoredKinds[kind]
	if form := formOf(kind); form != nil {
		want.version, want.warning, ok = form.APIVersion, "", true
	}
	switch {
	case !ok && unsupportedKinds[kind]:
		d.add("kind", spec.NotBuilt, kind, "")
	case !ok:
		d.add("kind", spec.NotSupported, kind, supportedKinds())
	case version != want.version && (want.version != rbacV1 || version != rbacV1+"beta1"):
		d.add("apiVersion", spec.NotSupported, version, fmt.Sprintf("supported values for a %s: %q", kind, want.version))
		ok = false
	case want.warning != "":
		d.warn("kind", kind+" "+want.warning)
		ok = false
	case kind == "List":
		d.add("kind", spec.NotBuilt, kind, "a List in a List")
		ok = false
	}
	return ok
}

// anyHost allows every address in a probe: which ones are allowed is a flag of the coordinator.
var anyHost = spec.Options{AllowProbeHosts: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}}

// decode turns one object into its value. j is its JSON and fields the same as a map.
func (d *decoder) decode(j []byte, fields map[string]any) {
	if d.object.StoredKind = d.identify(fields); !d.object.StoredKind {
		return
	}
	if d.opts.KeepServerFields {
		if d.object.ServerFields = takeServerFields(fields); len(d.object.ServerFields) > 0 {
			var err error
			if j, err = json.Marshal(fields); err != nil {
				d.add("", spec.Invalid, nil, err.Error())
				return
			}
		}
	}
	formOf(d.object.Kind).decode(d, j, fields)
}

// addValidationErrors takes over validation's errors, but for those that repeat what is known of the same field or of a part of it.
func (d *decoder) addValidationErrors(found []spec.FieldError) {
	own := len(d.object.Errors)
	for _, f := range found {
		f.Path = truncate(f.Path)
		known := f.Warning
		for i := range own {
			o := &d.object.Errors[i]
			known = known || !o.Warning && (o.Path == f.Path || isVolumeSource(o.Path, f.Path))
		}
		if !known {
			d.record(f)
		}
	}
}
