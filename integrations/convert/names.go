package convert

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"
	"unicode"
)

// The history of a check belongs to its name. So a name must not depend on a position in the input:
// after the next conversion, the history would be that of another endpoint.

// maxStem limits the part of a name that comes from the title. It leaves room for a hash within 63
// characters.
const maxStem = 50

var notInNames = regexp.MustCompile(`[^a-z0-9]+`)

// stem returns the ASCII letters and digits of a title as a valid name.
func stem(title string) string {
	name := notInNames.ReplaceAllString(strings.ToLower(title), "-")
	return cmp.Or(strings.Trim(name[:min(len(name), maxStem)], "-"), "check")
}

// nameChoices returns the names that a check may have, with the preferred one first. Each trait is
// a text that can tell the check from others with a similar title. The traits that change least
// often come first.
//
// The first choice is the stem, unless the title has other characters than ASCII. Each further
// choice has a hash of one more trait.
func nameChoices(title string, traits ...string) (choices []string) {
	plain := stem(title)
	if isASCII(title) {
		choices = append(choices, plain)
	}
	for i := range traits {
		hash := sha256.Sum256(fmt.Appendf(nil, "%q %q", title, traits[:i+1]))
		choices = append(choices, fmt.Sprintf("%s-%x", plain, hash[:4]))
	}
	return choices
}

func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII })
}

// chooseNames returns a unique name for each list of choices. A check gets its first choice that no
// other check has among its own. So if two checks want the same name, neither gets it, and their
// order does not matter. Only checks that share all choices are numbered.
func chooseNames(choices [][]string) []string {
	wanted := map[string]int{}
	for _, own := range choices {
		for _, name := range own {
			wanted[name]++
		}
	}
	names := make([]string, len(choices))
	copies := map[string]int{}
	for i, own := range choices {
		for _, name := range own {
			names[i] = name
			if wanted[name] == 1 {
				break
			}
		}
		name := names[i]
		copies[name]++
		if copies[name] > 1 {
			names[i] = fmt.Sprintf("%s.%d", name, copies[name])
		}
	}
	return names
}
