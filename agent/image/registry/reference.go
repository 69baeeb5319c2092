package registry

import (
	"fmt"
	"regexp"
	"strings"
	"sync"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

// Reference is a parsed image name. Either Tag or Digest is set.
type Reference struct{ Host, Path, Tag, Digest string }

// referencePattern follows the OCI distribution specification. It is compiled on first use, to keep
// muster's start fast.
var referencePattern = sync.OnceValue(func() *regexp.Regexp {
	const (
		label = `[a-zA-Z0-9]+(?:-+[a-zA-Z0-9]+)*`
		host  = `(?:` + label + `(?:\.` + label + `)*|\[[0-9a-fA-F:]+\])(?::\d+)?`
		path  = `[a-z0-9]+(?:(?:[./_]|__|-+)[a-z0-9]+)*`
	)
	return regexp.MustCompile(`^(` + host + `)/(` + path + `)(?::(\w[\w.-]{0,127})|@(sha256:[0-9a-f]{64}))$`)
})

// ParseReference parses an image name as it is written in a pod's manifest. It fails with
// container.ErrInvalidImageName if the name is invalid.
func ParseReference(s string) (Reference, error) {
	m := referencePattern().FindStringSubmatch(spec.NormalizeImage(s))
	if m == nil || len(m[1]) > 255 || len(m[2]) > 255 || strings.ContainsAny(s, " \t\n") {
		return Reference{}, fmt.Errorf("%w %.300q: want [HOST/]NAME[:TAG][@sha256:DIGEST], with NAME in lower case",
			container.ErrInvalidImageName, s)
	}
	return Reference{Host: m[1], Path: m[2], Tag: m[3], Digest: m[4]}, nil
}

// Repository returns the name without tag and digest.
func (r Reference) Repository() string { return r.Host + "/" + r.Path }

// String returns the full reference, in the same format as spec.NormalizeImage.
func (r Reference) String() string {
	if r.Digest != "" {
		return r.Repository() + "@" + r.Digest
	}
	return r.Repository() + ":" + r.Tag
}
