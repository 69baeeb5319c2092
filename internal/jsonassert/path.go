package jsonassert

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"k8s.io/client-go/util/jsonpath"
)

var (
	// quotedKey matches ['KEY'].
	quotedKey = regexp.MustCompile(`\['[^']*'\]`)
	// special matches a character that kubectl's parser could take as the end of a key. If a
	// backslash precedes the character, the match includes the backslash.
	special = regexp.MustCompile(`\\?(\W)`)
	// foreignSyntax matches syntax of other JSONPath dialects: a function call, jq's [], and $ in a
	// filter. kubectl's parser accepts these, but gives them another meaning.
	foreignSyntax = regexp.MustCompile(`\w\(\)|\[\]|[(=<> ]\$[.\[]`)
	quotedText    = regexp.MustCompile(`"[^"]*"|'[^']*'`)
	// condition matches a comparison outside of a filter, such as a==b. kubectl's parser would read
	// it as part of a key.
	condition = regexp.MustCompile(`[=!]=[^=]|\w[<>]=?\d|\|length`)
)

// missing stands for a value that the path names, but that the document lacks. parent is the value
// in which it was expected.
type missing struct{ parent any }

func isMissing(value any) bool {
	_, is := value.(missing)
	return is
}

// step selects parts of a value.
type step func(parent any) []any

type path struct {
	steps []step
	// endsInList is true if the last step can select several values.
	endsInList bool
}

// parsePath compiles a path. It uses kubectl's parser, but not kubectl's evaluator. That evaluator
// skips the items that lack a field, and it can't compare an integer with a float, such as 21 with
// 21.5.
func parsePath(text string) (path, error) {
	if foreign := foreignSyntax.FindString(quotedText.ReplaceAllString(text, "0")); foreign != "" {
		return path{}, errors.New("kubectl's JSONPath has no functions, no [] and no $ in filters: use the field length, [*] or @")
	}
	text = quotedKey.ReplaceAllStringFunc(text, func(key string) string {
		return "." + special.ReplaceAllString(key[2:len(key)-2], `\$1`)
	})
	if strings.IndexAny(text, ".[$") != 0 {
		text = "." + text
	}
	parsed, err := jsonpath.Parse("", "{"+text+"}")
	if err != nil {
		return path{}, fmt.Errorf("%w; want a path such as .items[0].name", err)
	}
	return compilePath(parsed.Root.Nodes[0].(*jsonpath.ListNode))
}

func compilePath(list *jsonpath.ListNode) (p path, err error) {
	for _, node := range list.Nodes {
		next := children
		p.endsInList = true
		switch node := node.(type) {
		case *jsonpath.WildcardNode:
		case *jsonpath.FieldNode:
			next, err = compileField(node.Value)
			p.endsInList = false
		case *jsonpath.ArrayNode:
			next, err = compileSlice(node.Params[0], node.Params[1], node.Params[2])
			p.endsInList = !node.Params[1].Derived
		case *jsonpath.FilterNode:
			next, err = compileFilter(node)
		default:
			err = errors.New(`has a stray word: write a text in a filter as "text", and a key with special characters as ['key']`)
		}
		if err != nil {
			return p, err
		}
		p.steps = append(p.steps, next)
	}
	return p, nil
}

// selectFrom returns the selected values, and a [missing] for each branch on which the path ends
// early.
func (p path) selectFrom(root any) []any {
	values := []any{root}
	for _, next := range p.steps {
		parents := values
		values = nil
		for _, parent := range parents {
			switch parent.(type) {
			case missing:
				values = append(values, parent)
			case unread:
				values = append(values, unread{mayEndEarly: true})
			default:
				values = append(values, next(parent)...)
			}
		}
	}
	return values
}

func children(parent any) (values []any) {
	switch parent := parent.(type) {
	case []any:
		return parent
	case Partial:
		return append(slices.Clone(parent), unread{})
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(parent)) {
			values = append(values, parent[key])
		}
		return values
	}
	return []any{missing{parent}}
}

