package manifest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	goyaml "go.yaml.in/yaml/v2"
	kjson "sigs.k8s.io/json"

	"github.com/musterhq/muster/internal/model/validation"
)

// cutJSON splits off the first object of a stream of JSON objects. If the text is not such a
// stream, it returns the whole text as one document.
func cutJSON(text []byte) (doc, rest []byte) {
	body := withoutSeparator(text)
	values := json.NewDecoder(bytes.NewReader(body))
	var first json.RawMessage
	if values.Decode(&first) == nil && first[0] == '{' {
		rest = bytes.TrimSpace(body[values.InputOffset():])
		if bytes.HasPrefix(rest, []byte("{")) {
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

// listKind matches a line such as "kind: List" in the output of "get -o yaml" and "get -o json".
var listKind = regexp.MustCompile(`(?m)^ {0,4}"?kind"?: *"?\w*List"?,?\s*$`)

// maxSize returns the size limit of a document. A List may be as large as MaxFile, because it can
// contain all objects of a cluster. MaxDocument then applies to each item of the List.
func maxSize(doc []byte) int {
	if len(doc) > MaxDocument && listKind.Match(doc) {
		return MaxFile
	}
	return MaxDocument
}

// invalidUTF8Offset returns the offset of the first byte that is not valid UTF-8, or -1.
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

// parse returns a document both as normalized JSON text and as a parsed value. It tries JSON before
// YAML if the document starts with a brace or bracket, because YAML rejects some JSON escapes.
//
// The objects of muster's own kinds keep their spelling in the value; see spelling.go. The text may
// lack their scalars.
func parse(doc []byte) (j []byte, v any, bad []validation.FieldError) {
	invalid := func(message string) []validation.FieldError {
		return []validation.FieldError{{Kind: validation.Invalid, Message: message}}
	}
	var notJSON string
	if text := bytes.TrimSpace(withoutSeparator(doc)); len(text) > 0 && (text[0] == '{' || text[0] == '[') {
		var raw any
		duplicates, err := kjson.UnmarshalStrict(text, &raw)
		switch {
		case err != nil:
			notJSON = "; as JSON: " + err.Error()
		case hasLoneSurrogate(text):
			return nil, nil, invalid(`a string has one half of a surrogate pair, such as \ud83d without \ude00 after it`)
		case len(duplicates) > 0:
			for _, err := range duplicates {
				bad = append(bad, validation.FieldError{Kind: validation.Invalid, Message: err.Error()})
			}
			return nil, nil, bad
		default:
			if j, v, err = normalizeJSON(text, raw); err != nil {
				return nil, nil, invalid(err.Error())
			}
			return j, v, nil
		}
	}
	if why := checkYAML(doc); why != "" {
		return nil, nil, invalid(why + notJSON)
	}
	j, v, err := parseYAML(doc)
	if err != nil {
		return nil, nil, invalid(err.Error() + notJSON)
	}
	return j, v, nil
}

// normalizeJSON returns the results of parse for a JSON text whose value is raw.
func normalizeJSON(text []byte, raw any) (j []byte, v any, err error) {
	if j, err = json.Marshal(raw); err != nil {
		return nil, nil, err
	}
	if err = kjson.UnmarshalCaseSensitivePreserveInts(j, &v); err != nil {
		return nil, nil, err
	}
	if bytes.Contains(j, []byte(ownAPIVersion)) {
		v, err = keepJSONSpelling(v, text)
	}
	return j, v, err
}

// parseYAML returns the results of parse for a document that checkYAML has accepted.
func parseYAML(doc []byte) (j []byte, v any, err error) {
	if v, err = parseOwnYAML(doc); err != nil {
		return nil, nil, err
	}
	if v != nil {
		j, err = json.Marshal(v)
		return j, v, err
	}
	if j, err = yamlToJSON(doc); err != nil {
		return nil, nil, err
	}
	err = kjson.UnmarshalCaseSensitivePreserveInts(j, &v)
	return j, v, err
}

// hasLoneSurrogate reports whether a string in doc contains an unpaired UTF-16 surrogate escape.
// doc must be valid JSON.
func hasLoneSurrogate(doc []byte) bool {
	half := func(escape []byte) rune { // parses the \uXXXX at the start of escape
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

// checkYAML returns an error message if doc is invalid, has extra text after its value, or is too
// large with its aliases expanded. It returns "" otherwise. These checks are needed because the
// conversion to JSON ignores extra text and does not limit the expanded size.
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
		return fmt.Sprintf("more than %d bytes after expanding its YAML aliases", limit)
	}
	var more any
	if err := values.Decode(&more); !errors.Is(err, io.EOF) {
		return `there is more after the object: separate documents with a line "---"`
	}
	return ""
}

// fits subtracts the approximate size of v in bytes from *budget. It reports whether *budget was
// large enough.
func fits(v any, budget *int) bool {
	*budget--
	switch v := v.(type) {
	case string:
		*budget -= len(v)
	case unquoted:
		*budget -= len(v.text)
	case JSON:
		for key, value := range v {
			*budget -= len(key)
			if !fits(value, budget) {
				break
			}
		}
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
