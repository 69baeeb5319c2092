package output

import (
	"bytes"
	"fmt"
	"strconv"
)

// listSyntax has the texts around the items of a Kubernetes List in one format.
type listSyntax struct{ before, between, after string }

// listSyntaxes has the formats in which the text of an item does not depend on the other items. A
// template needs the whole list.
var listSyntaxes = map[string]listSyntax{
	"json":  {before: `"items": [`, between: ",", after: "\n  ],"},
	"yaml":  {before: "items:\n", after: "kind: List\n"},
	"kyaml": {before: "items: [", between: ", ", after: "],"},
}

// List prints a Kubernetes List. The function value converts an element to a value that is an
// object in JSON. If an element can't be encoded, List prints nothing.
func List[T, V any](p *Printer, all []T, value func(T) V) error { return printList(p, all, value, 0) }

// printList is like List, with the list's revision.
//
// The encoders need many times the memory of their output. So printList encodes each item as a list
// of its own, and keeps only the item's text. That text has the same indentation and line breaks as
// in the whole list.
func printList[T, V any](p *Printer, all []T, value func(T) V, revision int64) error {
	syntax, byItem := listSyntaxes[p.Format]
	if !byItem || len(all) == 0 {
		return p.Value(listValue(Map(all, value), revision))
	}
	var parts [][]byte
	for n, element := range all {
		text, err := p.encode(listValue([]V{value(element)}, revision))
		if err != nil {
			return err
		}
		start := bytes.Index(text, []byte(syntax.before))
		end := bytes.LastIndex(text, []byte(syntax.after))
		if start < 0 || end < start {
			return fmt.Errorf("-o %s: the encoded list has no items", p.Format)
		}
		// Only the last item keeps the end of its list, and only the first keeps the start.
		if n < len(all)-1 {
			text = append(text[:end], syntax.between...)
		}
		if n > 0 {
			text = text[start+len(syntax.before):]
		}
		// The encoder's slice has spare capacity, which the copy releases.
		parts = append(parts, bytes.Clone(text))
	}
	return p.writeDocument(parts...)
}

// listValue wraps values in a Kubernetes List.
func listValue[V any](values []V, revision int64) any {
	meta := map[string]any{"resourceVersion": ""}
	if revision != 0 {
		meta["resourceVersion"] = strconv.FormatInt(revision, 10)
	}
	return map[string]any{"apiVersion": "v1", "kind": "List", "metadata": meta, "items": append([]V{}, values...)}
}
