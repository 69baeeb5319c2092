// Package manifest converts between Kubernetes manifests and the plain values of
// internal/model/spec. [Decode] reads YAML or JSON.
// [Form.Encode] and the functions in status.go produce the JSON that "muster get" prints.
//
// Each type has one mapping function, which pairs Kubernetes' field names with Go fields; see
// [Mapper]. The same function decodes, encodes and lists the supported fields, so these three
// operations always agree. The mappings are in pod.go, container.go, service.go and similar files.
// forms.go registers the kinds.
//
// Kubernetes' own types define which fields exist and what types they have. For muster's own kinds,
// such as Check, the mapping function defines the fields. The compiler can't check the field names
// in a mapping. Two tests check them instead: TestEveryFieldOfTheTableExistsInKubernetes and
// TestEncodeThenDecodeReturnsTheSameObject.
//
// The package does not encode through the structs of k8s.io/api. Those structs drop fractions of a
// second from timestamps, omit counters that are zero, and have no place for status.muster. The
// package does not use struct tags in package spec either. Some types, such as volumes and
// endpoints, have a different structure than in Kubernetes, and tags can't express that difference.
//
// Decode never drops a field silently. A field that Kubernetes has but muster lacks is an error, or
// a warning if it is safe to ignore (fields.go). An unknown field is an error that suggests the
// closest known name (strict.go). An empty field counts as absent (empty.go). In muster's own
// kinds, the field decides what a scalar such as "off" means (spelling.go).
package manifest

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// Size limits of Decode's input, in bytes.
const (
	MaxFile     = 16 << 20
	MaxDocument = 2 << 20
)

// Limits on the errors that Decode reports for one document. A List counts as one document,
// regardless of the number of its items.
const (
	// MaxErrors is the maximum number of errors and warnings that Decode lists for one document. If
	// there are more, a final message reports how many were omitted. Warnings may use only half of
	// the limit, so that they cannot hide the first errors.
	MaxErrors = 100
	// maxText is the maximum length in bytes of an object's name and of each string in an error.
	// Longer strings are truncated.
	maxText = 1024
)

// Options configures Decode.
type Options struct {
	// IgnoreUnsupported turns errors about unsupported fields into warnings. An unsupported volume
	// source remains an error, because the pod could not work without the volume.
	IgnoreUnsupported bool
	// KeepServerFields moves the fields that only the server may set to Object.ServerFields. The
	// caller can then compare them with the live object. Without this option, most of these fields
	// cause warnings, but metadata.ownerReferences causes an error.
	KeepServerFields bool
	// SkipValidation accepts an incomplete object, such as a template. Unknown fields and wrong
	// types are still errors.
	SkipValidation bool
}

// Object is the result of decoding one document or one item of a List.
type Object struct {
	// Source is the object's position, such as "FILE:document 2" or "FILE:document 2, item 1".
	// Empty documents are not counted.
	Source string
	// Kind, Namespace and Name are copied from the manifest. They are empty if unreadable, and
	// truncated if very long.
	Kind, Namespace, Name string
	// StoredKind is set if muster stores objects of this kind and apiVersion.
	StoredKind bool
	// Value is the decoded object, such as a *spec.Pod. Defaults are not applied yet, so the
	// namespace may be empty. Value is nil if the object is invalid (see [Object.Failed]) or if
	// muster ignores its kind.
	Value spec.Object
	// ReplicasOmitted is set if the manifest of a workload omits spec.replicas.
	ReplicasOmitted bool
	// Errors lists the errors and warnings with their Kubernetes field paths.
	//
	// A manifest of kind List reports at most MaxErrors errors in total. Errors may therefore be
	// empty for an invalid item of a List. Decode reports the number of omitted errors in an extra
	// Object of kind List.
	Errors []validation.FieldError
	// ServerFields contains the manifest's fields that only the server may set. It is nil unless
	// Options.KeepServerFields is set.
	ServerFields []ServerField

	failed bool
}

// Failed reports whether the object has an error other than a warning. Such an object must not be
// stored.
func (o *Object) Failed() bool { return o.failed }

// Decode reads all documents in data. The argument source is the file name to use in messages.
// Problems in one document go into its Object.Errors and do not affect other documents. Decode
// returns an error only if the file is empty, exceeds MaxFile, is not UTF-8 or has an invalid
// document separator.
//
// Decode also runs the coordinator's validation, so that the user sees all errors together. It does
// not report validation warnings, and it skips checks that depend on the coordinator's flags. The
// coordinator handles both later.
func Decode(data []byte, source string, opts Options) ([]Object, error) {
	if len(data) > MaxFile {
		return nil, fmt.Errorf("%s: %d bytes; at most %d: split it into smaller files", source, len(data), MaxFile)
	}
	if at := invalidUTF8Offset(data); at >= 0 {
		return nil, fmt.Errorf("%s: byte %d is not UTF-8: a manifest is YAML or JSON in UTF-8", source, at)
	}
	var objects []Object
	text := io.Reader(bytes.NewReader(bytes.TrimPrefix(data, []byte("\ufeff"))))
	// Make sure that the text ends with a newline. Otherwise, the YAML reader loses a last line
	// that is exactly as long as the read buffer.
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
		return nil, fmt.Errorf("%s: no objects found: want one with apiVersion, kind and metadata", source)
	}
	return objects, nil
}

