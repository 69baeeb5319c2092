package output

import (
	"encoding/json"
	"fmt"
	"regexp"
	"unicode/utf8"

	"sigs.k8s.io/yaml"
)

// rawOnlyInJSON matches the characters that encoding/json does not escape, although YAML needs
// that.
var rawOnlyInJSON = regexp.MustCompile(`[\x{7f}-\x{9f}\x{fffe}\x{ffff}]`)

// escapeForYAML returns a JSON text with the same value. sigs.k8s.io/yaml 1.6.0 converts JSON by
// parsing it as YAML. Without the escapes, it would turn U+0085 into a space, and fail for the
// other characters.
func escapeForYAML(text []byte) []byte {
	return rawOnlyInJSON.ReplaceAllFunc(text, func(character []byte) []byte {
		r, _ := utf8.DecodeRune(character)
		return fmt.Appendf(nil, `\u%04x`, r)
	})
}

// YAML returns the JSON form of v as YAML.
func YAML(v any) ([]byte, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return yaml.JSONToYAML(escapeForYAML(text))
}
