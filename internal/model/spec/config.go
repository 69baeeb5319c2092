package spec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// The kinds of objects that provide environment variables and files to pods.
const (
	KindConfigMap = "ConfigMap"
	KindSecret    = "Secret"
)

// ConfigMap contains values that pods consume as environment variables or files.
type ConfigMap struct {
	Meta
	// Data contains the text values, and Binary contains the binary values. The two maps must not
	// share a key, and are limited to 512 KiB in total.
	Data   map[string]string
	Binary map[string][]byte
	// Immutable prevents changes to the data. It cannot be reset to false.
	Immutable bool
}

// Secret contains values that are encrypted in the store and sent only to the nodes whose pods use
// them.
type Secret struct {
	Meta
	// Data is limited to 512 KiB.
	Data map[string][]byte
	// Type is Opaque by default, and cannot be changed.
	Type string
	// Immutable prevents changes to the data. It cannot be reset to false.
	Immutable bool
	// Unreadable is an error message if the stored Secret could not be decrypted. Data is then nil.
	// This field is never stored.
	Unreadable string
}

// AnnotationUnreadable explains to clients why the data of a ConfigMap or Secret cannot be read. It
// is never stored.
const AnnotationUnreadable = "muster.dev/unreadable"

// Unreadable returns an error message if the ConfigMap could not be read from the store, and ""
// otherwise. An unreadable ConfigMap has no data.
func (m *ConfigMap) Unreadable() string { return m.Annotations[AnnotationUnreadable] }

// ConfigKey names a ConfigMap or Secret.
type ConfigKey struct {
	// Kind is KindConfigMap or KindSecret.
	Kind            string
	Namespace, Name string
}

// String formats the key as in "ConfigMap default/web".
func (k ConfigKey) String() string { return k.Kind + " " + k.Namespace + "/" + k.Name }

// maxConfigBytes limits the data of a ConfigMap or Secret. Kubernetes allows twice as much, but
// such an object would leave no room for other writes in a store transaction.
const maxConfigBytes = 512 << 10

// Values merges Data and Binary into a new map. The caller may modify the map, but not the byte
// slices.
func (m *ConfigMap) Values() map[string][]byte {
	all := make(map[string][]byte, len(m.Data)+len(m.Binary))
	for k, v := range m.Data {
		all[k] = []byte(v)
	}
	maps.Copy(all, m.Binary)
	return all
}

// DefaultConfigMap sets the defaults of unset fields.
func DefaultConfigMap(m *ConfigMap) {
	m.Namespace = cmp.Or(m.Namespace, "default")
}

// DefaultSecret sets the defaults of unset fields.
func DefaultSecret(s *Secret) {
	s.Namespace = cmp.Or(s.Namespace, "default")
	s.Type = cmp.Or(s.Type, "Opaque")
}

// ValidateConfigMap validates a ConfigMap after defaulting.
func ValidateConfigMap(m *ConfigMap) []validation.FieldError {
	errs := ValidateMeta(&m.Meta)
	for _, k := range slices.Sorted(maps.Keys(m.Data)) {
		errs.Syntax("data["+k+"]", k, CheckConfigKey)
		if _, twice := m.Binary[k]; twice {
			errs.Add("binaryData["+k+"]", validation.Invalid, k, "duplicate of key present in data")
		}
	}
	errs = append(errs, validateConfigKeys("binaryData", m.Binary)...)
	return append(errs, validateConfigSize(configBytes(m.Data)+configBytes(m.Binary))...)
}

