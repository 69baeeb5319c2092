package manifest

import (
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/validation"
)

// expandedFields has the names of the fields of a check in which variables expand. The rule also
// covers the fields inside them.
var expandedFields = []string{"env", "httpHeaders", "body", "send", "url", "basicAuth", "oauth2", "password"}

// refuseUnexpanded rejects a variable of the check in any other field, such as a target, an
// assertion or a plugin's argument. The check would use the variable's name in place of its value.
// The function reads the manifest, so it also covers fields that are added later.
func refuseUnexpanded(c *check.Check) validation.List {
	if !c.Spec.Probe.Expands() {
		return nil
	}
	return findUnexpanded(&c.Spec.Probe, "spec", encode(c, mapCheck)["spec"])
}

func findUnexpanded(p *check.Probe, at string, value any) (errs validation.List) {
	switch value := value.(type) {
	case JSON:
		for _, name := range slices.Sorted(maps.Keys(value)) {
			if !slices.Contains(expandedFields, name) {
				errs = append(errs, findUnexpanded(p, join(at, name), value[name])...)
			}
		}
	case []JSON:
		return findUnexpandedItems(p, at, value)
	case []string:
		return findUnexpandedItems(p, at, value)
	case string:
		name := p.OwnVariable(value)
		if name == "" {
			return nil
		}
		why := "variables expand only in headers, bodies, send, the url of a step, logins and database.password"
		if p.Exec != nil {
			why = "all users of a node can see a plugin's arguments, so the plugin gets its variables only in its environment"
		}
		errs.Add(at, validation.Forbidden, nil, fmt.Sprintf("$(%s) does not expand here: %s", name, why))
	}
	return errs
}

func findUnexpandedItems[T any](p *check.Probe, at string, items []T) (errs validation.List) {
	for i, item := range items {
		errs = append(errs, findUnexpanded(p, fmt.Sprintf("%s[%d]", at, i), item)...)
	}
	return errs
}
