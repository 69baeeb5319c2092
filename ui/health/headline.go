package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// Headline counts problems, and puts them into one sentence.
type Headline []clause

type clause struct {
	level Level
	// noun is the kind of the objects, such as "node". claim describes their problem, such as "is
	// lost". If noun is empty, claim is the whole text of the clause.
	noun, claim string
	n, total    int
}

// Add counts an object if it is a problem or paused. noun is its kind, such as "node", and total is
// the number of all such objects.
func (h *Headline) Add(noun string, total int, s State) {
	if s.Level < Paused {
		return
	}
	i := slices.IndexFunc(*h, func(c clause) bool { return c.noun == noun && c.claim == s.Claim })
	if i < 0 {
		i = len(*h)
		*h = append(*h, clause{level: s.Level, noun: noun, claim: s.Claim, total: total})
	}
	(*h)[i].n++
}

// Sentence returns a text such as "2 of 140 targets are down; 1 of 3 nodes is lost". If something
// fails, it leaves out the warnings.
func (h Headline) Sentence(otherwise string) (s State) {
	var clauses []string
	slices.SortStableFunc(h, func(a, b clause) int { return int(b.level - a.level) })
	for _, c := range h {
		s.Level = max(s.Level, c.level)
		if s.Level == Failing && c.level != Failing {
			break
		}
		switch plural := strings.NewReplacer("is ", "are ", "has ", "have ").Replace(c.claim); {
		case c.noun == "":
			clauses = append(clauses, c.claim)
		case c.total == 1:
			clauses = append(clauses, fmt.Sprintf("1 %s %s", c.noun, c.claim))
		case c.n == 1:
			clauses = append(clauses, fmt.Sprintf("1 of %d %ss %s", c.total, c.noun, c.claim))
		default:
			clauses = append(clauses, fmt.Sprintf("%d of %d %ss %s", c.n, c.total, c.noun, plural))
		}
	}
	text := cmp.Or(strings.Join(clauses, "; "), otherwise)
	s.Word = strings.ToUpper(text[:1]) + text[1:]
	return s
}
