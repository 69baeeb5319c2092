package oracle

import (
	"regexp"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/validation"
)

// difference is an intended difference in validation: an error that only muster or only Kubernetes
// reports.
type difference struct {
	// ours is true if only muster reports the error, and false if only Kubernetes does.
	ours bool
	// path is the field path of the error, without list indexes. A leading * matches any prefix.
	path string
	kind validation.ErrorKind
	why  string
}

var differences = []difference{
	{false, "*.image", validation.Required, "a container without an image runs a command of the node"},
	{true, "*.command", validation.Required, "the same"},
	{true, "spec.hostUsers", validation.Forbidden, "a container without an image needs the node's users"},
	{true, "*.sysctls.name", validation.NotSupported, "Kubernetes stores a pod with an unsafe sysctl, and the kubelet rejects it"},
	{true, "spec.terminationGracePeriodSeconds", validation.Invalid, "Kubernetes treats a negative value as 1 s, but it is always a mistake"},
	{true, "*.volumeMounts.mountPath", validation.Invalid, "muster refuses /, and \"data\" together with \"/data\""},
	{true, "*.fieldRef.apiVersion", validation.NotSupported, "Kubernetes reports the path instead of the version"},
	{false, "*.fieldRef.fieldPath", validation.Invalid, "the same"},
	{true, "*.downwardAPI", validation.Required, "follows from an error in its fieldRef"},
	{true, "spec.dnsConfig.options", validation.Required, "Kubernetes stops at the first error in dnsConfig"},
	{true, "spec.dnsConfig.searches", validation.Invalid, "the same"},
	{true, "*.items.key", validation.Invalid, "no ConfigMap or Secret can have such a key"},
	{true, "spec.volumes.configMap.name", validation.Invalid, "no object can have such a name"},
	{true, "spec.volumes.secret.secretName", validation.Invalid, "no object can have such a name"},
	{true, "spec.volumes.projected.sources.configMap.name", validation.Invalid, "no object can have such a name"},
	{true, "spec.volumes.projected.sources.secret.name", validation.Invalid, "no object can have such a name"},
}

// pathRewrites converts the field paths in muster's errors to the paths that Kubernetes uses.
// Kubernetes often reports the path of a whole list where muster reports the path of one item.
var pathRewrites = []struct {
	ours *regexp.Regexp
	as   string
}{
	{regexp.MustCompile(`^spec\.host(PID|IPC)$`), "spec.Host$1"},
	{regexp.MustCompile(`(\.envFrom)\[[0-9]+\]$`), "$1"},
	{regexp.MustCompile(`(\.volumeMounts)\[[0-9]+\](\.subPath)$`), "$1$2"},
	{regexp.MustCompile(`(\.namespace)s\[[0-9]+\]$`), "$1"},
	{regexp.MustCompile(`(\.downwardAPI)\.items\[[0-9]+\]`), "$1"},
	{regexp.MustCompile(`(spec\.volumes\[[0-9]+\])\.downwardAPI$`), "$1.downwarAPI"},
	{regexp.MustCompile(`(spec\.initContainers)\[[0-9]+\](\.ports\[[0-9]+\]\.hostPort)$`), "$1[0]$2"},
}

// withKubernetesPath returns muster's error with the path that Kubernetes uses for it.
func withKubernetesPath(f FieldError) FieldError {
	for _, e := range pathRewrites {
		// These two rewrites each apply to only one kind of error.
		needsForbidden := e.as == "$1.downwarAPI" && f.Kind != validation.Forbidden
		needsDuplicate := strings.HasSuffix(e.as, "[0]$2") && f.Kind != validation.Duplicate
		if needsForbidden || needsDuplicate {
			continue
		}
		f.Path = e.ours.ReplaceAllString(f.Path, e.as)
	}
	if at, _, ok := strings.Cut(f.Path, ".projected.sources["); ok && strings.Contains(f.text, duplicatePaths) {
		f.Path = at + ".projected"
	}
	return f
}

const duplicatePaths = "conflicting duplicate paths"