// ValidateSecret validates a Secret after defaulting.
func ValidateSecret(s *Secret) []validation.FieldError {
	errs := ValidateMeta(&s.Meta)
	errs = append(errs, validateConfigKeys("data", s.Data)...)
	errs = append(errs, validateConfigSize(configBytes(s.Data))...)
	if len(s.Type) > 253 {
		errs.Add("type", validation.TooLong, len(s.Type), "at most 253 characters")
	}
	for kind, keys := range map[string][]string{
		"kubernetes.io/dockerconfigjson": {".dockerconfigjson"}, "kubernetes.io/dockercfg": {".dockercfg"},
		"kubernetes.io/tls": {"tls.crt", "tls.key"}, "kubernetes.io/ssh-auth": {"ssh-privatekey"},
	} {
		for _, k := range keys {
			if _, has := s.Data[k]; s.Type == kind && !has {
				errs.Add("data["+k+"]", validation.Required, nil, "")
			}
		}
	}
	for _, format := range []string{"dockerconfigjson", "dockercfg"} {
		data, has := s.Data["."+format]
		if has && s.Type == "kubernetes.io/"+format && json.Unmarshal(data, new(map[string]json.RawMessage)) != nil {
			errs.Add("data[."+format+"]", validation.Invalid, nil, "must be a JSON object")
		}
	}
	return errs
}

func validateConfigKeys(at string, values map[string][]byte) validation.List {
	var errs validation.List
	for _, k := range slices.Sorted(maps.Keys(values)) {
		errs.Syntax(at+"["+k+"]", k, CheckConfigKey)
	}
	return errs
}

// configBytes returns the total size of the keys and values.
func configBytes[V string | []byte](values map[string]V) (size int) {
	for k, v := range values {
		size += len(k) + len(v)
	}
	return size
}

func validateConfigSize(size int) validation.List {
	var errs validation.List
	if size > maxConfigBytes {
		errs.Add("", validation.TooLong, size, fmt.Sprintf("at most %d bytes of keys and values", maxConfigBytes))
	}
	return errs
}

// CheckConfigKey returns the reason why s is not a valid key of a ConfigMap or Secret, or "" if it
// is valid.
func CheckConfigKey(s string) string {
	switch {
	case len(s) > 253:
		return "must be no more than 253 characters"
	case s == "" || s == "." || strings.HasPrefix(s, ".."):
		return "a key must not be empty, '.' or begin with '..'"
	case !validation.HasOnlyKeyCharacters(s):
		return "a key must consist of alphanumeric characters, '-', '_' or '.'"
	}
	return ""
}

// ValidateConfigMapUpdate rejects changes to an immutable ConfigMap.
func ValidateConfigMapUpdate(old, m *ConfigMap) []validation.FieldError {
	return immutable(old.Immutable, m.Immutable, sameBytes(old.Values(), m.Values()))
}

// ValidateSecretUpdate rejects changes to a Secret's type and to an immutable Secret.
func ValidateSecretUpdate(old, s *Secret) []validation.FieldError {
	found := immutable(old.Immutable, s.Immutable, sameBytes(old.Data, s.Data))
	if old.Type != s.Type {
		found = append(found, validation.FieldError{
			Path: "type", Kind: validation.Invalid, Value: s.Type, Message: "field is immutable", Immutable: true,
		})
	}
	return found
}

func immutable(was, is, same bool) (found []validation.FieldError) {
	const why = "field is immutable when `immutable` is set"
	if was && !is {
		found = append(found, validation.FieldError{Path: "immutable", Kind: validation.Forbidden, Message: why, Immutable: true})
	}
	if was && !same {
		found = append(found, validation.FieldError{Path: "data", Kind: validation.Forbidden, Message: why, Immutable: true})
	}
	return found
}

func sameBytes(a, b map[string][]byte) bool { return maps.EqualFunc(a, b, slices.Equal) }

// KeyRef names one value of a ConfigMap or Secret in the pod's namespace.
type KeyRef struct {
	// Kind is KindConfigMap or KindSecret.
	Kind string `json:"Kind"`
	Name string `json:"Name"`
	Key  string `json:"Key"`
	// Optional allows the object or the key to be missing.
	Optional bool `json:"Optional"`
}

// ResourceRef refers to a container's resource request or limit.
type ResourceRef struct {
	// Container is the container's name. A downward API volume must set it. For an environment
	// variable, the default is the container that declares the variable.
	Container string `json:"Container"`
	// Resource is "limits." or "requests.", followed by cpu, memory or ephemeral-storage.
	Resource string `json:"Resource"`
	// DivisorMilli is the unit in which the container sees the request or limit: the amount is
	// divided by this unit, and rounded up.
	// DivisorMilli is in thousandths of a core or of a byte. The value 0 means 1000, which is one
	// core or one byte.
	DivisorMilli int64 `json:"DivisorMilli"`
}

