package output

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/liggitt/tabwriter"

	"github.com/musterhq/muster/internal/excerpt"
)

// Map applies a function to every element of a slice and returns the results. It returns nil if the
// slice is empty.
func Map[T, U any](in []T, of func(T) U) []U {
	out := slices.Grow([]U(nil), len(in))
	for _, x := range in {
		out = append(out, of(x))
	}
	return out
}

// columnGap is the number of spaces between two columns, as in kubectl.
const columnGap = 3

// Table prints a table whose rows are not API objects.
func Table(out io.Writer, header []string, rows [][]string) error {
	_, err := io.WriteString(out, Align(append([][]string{header}, rows...)))
	return err
}

// Align formats lines of cells as a table. Each column is as wide as its longest cell. The last
// cell of a line is not padded.
func Align(lines [][]string) string {
	text, _ := align(lines, nil)
	return text
}

// AlignTo is like Align, but for a stream of lines, whose later cells are not known yet. The
// columns have the given widths. A cell that is too long shifts only the rest of its own line.
func AlignTo(lines [][]string, widths []int) string {
	withGaps := Map(widths, func(width int) int { return width + columnGap })
	var b strings.Builder
	for _, line := range lines {
		text, _ := align([][]string{line}, withGaps)
		b.WriteString(text)
	}
	return b.String()
}

// WidthsOf returns the widths that Align would choose for the lines. The last column needs no
// width.
func WidthsOf(lines [][]string) []int {
	_, withGaps := align(lines, nil)
	return Map(withGaps, func(width int) int { return width - columnGap })
}

// align formats lines with tabwriter, and also returns the widths of the columns. All widths
// include columnGap. minWidths may be nil.
func align(lines [][]string, minWidths []int) (text string, widths []int) {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, columnGap, ' ', tabwriter.RememberWidths|tabwriter.StripEscape).SetRememberedWidths(minWidths)
	for _, line := range lines {
		fmt.Fprintln(w, strings.Join(Map(line, escapeCell), "\t"))
	}
	// A strings.Builder never fails.
	_ = w.Flush()
	return b.String(), w.RememberedWidths()
}

// escapeCell makes tabwriter copy a cell unchanged, even if it has a tab or a newline. The byte
// 0xff marks the start and the end of such a text. It does not occur in valid UTF-8.
func escapeCell(cell string) string { return "\xff" + strings.ToValidUTF8(cell, "\uFFFD") + "\xff" }

// Fields prints "key: value" lines, with the values starting at the given column.
func Fields(out io.Writer, column int, fields [][2]string) error {
	for _, f := range fields {
		if _, err := fmt.Fprintf(out, "%-*s%s\n", column, f[0]+":", excerpt.OneLine(f[1])); err != nil {
			return err
		}
	}
	return nil
}

// JSONLines prints each value as one line of JSON.
func JSONLines[T any](out io.Writer, values []T) error {
	buffer := bufio.NewWriter(out)
	enc := json.NewEncoder(buffer)
	enc.SetEscapeHTML(false)
	for _, v := range values {
		if err := enc.Encode(v); err != nil {
			return err
		}
	}
	return buffer.Flush()
}
