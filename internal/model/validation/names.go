package validation

import (
	"strings"
)

const alphanumericEnds = ", and must start and end with an alphanumeric character"

func lowerOrDigit(c byte) bool { return (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') }

func alphanumeric(c byte) bool { return lowerOrDigit(c) || (c >= 'A' && c <= 'Z') }

// CheckDNSLabel returns the reason why s is not a DNS-1123 label, or "" if it is valid.
func CheckDNSLabel(s string) string {
	if len(s) > 63 {
		return "must be no more than 63 characters"
	}
	if !isDNSLabel(s) {
		return "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-'" + alphanumericEnds
	}
	return ""
}

// isDNSLabel reports whether s has the characters of a DNS-1123 label. It does not limit the
// length.
func isDNSLabel(s string) bool {
	if s == "" || !lowerOrDigit(s[0]) || !lowerOrDigit(s[len(s)-1]) {
		return false
	}
	for i := range len(s) {
		if !lowerOrDigit(s[i]) && s[i] != '-' {
			return false
		}
	}
	return true
}

// CheckSubdomain returns the reason why s is not a DNS-1123 subdomain, or "" if it is valid.
func CheckSubdomain(s string) string {
	if len(s) > 253 {
		return "must be no more than 253 characters"
	}
	for part := range strings.SplitSeq(s, ".") {
		if !isDNSLabel(part) {
			return "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.'" + alphanumericEnds
		}
	}
	return ""
}

// CheckNodeName returns the reason why s is not a valid node name, or "" if it is valid.
func CheckNodeName(s string) string { return CheckSubdomain(s) }

// IsQualifiedName reports whether s is valid as the name part of a label key or as a non-empty
// label value.
func IsQualifiedName(s string) bool {
	return s != "" && len(s) <= 63 && alphanumeric(s[0]) && alphanumeric(s[len(s)-1]) && HasOnlyKeyCharacters(s)
}

// HasOnlyKeyCharacters reports whether s consists of alphanumeric characters, '-', '_' and '.'.
func HasOnlyKeyCharacters(s string) bool {
	for i := range len(s) {
		if !alphanumeric(s[i]) && s[i] != '-' && s[i] != '_' && s[i] != '.' {
			return false
		}
	}
	return true
}

// CheckLabelKey returns the reason why s is not a valid label key, or "" if it is valid. To check
// an annotation key, lower-case it first.
func CheckLabelKey(s string) string {
	name := s
	if prefix, rest, ok := strings.Cut(s, "/"); ok {
		if why := CheckSubdomain(prefix); why != "" {
			return "prefix part " + why
		}
		name = rest
	}
	if !IsQualifiedName(name) {
		return "name part must be 1 to 63 alphanumeric characters, '-', '_' or '.'" + alphanumericEnds
	}
	return ""
}

// CheckLabelValue returns the reason why s is not a valid label value, or "" if it is valid.
func CheckLabelValue(s string) string {
	if s == "" || IsQualifiedName(s) {
		return ""
	}
	return "a valid label must be an empty string or at most 63 alphanumeric characters, '-', '_' or '.'" + alphanumericEnds
}

// CheckPortName returns the reason why s is not a valid port name (rule 2.4 of
// docs/reference/probes.md), or "" if it is valid.
func CheckPortName(s string) string {
	letter := false
	for i := range len(s) {
		if !lowerOrDigit(s[i]) && s[i] != '-' {
			return "must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)"
		}
		if s[i] >= 'a' && s[i] <= 'z' {
			letter = true
		}
	}
	switch {
	case len(s) > 15:
		return "must be no more than 15 characters"
	case !letter:
		return "must contain at least one letter (a-z)"
	case strings.Contains(s, "--"):
		return "must not contain consecutive hyphens"
	case s[0] == '-' || s[len(s)-1] == '-':
		return "must not begin or end with a hyphen"
	}
	return ""
}

// CheckEnvName returns the reason why s is not a valid environment variable name, or "" if it is
// valid.
func CheckEnvName(s string) string {
	for i := range len(s) {
		if s[i] < ' ' || s[i] > '~' || s[i] == '=' {
			return "a valid environment variable name must consist only of printable ASCII characters other than '='"
		}
	}
	return ""
}

// IsHeaderName reports whether s is valid as the name of an HTTP header. As in Kubernetes, only
// letters, digits and '-' are allowed.
func IsHeaderName(s string) bool {
	for i := range len(s) {
		if !alphanumeric(s[i]) && s[i] != '-' {
			return false
		}
	}
	return s != ""
}

// EditDistance counts the insertions, deletions, replacements and swaps of adjacent letters that
// turn a into b. It returns 64 if a name is longer than 64 bytes.
func EditDistance(a, b string) int {
	if len(a) > 64 || len(b) > 64 {
		return 64
	}
	var d [65][65]int
	for i := range len(a) + 1 {
		for j := range len(b) + 1 {
			if i == 0 || j == 0 {
				d[i][j] = i + j
				continue
			}
			cost := 1
			if a[i-1] == b[j-1] {
				cost = 0
			}
			d[i][j] = min(d[i-1][j]+1, d[i][j-1]+1, d[i-1][j-1]+cost)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				d[i][j] = min(d[i][j], d[i-2][j-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}