// EnvFrom imports all keys of a ConfigMap or Secret in the pod's namespace as environment
// variables.
type EnvFrom struct {
	// Prefix is prepended to each key.
	Prefix string `json:"Prefix"`
	// Kind is KindConfigMap or KindSecret.
	Kind string `json:"Kind"`
	Name string `json:"Name"`
	// Optional allows the object to be missing.
	Optional bool `json:"Optional"`
}

// The values of Files.Kind and FileSource.Kind. They match the field names of a Kubernetes volume.
const (
	FilesConfigMap   = "configMap"
	FilesSecret      = "secret"
	FilesDownwardAPI = "downwardAPI"
	FilesProjected   = "projected"
)

// DefaultFileMode is the default mode of the files in a configMap, secret, downwardAPI or projected
// volume.
const DefaultFileMode = 0o644

// Files is a volume whose content comes from ConfigMaps, Secrets or the downward API. It is updated
// atomically when a source changes.
type Files struct {
	// Kind is FilesConfigMap, FilesSecret, FilesDownwardAPI or FilesProjected. A projected volume
	// may have several sources. Any other volume has exactly one source, which has the same kind as
	// the volume.
	Kind string `json:"Kind"`
	// DefaultMode is the mode of the files, between 0 and 0777. A value of 0 means DefaultFileMode.
	DefaultMode int32 `json:"DefaultMode"`
	// ZeroMode is true if the files have the mode 0. DefaultMode can't express that mode, because 0
	// there means DefaultFileMode. If ZeroMode is true, defaulting sets DefaultMode to 0.
	ZeroMode bool `json:"ZeroMode,omitzero"`
	// Sources is limited to 64 entries.
	Sources []FileSource `json:"Sources"`
}

// FileSource provides some of the files in a Files volume.
type FileSource struct {
	// Kind is FilesConfigMap, FilesSecret or FilesDownwardAPI.
	Kind string `json:"Kind"`
	// Name is the name of the ConfigMap or Secret.
	Name string `json:"Name"`
	// Optional allows the ConfigMap or Secret to be missing. Keys listed in Items may then be
	// missing too.
	Optional bool `json:"Optional"`
	// Items lists up to 1,000 files to create. For a ConfigMap or Secret, an empty list means one
	// file per key. For the downward API, it means no files.
	Items []FileItem `json:"Items"`
}

// FileItem is one file of a volume.
type FileItem struct {
	// Key is a key of the ConfigMap or Secret.
	Key string `json:"Key"`
	// Path is relative to the volume's root and must not contain "..".
	Path string `json:"Path"`
	// Mode is between 0 and 0777. Nil means the volume's DefaultMode.
	Mode *int32 `json:"Mode"`
	// Either FieldPath or Resource selects the content of a downward API file.
	FieldPath string       `json:"FieldPath"`
	Resource  *ResourceRef `json:"Resource"`
}

const (
	maxEnvFrom     = 64
	maxFileSources = 64
	maxFileItems   = 1000
)

// HasSecret reports whether any source of the volume is a Secret.
func (f *Files) HasSecret() bool {
	return slices.ContainsFunc(f.Sources, func(s FileSource) bool { return s.Kind == FilesSecret })
}

// configKind returns the kind of object that the source reads, or "" for the downward API.
func (s *FileSource) configKind() string {
	switch s.Kind {
	case FilesConfigMap:
		return KindConfigMap
	case FilesSecret:
		return KindSecret
	}
	return ""
}

// Object identifies the ConfigMap or Secret that s reads in the given namespace. It returns false
// if s reads the downward API.
func (s *FileSource) Object(namespace string) (ConfigKey, bool) {
	kind := s.configKind()
	return ConfigKey{Kind: kind, Namespace: namespace, Name: s.Name}, kind != ""
}

