package objects

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
)

// This file implements --sort-by and --field-selector of "get", which read the JSON of an object.

// sortItems sorts items of one kind by the value at path. Numbers and times are compared by value,
// and other types as text.
// Items without a value come first.
func sortItems(items []object.Item, path *output.JSONPath) error {
	keys := map[kind.ID]any{}
	for n := range items {
		document, err := object.GenericJSON(items[n].Value())
		if err != nil {
			return err
		}
		found, err := path.Find(document)
		if err != nil {
			return fmt.Errorf("--sort-by: %s: %w", items[n].Ref(), err)
		}
		if len(found) > 0 {
			keys[items[n].ID] = found[0]
		}
	}
	slices.SortStableFunc(items, func(a, b object.Item) int { return compareValues(keys[a.ID], keys[b.ID]) })
	return nil
}

// rankOf returns the sort key of a JSON value. The first result orders the types: missing values,
// numbers, times, and then text.
func rankOf(v any) (rank int, number float64, at time.Time, text string) {
	switch v := v.(type) {
	case nil:
		return 0, 0, at, ""
	case float64:
		return 1, v, at, ""
	case string:
		if at, err := time.Parse(time.RFC3339Nano, v); err == nil {
			return 2, 0, at, ""
		}
		return 3, 0, at, v
	}
	return 3, 0, at, output.ScalarText(v)
}

func compareValues(a, b any) int {
	ra, na, ta, sa := rankOf(a)
	rb, nb, tb, sb := rankOf(b)
	return cmp.Or(cmp.Compare(ra, rb), cmp.Compare(na, nb), ta.Compare(tb), cmp.Compare(sa, sb))
}

// fieldTerm is one condition of --field-selector.
type fieldTerm struct {
	path  string
	value string
	not   bool
}

var (
	// fieldsToSelect lists the fields that --field-selector supports for all kinds with metadata.
	fieldsToSelect = []string{"metadata.name", "metadata.namespace"}
	// podFieldsToSelect lists the fields that --field-selector supports only for pods.
	podFieldsToSelect = []string{"spec.nodeName", "status.phase"}
)

// parseFields parses a comma-separated list of FIELD=VALUE, FIELD==VALUE and FIELD!=VALUE.
func parseFields(text string) ([]fieldTerm, error) {
	var terms []fieldTerm
	for part := range strings.SplitSeq(text, ",") {
		var t fieldTerm
		var ok bool
		t.path, t.value, ok = strings.Cut(part, "!=")
		if ok {
			t.not = true
		} else {
			t.path, t.value, ok = strings.Cut(part, "==")
			if !ok {
				t.path, t.value, ok = strings.Cut(part, "=")
			}
		}
		if !ok || t.path == "" {
			return nil, cli.Usagef("--field-selector %q: want FIELD=VALUE or FIELD!=VALUE", part)
		}
		terms = append(terms, t)
	}
	return terms, nil
}

// checkFields returns an error if --field-selector uses a field that the kind does not support.
func checkFields(k *kind.Kind, terms []fieldTerm) error {
	supported := fieldsToSelect
	if k == kind.Pod {
		supported = slices.Concat(fieldsToSelect, podFieldsToSelect)
	}
	if len(terms) > 0 && k.ReadOnly {
		return cli.Usagef("--field-selector: %s have no such fields", k.Plural())
	}
	for _, t := range terms {
		if !slices.Contains(supported, t.path) {
			return cli.Usagef("--field-selector: %s cannot be selected by %s: want one of %s", k.Plural(), t.path, strings.Join(supported, ", "))
		}
	}
	return nil
}

// matchFields reports whether the object satisfies all conditions of --field-selector.
func matchFields(i *object.Item, terms []fieldTerm) (bool, error) {
	if len(terms) == 0 {
		return true, nil
	}
	document, err := object.GenericJSON(i.Value())
	if err != nil {
		return false, err
	}
	for _, t := range terms {
		text, _ := manifest.Lookup(document, t.path).(string)
		if (text == t.value) == t.not {
			return false, nil
		}
	}
	return true, nil
}
