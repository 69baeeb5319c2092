package output

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/excerpt"
)

// Map applies a function to every element of a slice and returns the results. It returns nil if the slice is empty.
func Map[T, U any](in []T, of func(T) U) []U {
	var out []U
	for _, x := range in {
		out = append(out, of(x))
	}
	return out
}

// Table prints a table whose rows are not API objects.
func Table(out io.Writer, header []string, rows [][]string) error {
	lines := append([][]string{header}, rows...)
	_, err := io.WriteString(out, Align(lines, WidthsOf(lines)))
	return err
}

// WidthsOf returns the width of each column. lines must not be empty.
func WidthsOf(lines [][]string) []int {
	widths := make([]int, len(lines[0]))
	for _, l := range lines {
		for i, cell := range l {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	return widths
}

// Align pads the cells to the given widths and separates them by three spaces. The last cell of a line is not padded.
func Align(lines [][]string, widths []int) string {
	var b strings.Builder
	for _, l := range lines {
		for i, cell := range l {
			b.WriteString(cell)
			if i < len(l)-1 {
				b.WriteString(strings.Repeat(" ", max(0, widths[i]-utf8.RuneCountInString(cell))+3))
			}
		}
		b.WriteByte('\n')
	}
	return b.String()
}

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
	enc := json.NewEncoder(out)
	enc.SetEscapeHTML(false)
	for _, v := range values {
		if err := enc.Encode(v); err != nil {
			return err
		}
	}
	return nil
}
