package jsonassert

import (
	"cmp"
	"encoding/json"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Parse returns the value of a JSON text, and reports whether the text is valid. Numbers have the
// type json.Number.
func Parse(text string) (value any, valid bool) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	err := decoder.Decode(&value)
	return value, err == nil && strings.TrimSpace(text[decoder.InputOffset():]) == ""
}

// Text returns a string without quotes, and any other value as compact JSON.
func Text(value any) string {
	if s, isString := value.(string); isString {
		return s
	}
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(value) // the value comes from JSON
	return strings.TrimSpace(text.String())
}

// operators maps each operator of a JSONPath filter to its function. kubectl's parser uses the name
// "exists" for a filter that has no operator, such as [?(@.name)].
var operators = map[string]func(a, b any) bool{
	"exists": func(_, _ any) bool { return true },
	"==":     equal,
	"!=":     func(a, b any) bool { return !equal(a, b) },
	"<":      orderIn(-1),
	"<=":     orderIn(-1, 0),
	">":      orderIn(1),
	">=":     orderIn(1, 0),
}

// unordered is the result of compare for values without an order.
const unordered = 2

func orderIn(orders ...int) func(a, b any) bool {
	return func(a, b any) bool { return slices.Contains(orders, compare(a, b)) }
}

// compare returns -1, 0 or 1 for the order of a and b, or the constant unordered. Two strings are
// ordered by their bytes. Otherwise both values must be numbers, or strings that contain numbers.
// Integers are compared exactly, and other numbers with the precision of a float64.
func compare(a, b any) int {
	textA, textB := orderedText(a), orderedText(b)
	if a == textA && b == textB {
		return cmp.Compare(textA, textB)
	}
	floatA, isNumberA := number(textA)
	floatB, isNumberB := number(textB)
	if !isNumberA || !isNumberB {
		return unordered
	}
	intA, isIntA := new(big.Int).SetString(textA, 10)
	intB, isIntB := new(big.Int).SetString(textB, 10)
	if isIntA && isIntB {
		return intA.Cmp(intB)
	}
	return cmp.Compare(floatA, floatB)
}

// orderedText returns the text of a string or a number, and otherwise "". It does not copy or
// format the value, because a filter may pass the same large value here once for each item of a
// list.
func orderedText(value any) string {
	switch value := value.(type) {
	case string:
		return value
	case json.Number:
		return string(value)
	}
	return ""
}

// maxNumber limits the length of a number, in characters. The time to parse a number grows with the
// square of its length.
const maxNumber = 400

// number parses a decimal number in the range of a float64.
func number(text string) (value float64, valid bool) {
	value, err := strconv.ParseFloat(text[:min(len(text), maxNumber)], 64)
	return value, err == nil && len(text) <= maxNumber && strings.Trim(text, "0123456789+-.eE") == ""
}

func equal(a, b any) bool {
	switch a := a.(type) {
	case []any:
		b, isList := b.([]any)
		return isList && slices.EqualFunc(a, b, equal)
	case map[string]any:
		b, isObject := b.(map[string]any)
		return isObject && maps.EqualFunc(a, b, equal)
	}
	return a == b || compare(a, b) == 0
}

// lengthOf returns the number of items, keys or characters. It returns -1 for other values.
func lengthOf(value any) int {
	switch value := value.(type) {
	case []any:
		return len(value)
	case map[string]any:
		return len(value)
	case string:
		return utf8.RuneCountInString(value)
	}
	return -1
}