// unreadable returns the Object for a document that could not be parsed.
func unreadable(source string, problems ...validation.FieldError) Object {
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
		return []Object{unreadable(source, validation.FieldError{Kind: validation.TooLong, Message: message})}, false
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
		d.add("", validation.Invalid, nil, "a manifest is an object with apiVersion, kind and metadata")
		return []Object{*o}, false
	}
	kind, _ := fields["kind"].(string)
	itemKind, isList := strings.CutSuffix(kind, "List")
	_, hasItems := fields["items"]
	typed := isList && itemKind != "" && hasItems
	if !typed && (kind != "List" || fields["apiVersion"] != "v1") {
		d.decode(fields)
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
		list.ResourceVersion = "" // do not warn about this field, because it is part of the output of "muster get"
	}
	d.reportUnsupported(&list, listFields)
	items, _ := fields["items"].([]any)
	for i, raw := range list.Items {
		item := &Object{Source: fmt.Sprintf("%s, item %d", source, i+1)}
		d := decoder{opts: opts, object: item, counts: d.counts}
		if fields, ok := items[i].(map[string]any); ok && len(raw.Raw) > MaxDocument {
			d.add("", validation.TooLong, nil, fmt.Sprintf("%d bytes; an item has at most %d (2 MiB)", len(raw.Raw), MaxDocument))
		} else if ok {
			if typed && fields["kind"] == nil && fields["apiVersion"] == nil { // Kubernetes omits both fields in lists such as PodList
				fields["kind"] = itemKind
				fields["apiVersion"] = list.APIVersion
			}
			d.decode(fields)
		} else {
			d.add("", validation.Invalid, nil, "an item is an object with apiVersion, kind and metadata")
		}
		objects = append(objects, *item)
	}
	if len(objects) == 0 {
		d.warn("items", "the list is empty")
	}
	d.reportOmitted()
	if len(o.Errors) > 0 {
		objects = append(objects, *o)
	}
	return objects, false
}

const (
	rbacV1 = "rbac.authorization.k8s.io/v1"
	noAPI  = "has no effect: pods get no access to a Kubernetes API"
)

// unstoredKinds lists the kinds that Decode accepts although muster does not store them. Each entry
// has the expected apiVersion, and the warning that the user gets for such an object.
var unstoredKinds = map[string]struct{ version, warning string }{
	"List":               {version: "v1"},
	"Namespace":          {"v1", "is ignored: namespaces are created automatically"},
	"Role":               {rbacV1, noAPI},
	"RoleBinding":        {rbacV1, noAPI},
	"ClusterRole":        {rbacV1, noAPI},
	"ClusterRoleBinding": {rbacV1, noAPI},
	"NetworkPolicy":      {"networking.k8s.io/v1", "is not enforced: all traffic to and from pods is allowed"},
}

// unsupportedKinds are common Kubernetes kinds that muster does not support. They are reported as
// "not built yet" instead of as unknown kinds.
var unsupportedKinds = []string{
	"ControllerRevision", "CSIDriver", "CustomResourceDefinition", "EndpointSlice", "Event",
	"HorizontalPodAutoscaler", "Ingress", "IngressClass", "Lease", "LimitRange", "MutatingWebhookConfiguration", "Node",
	"PersistentVolume", "PodTemplate", "PriorityClass", "ReplicaSet", "ReplicationController",
	"ResourceQuota", "RuntimeClass", "StorageClass", "ValidatingWebhookConfiguration", "VolumeSnapshot",
}

// identify reads the object's kind, name and namespace. It reports whether muster stores objects of
// this kind and apiVersion.
func (d *decoder) identify(fields map[string]any) bool {
	meta, _ := fields["metadata"].(map[string]any)
	name, _ := meta["name"].(string)
	namespace, _ := meta["namespace"].(string)
	d.object.Name = excerpt.Truncate(name, maxText)
	d.object.Namespace = excerpt.Truncate(namespace, maxText)
	text := func(name string) (string, bool) {
		s, isString := fields[name].(string)
		if value, _ := describe(fields[name]); !isString && fields[name] != nil {
			d.add(name, validation.Invalid, value, "must be a string")
		} else if s == "" {
			d.add(name, validation.Required, nil, "")
		}
		return s, s != ""
	}
	kind, hasKind := text("kind")
	version, hasVersion := text("apiVersion")
	d.object.Kind = excerpt.Truncate(kind, maxText)
	if !hasKind || !hasVersion {
		return false
	}
	want, ok := unstoredKinds[kind]
	if form := formOf(kind); form != nil {
		want.version = form.APIVersion
		want.warning = ""
		ok = true
	}
	switch {
	case !ok && slices.Contains(unsupportedKinds, kind):
		d.add("kind", validation.NotBuilt, kind, "")
	case !ok:
		d.add("kind", validation.NotSupported, kind, supportedKinds())
	case version != want.version && (want.version != rbacV1 || version != rbacV1+"beta1"):
		d.add("apiVersion", validation.NotSupported, version, fmt.Sprintf("supported values for a %s: %q", kind, want.version))
		ok = false
	case want.warning != "":
		d.warn("kind", kind+" "+want.warning)
		ok = false
	case kind == "List":
		d.add("kind", validation.NotBuilt, kind, "nested Lists")
		ok = false
	}
	return ok
}

// AnyHost lets probes with any target address pass validation. The coordinator checks the addresses
// later, because only the coordinator knows the value of --allow-probe-host.
var AnyHost = spec.Options{AllowProbeHosts: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), netip.MustParsePrefix("::/0")}}

// decode converts one object.
func (d *decoder) decode(fields map[string]any) {
	d.object.StoredKind = d.identify(fields)
	if !d.object.StoredKind {
		return
	}
	form := formOf(d.object.Kind)
	if form.APIVersion == ownAPIVersion {
		d.interpret("", fields, form.schema)
	}
	if d.opts.KeepServerFields {
		d.object.ServerFields = takeServerFields(fields)
	}
	dropEmpty(fields, form.schema)
	d.dropAdmitted(fields)
	j, err := json.Marshal(fields)
	if err != nil {
		d.add("", validation.Invalid, nil, err.Error())
		return
	}
	form.decode(d, j, fields)
}