func compileField(key string) (step, error) {
	if condition.MatchString(key) {
		return nil, errors.New("must not compare outside a filter: use a field such as equals")
	}
	return func(parent any) []any {
		object, _ := parent.(map[string]any)
		// A dot without a key selects the value itself.
		if key == "" {
			return []any{parent}
		} else if value, exists := object[key]; exists {
			return []any{value}
		}
		return []any{missing{parent}}
	}, nil
}

// compileSlice compiles [start:end:stride]. kubectl's parser also represents [*] and an index as
// slices. For [*], the field Known is false in start, end and stride. For an index, the parser
// derives the end from the start.
func compileSlice(start, end, stride jsonpath.ParamsEntry) (step, error) {
	// A negative bound counts from the end of the list. So in [1:-1], the order of the bounds
	// depends on the list's length.
	dependsOnLength := start.Value >= 0 && end.Value < 0
	isReversed := end.Known && end.Value <= start.Value && !dependsOnLength
	neverAdvances := stride.Known && stride.Value < 1
	if isReversed || neverAdvances {
		return nil, errors.New("has a slice that is always empty")
	}
	if !start.Known && !end.Known && !stride.Known {
		return children, nil
	}
	return func(parent any) []any {
		if partial, is := parent.(Partial); is {
			return partial.slice(start.Value, end.Value, stride.Value)
		}
		list, _ := parent.([]any)
		from, to := start.Value, end.Value
		if from < 0 {
			from += len(list)
		}
		if to <= 0 {
			to += len(list)
		}
		if list == nil || from < 0 || from > to || to > len(list) {
			return []any{missing{parent}}
		}
		return everyNth(list[from:to], stride.Value)
	}, nil
}

func everyNth(list []any, stride int) (values []any) {
	for chunk := range slices.Chunk(list, max(1, stride)) {
		values = append(values, chunk[0])
	}
	return values
}

// compileFilter compiles [?(…)]. As in kubectl, a filter skips the items that lack its field.
func compileFilter(filter *jsonpath.FilterNode) (step, error) {
	holds := operators[filter.Operator]
	if holds == nil {
		return nil, fmt.Errorf("a filter has no operator %s: use ==, !=, <, <=, > or >=", filter.Operator)
	}
	left, leftErr := compileOperand(filter.Left)
	right, rightErr := compileOperand(filter.Right)
	return func(parent any) (values []any) {
		for _, item := range children(parent) {
			if isUnread(item) || isPartial(item) {
				values = append(values, unread{})
				continue
			}
			others := slices.DeleteFunc(right(item), isMissing)
			matches := func(value any) bool { return len(others) == 1 && !isMissing(value) && holds(value, others[0]) }
			if isMissing(item) || slices.ContainsFunc(left(item), matches) {
				values = append(values, item)
			}
		}
		return values
	}, errors.Join(leftErr, rightErr)
}

// compileOperand compiles one side of a filter, which is a constant or a path.
func compileOperand(list *jsonpath.ListNode) (step, error) {
	p, err := compilePath(list)
	if err == nil || len(list.Nodes) > 1 {
		return p.selectFrom, err
	}
	var constant any
	switch node := list.Nodes[0].(type) {
	case *jsonpath.TextNode:
		constant = node.Text
	case *jsonpath.BoolNode:
		constant = node.Value
	case *jsonpath.IntNode:
		constant = json.Number(Text(node.Value))
	case *jsonpath.FloatNode:
		constant = json.Number(Text(node.Value))
	default:
		if word, isWord := node.(*jsonpath.IdentifierNode); !isWord || word.Name != "null" {
			return nil, err
		}
	}
	return func(any) []any { return []any{constant} }, nil
}

// Selector finds one value in a document. It is safe for concurrent use.
type Selector struct{ path path }

// CompileSelector compiles a path that is written like check.JSONAssertion.Path. The caller must
// first limit it with check.Validate.
func CompileSelector(text string) (*Selector, error) {
	p, err := parsePath(text)
	return &Selector{p}, err
}

// First returns the first selected value that is not null, as [Text] formats it. It returns "" if
// there is none. The document must come from Parse.
func (s *Selector) First(document any) string {
	for _, value := range s.path.selectFrom(document) {
		if value != nil && !isMissing(value) {
			return Text(value)
		}
	}
	return ""
}