// isIntended reports whether f is a known, intended difference. ours is true if only muster reports
// f, and false if only Kubernetes does.
func isIntended(ours bool, f FieldError) bool {
	path := withoutIndexes(f.Path)
	for i := range differences {
		d := &differences[i]
		if d.ours != ours || d.kind != f.Kind {
			continue
		}
		end, open := strings.CutPrefix(d.path, "*")
		matchesWildcard := open && strings.HasSuffix(path, end)
		if path == d.path || matchesWildcard {
			return true
		}
	}
	return false
}

var (
	volume    = regexp.MustCompile(`^spec\.volumes\[[0-9]+\]`)
	emptyEnum = regexp.MustCompile(`\.(protocol|mode): Unsupported value: "":`)
	owner     = regexp.MustCompile(`^(spec\.volumes\[[0-9]+\]|.*\.env\[[0-9]+\]\.valueFrom|.*\.envFrom)`)
)

// Compare compares Kubernetes' errors for a pod (wanted) with muster's errors (got). It returns the
// errors that only Kubernetes reports (missed) and those that only muster reports (extra). It skips
// intended differences.
//
// Both systems may reject a volume as a whole, for example because it has two types. Compare then
// ignores the errors in the volume's fields. The same applies to the source of an environment
// variable.
func Compare(wanted, got []FieldError) (missed, extra []FieldError) {
	for i := range got {
		got[i] = withKubernetesPath(got[i])
	}
	got = sortedUnique(got)
	both := func(match func(FieldError) bool) bool {
		return slices.ContainsFunc(wanted, match) && slices.ContainsFunc(got, match)
	}
	skip := func(f FieldError) bool {
		if at := owner.FindString(f.Path); at != "" && both(func(g FieldError) bool {
			invalidAsWhole := g.Path == at && g.Kind == validation.Invalid
			hasTwoTypes := owner.FindString(g.Path) == at && g.Kind == validation.Forbidden && strings.Contains(g.text, "may not specify more")
			return invalidAsWhole || hasTwoTypes
		}) {
			return true
		}
		switch {
		case f.Path == "" && f.Kind == validation.TooLong, emptyEnum.MatchString(f.text):
			// Unlike Kubernetes, muster ends a long error list with a TooLong error. It also treats
			// an empty enum value as unset.
			return true
		case f.Kind == validation.NotFound, f.Kind == validation.Duplicate && volume.MatchString(f.Path):
			// If a volume is invalid, Kubernetes also reports references to that volume as not
			// found.
			return both(func(g FieldError) bool { return volume.MatchString(g.Path) })
		case strings.Contains(f.Path, ".resources.requests"):
			// In Kubernetes, a resource request defaults to the limit. An invalid limit therefore
			// also causes an error for the request.
			limits := strings.Split(f.Path, ".requests")[0] + ".limits["
			return both(func(g FieldError) bool { return strings.HasPrefix(g.Path, limits) })
		case strings.HasSuffix(f.Path, ".sleep"):
			return slices.ContainsFunc(got, func(g FieldError) bool { return g.Path == "spec.terminationGracePeriodSeconds" })
		case strings.Contains(f.text, duplicatePaths):
			// Kubernetes rejects duplicate file paths only in projected volumes. If a duplicate
			// path is also invalid, muster reports only that it is invalid.
			return !strings.HasSuffix(f.Path, ".projected") || both(func(g FieldError) bool { return strings.HasPrefix(g.Path, f.Path+".") })
		}
		return false
	}
	if slices.ContainsFunc(got, func(f FieldError) bool { return f.Path == "" && f.Kind == validation.TooLong }) {
		return nil, nil
	}
	missed = slices.DeleteFunc(slices.Clone(wanted), func(f FieldError) bool {
		return slices.ContainsFunc(got, f.same) || isIntended(false, f) || skip(f)
	})
	extra = slices.DeleteFunc(slices.Clone(got), func(f FieldError) bool {
		return slices.ContainsFunc(wanted, f.same) || isIntended(true, f) || skip(f)
	})
	return missed, extra
}
