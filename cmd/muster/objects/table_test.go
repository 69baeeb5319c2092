package objects

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/musterhq/muster/cmd/muster/cli/output"
	"pgregory.net/rapid"
)

// padded is the format that scripts rely on: each cell but the last is padded to its width, and is
// followed by three spaces.
func padded(lines [][]string, widths []int) string {
	var b strings.Builder
	for _, line := range lines {
		for i, cell := range line[:len(line)-1] {
			b.WriteString(cell + strings.Repeat(" ", max(0, widths[i]-utf8.RuneCountInString(cell))+3))
		}
		b.WriteString(line[len(line)-1] + "\n")
	}
	return b.String()
}

func TestCellsArePaddedAndOtherwiseUnchanged(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		columns := rapid.IntRange(1, 4).Draw(t, "columns")
		cell := rapid.StringOfN(rapid.RuneFrom([]rune("aµ <&\t\n\f\v")), 0, 6, -1)
		lines := rapid.SliceOfN(rapid.SliceOfN(cell, columns, columns), 1, 4).Draw(t, "lines")
		longest := make([]int, columns)
		for _, line := range lines {
			for i, cell := range line {
				longest[i] = max(longest[i], utf8.RuneCountInString(cell))
			}
		}
		want := padded(lines, longest)
		if got := output.Align(lines); got != want {
			t.Errorf("Align: got %q, want %q", got, want)
		}
		if got := output.AlignTo(lines, output.WidthsOf(lines)); got != want {
			t.Errorf("AlignTo with WidthsOf: got %q, want %q", got, want)
		}
		fixed := rapid.SliceOfN(rapid.IntRange(0, 5), columns-1, columns-1).Draw(t, "widths")
		if got, want := output.AlignTo(lines, fixed), padded(lines, fixed); got != want {
			t.Errorf("AlignTo: got %q, want %q", got, want)
		}
	})
}
