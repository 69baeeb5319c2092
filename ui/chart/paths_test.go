package chart

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/uitest"
)

// tracedVotes returns a vote of n1, n2 and so on for each path to the address T. A path is a list
// of hops, where * is a silent one.
// "..." stands for silent hops up to the highest TTL.
func tracedVotes(paths ...string) (votes []*musterv1.NodeVote) {
	for i, text := range paths {
		reached := strings.HasSuffix(text, "T")
		vote := uitest.Parse[musterv1.NodeVote](`node: "n%d" vote: VOTE_FAIL path {address: "T" reached: %t}`, i+1, reached)
		text = strings.Replace(text, "...", strings.Repeat("* ", 31-len(strings.Fields(text))), 1)
		for hop := range strings.FieldsSeq(text) {
			vote.Path.Hops = append(vote.Path.Hops, &musterv1.PathHop{Address: strings.Trim(hop, "*")})
		}
		votes = append(votes, vote)
	}
	return votes
}

// In a row, "<2" means that two lines join, and "=" that a complete path arrives.
func TestPathsJoinAndEndInThePicture(t *testing.T) {
	for _, c := range []struct {
		paths []string
		want  string
	}{
		{[]string{"a x y ...", "b c x y ..."}, "n1, a, n2, b, c, x<2, y (last answer on 2 paths), no answer up to hop 30, T (not reached)"},
		{[]string{"a ...", "b x T"}, "n1, a (last answer on 1 path), no answer up to hop 30, T (not reached), n2, =b, =x, =T (reached)"},
		{[]string{"a * x T", "b * x T"}, "n1, =a, =1 hop silent, n2, =b, =1 hop silent, =x<2, =T (reached)"},
		{[]string{"a * * * b ..."}, "n1, a, 3 hops silent, b (last answer on 1 path), no answer up to hop 30, T (not reached)"},
		{[]string{"a * * *"}, "n1, a, no answer up to hop 4, T (not reached)"},
		{[]string{"a x y x y x y"}, "n1, a, x, y, 4 hops in a loop (last answer on 1 path), T (not reached)"},
		{[]string{"a x x"}, "n1, a, x (last answer on 1 path), T (not reached)"},
		{[]string{"a x * x"}, "n1, a, x (last answer on 1 path), 1 hop silent, T (not reached)"},
		{[]string{"...", "..."}, "n1, no answer up to hop 30, n2, no answer up to hop 30, T<2 (not reached)"},
		{[]string{"T", "T"}, "n1, n2, =T<2 (reached)"},
	} {
		var rows []string
		for _, s := range NewPaths(tracedVotes(c.paths...)).Stops {
			row := s.Label
			if len(s.Lines) > 1 {
				row += fmt.Sprint("<", len(s.Lines))
			}
			if s.Note != "" {
				row += " (" + s.Note + ")"
			}
			if slices.ContainsFunc(s.Lines, func(l *Line) bool { return l.Complete }) {
				row = "=" + row
			}
			rows = append(rows, strings.ReplaceAll(row, " without an answer", " silent"))
		}
		if got := strings.Join(rows, ", "); got != c.want {
			t.Errorf("%q:\n got %s\nwant %s", c.paths, got, c.want)
		}
	}
}

func TestLinesOfPathsLeadDownwardsAndPassNoOtherStop(t *testing.T) {
	path := rapid.Map(rapid.SliceOfN(rapid.SampledFrom(strings.Fields("a b c d e * T")), 1, 30), func(hops []string) string {
		return strings.Join(hops, " ")
	})
	rapid.Check(t, func(t *rapid.T) {
		p := NewPaths(tracedVotes(rapid.SliceOfN(path, 1, 9).Draw(t, "paths")...))
		for _, s := range p.Stops {
			for _, l := range s.Lines {
				from := l.from
				onLine := func(other *Stop) bool { return other.X == l.x && from.Y < other.Y && other.Y < s.Y }
				if from.Y >= s.Y || slices.ContainsFunc(p.Stops, onLine) {
					t.Fatalf("the line from %+v to %+v", from, s)
				}
			}
		}
	})
}