// Configs returns the ConfigMaps and Secrets that the pod uses, sorted and without duplicates.
func (p *Pod) Configs() []ConfigKey {
	seen := map[ConfigKey]bool{}
	for _, name := range p.Spec.ImagePullSecrets {
		// As in Kubernetes, validation accepts invalid names in this list. No Secret can have such
		// a name, so skip it.
		if validation.CheckSubdomain(name) == "" {
			seen[ConfigKey{KindSecret, p.Namespace, name}] = true
		}
	}
	for _, c := range p.Spec.AllContainers() {
		for _, e := range c.EnvFrom {
			seen[ConfigKey{e.Kind, p.Namespace, e.Name}] = true
		}
		for _, e := range c.Env {
			if e.Key != nil {
				seen[ConfigKey{e.Key.Kind, p.Namespace, e.Key.Name}] = true
			}
		}
	}
	for _, v := range p.Spec.Volumes {
		if v.Files == nil {
			continue
		}
		for i := range v.Files.Sources {
			if key, ok := v.Files.Sources[i].Object(p.Namespace); ok {
				seen[key] = true
			}
		}
	}
	return slices.SortedFunc(maps.Keys(seen), func(a, b ConfigKey) int { return strings.Compare(a.String(), b.String()) })
}

func refName(kind string) string {
	if kind == KindSecret {
		return "secret"
	}
	return "configMap"
}

func validateEnvFrom(at string, e *EnvFrom) validation.List {
	var errs validation.List
	if why := validation.CheckEnvName(e.Prefix); e.Prefix != "" && why != "" {
		errs.Add(at+".prefix", validation.Invalid, e.Prefix, why)
	}
	switch e.Kind {
	case KindConfigMap, KindSecret:
		errs.RequiredSyntax(at+"."+refName(e.Kind)+"Ref.name", e.Name, validation.CheckSubdomain)
	default:
		errs.Add(at, validation.Invalid, nil, "must specify one of: `configMapRef` or `secretRef`")
	}
	return errs
}

func validateKeyRef(at string, r *KeyRef) validation.List {
	var errs validation.List
	switch r.Kind {
	case KindConfigMap, KindSecret:
	default:
		errs.Add(at, validation.Invalid, r.Kind, "must refer to a ConfigMap or a Secret")
		return errs
	}
	at += "." + refName(r.Kind) + "KeyRef"
	errs.Syntax(at+".name", r.Name, validation.CheckSubdomain)
	errs.RequiredSyntax(at+".key", r.Key, CheckConfigKey)
	return errs
}

// validateResourceRef validates a resourceFieldRef. The container name is optional in an
// environment variable, but required in a volume.
func validateResourceRef(at string, r *ResourceRef, inContainer bool) validation.List {
	at += ".resourceFieldRef"
	var validDivisors []int64
	if list, resource, ok := strings.Cut(r.Resource, "."); ok && (list == "limits" || list == "requests") {
		validDivisors = divisors[resource]
	}
	var errs validation.List
	switch {
	case r.Container == "" && !inContainer:
		errs.Add(at+".containerName", validation.Required, nil, "")
	case r.Resource == "":
		errs.Add(at+".resource", validation.Required, nil, "")
	case validDivisors == nil:
		errs.Add(at+".resource", validation.NotSupported, r.Resource,
			`must be "limits." or "requests.", followed by cpu, memory or ephemeral-storage`)
	}
	if validDivisors != nil && r.DivisorMilli != 0 && !slices.Contains(validDivisors, r.DivisorMilli) {
		errs.Add(at+".divisor", validation.Invalid, r.Resource,
			"the divisor is 1m or 1 for cpu, and 1, 1k, 1M … 1P, 1Ki, 1Mi … 1Pi for memory and storage")
	}
	return errs
}

// divisors lists the valid values of ResourceRef.DivisorMilli for each resource.
var divisors = func() map[string][]int64 {
	memory := []int64{1000}
	for k, ki := int64(1000), int64(1024); k <= 1e15; k, ki = k*1000, ki*1024 {
		memory = append(memory, k*1000, ki*1000)
	}
	return map[string][]int64{"cpu": {1, 1000}, "memory": memory, "ephemeral-storage": memory}
}()

func validateFileMode(at string, mode int32) validation.List {
	var errs validation.List
	if mode < 0 || mode > 0o777 {
		errs.Add(at, validation.Invalid, mode, "must be a number between 0 and 0777 (octal), both inclusive")
	}
	return errs
}

func validateFiles(at string, f *Files) validation.List {
	at += "." + f.Kind
	errs := validateFileMode(at+".defaultMode", f.DefaultMode)
	switch f.Kind {
	case FilesProjected:
		errs.AtMost(at+".sources", len(f.Sources), maxFileSources)
	case FilesConfigMap, FilesSecret, FilesDownwardAPI:
		if len(f.Sources) != 1 || f.Sources[0].Kind != f.Kind {
			errs.Add(at, validation.Invalid, nil, "must have exactly one source, of the same kind as the volume")
			return errs
		}
	default:
		errs.Add(at, validation.Invalid, f.Kind, "unknown volume kind")
		return errs
	}
	paths := map[string]bool{}
	for i := range f.Sources {
		s := &f.Sources[i]
		at := at
		if f.Kind == FilesProjected {
			at = fmt.Sprintf("%s.sources[%d].%s", at, i, s.Kind)
		}
		errs = append(errs, validateFileSource(at, f.Kind, s, paths)...)
	}
	return errs
}

func validateFileSource(at, kind string, s *FileSource, paths map[string]bool) validation.List {
	var errs validation.List
	switch s.Kind {
	case FilesSecret:
		name := ".name"
		if kind == FilesSecret {
			name = ".secretName"
		}
		errs.RequiredSyntax(at+name, s.Name, validation.CheckSubdomain)
	case FilesConfigMap:
		errs.RequiredSyntax(at+".name", s.Name, validation.CheckSubdomain)
	case FilesDownwardAPI:
	default:
		errs.Add(at, validation.Invalid, s.Kind, "unknown source kind")
		return errs
	}
	errs.AtMost(at+".items", len(s.Items), maxFileItems)
	for i := range s.Items {
		item := &s.Items[i]
		at := fmt.Sprintf("%s.items[%d]", at, i)
		switch {
		case item.Path == "":
			errs.Add(at+".path", validation.Required, nil, "")
		case path.IsAbs(item.Path):
			errs.Add(at+".path", validation.Invalid, item.Path, "must be a relative path")
		case slices.Contains(strings.Split(item.Path, "/"), ".."):
			errs.Add(at+".path", validation.Invalid, item.Path, "must not contain '..'")
		case strings.HasPrefix(item.Path, ".."):
			errs.Add(at+".path", validation.Invalid, item.Path, "must not start with '..'")
		case paths[path.Clean(item.Path)]:
			errs.Add(at+".path", validation.Invalid, item.Path, "conflicting duplicate paths")
		}
		paths[path.Clean(item.Path)] = true
		if item.Mode != nil {
			errs = append(errs, validateFileMode(at+".mode", *item.Mode)...)
		}
		if s.Kind != FilesDownwardAPI {
			errs.RequiredSyntax(at+".key", item.Key, CheckConfigKey)
			continue
		}
		switch {
		case item.FieldPath != "" && item.Resource != nil:
			errs.Add(at, validation.Invalid, nil, "fieldRef and resourceFieldRef can not be specified simultaneously")
		case item.Resource != nil:
			errs = append(errs, validateResourceRef(at, item.Resource, false)...)
		case item.FieldPath == "":
			errs.Add(at, validation.Required, nil, "one of fieldRef and resourceFieldRef is required")
		default:
			supported := []string{"metadata.name", "metadata.namespace", "metadata.uid", "metadata.labels", "metadata.annotations"}
			onlyInEnv := []string{"spec.nodeName", "spec.serviceAccountName", "status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs"}
			errs = append(errs, validateFieldPath(at+".fieldRef", item.FieldPath, supported, onlyInEnv)...)
		}
	}
	return errs
}
