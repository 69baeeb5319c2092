package database

import (
	"encoding/json"
	"fmt"
	"math/big"
	"strconv"
	"unicode/utf8"

	"github.com/musterhq/muster/internal/jsonassert"
)

const (
	// maxRows limits a complete result. A table keeps one more row, which shows that the result is
	// longer. MariaDB's SHOW VARIABLES has about 700 rows.
	maxRows = 1000
	// maxNameBytes limits the names of columns in a document, which repeats them in each row.
	maxNameBytes = 1 << 20

	errSameName Limitation = "two columns have the same name: rename one with AS"
)

// ErrIncomplete explains an assertion that needs the rest of an incomplete Table.
const ErrIncomplete Limitation = "muster reads only the first 64 KiB and 1,000 rows, and the rest could change the result: select less data"

// format says what the text of a value means. It is 0 for plain text.
type format int

const (
	// formatJSON is for numbers, and for columns of the type JSON.
	formatJSON format = iota + 1
	// formatBool is for a boolean of PostgreSQL, whose text is "t" or "f".
	formatBool
	// formatBits is for MySQL's type BIT, whose text is a big-endian number.
	formatBits
)

// Value is one field of a row, or one item of a reply of Redis.
type Value struct {
	// Exists is false for NULL.
	Exists bool
	Text   string
	format format
}

// scalar converts a value from a driver.
func scalar(value any) Value {
	switch value := value.(type) {
	case nil:
		return Value{}
	case []byte:
		return Value{Exists: true, Text: string(value)}
	case float32:
		return Value{Exists: true, Text: strconv.FormatFloat(float64(value), 'f', -1, 32)}
	case float64:
		return Value{Exists: true, Text: strconv.FormatFloat(value, 'f', -1, 64)}
	}
	return Value{Exists: true, Text: fmt.Sprint(value)}
}

var boolTexts = map[string]string{"true": "t", "false": "f"}

// Equals reports whether the value exists and has the text. A boolean of PostgreSQL also equals
// "true" or "false".
func (v Value) Equals(text string) bool {
	if short, isWord := boolTexts[text]; isWord && v.format == formatBool {
		text = short
	}
	return v.Exists && v.Text == text
}

// asJSON returns the value for a document. NaN and Infinity stay strings, because JSON lacks them.
// Bytes that are no text get the form in which PostgreSQL sends them.
func (v Value) asJSON() any {
	switch {
	case !v.Exists:
		return nil
	case v.format == formatBool:
		return v.Text == "t"
	case v.format == formatBits:
		return json.Number(new(big.Int).SetBytes([]byte(v.Text)).String())
	case !utf8.ValidString(v.Text):
		return fmt.Sprintf(`\x%x`, v.Text)
	case v.format == formatJSON:
		if value, valid := jsonassert.Parse(v.Text); valid {
			return value
		}
	}
	return v.Text
}

type column struct {
	name   string
	format format
}

// Table is the result of a query. For Redis, it has only the first item of the reply.
type Table struct {
	columns []column
	// Each row has one value for each column.
	rows [][]Value
	// incomplete is true if the result has reached a limit, so that more rows may exist.
	incomplete bool
}

// add appends a row that has one value for each column, unless the table is full.
func (t *Table) add(row []Value) {
	if t.incomplete {
		return
	}
	for i, c := range t.columns {
		row[i].format = c.format
	}
	t.rows = append(t.rows, row)
	t.incomplete = len(t.rows) > maxRows
}

// First returns the first column of the first row, or NULL if there is none. It returns
// ErrIncomplete if that row was too large.
func (t Table) First() (Value, error) {
	switch {
	case len(t.rows) == 0 && t.incomplete:
		return Value{}, ErrIncomplete
	case len(t.rows) == 0, len(t.columns) == 0:
		return Value{}, nil
	}
	return t.rows[0][0], nil
}

// IsEmpty reports whether the result has no rows.
func (t Table) IsEmpty() bool { return len(t.rows) == 0 && !t.incomplete }

// Document returns {"rows": [{COLUMN: VALUE}]} for a request with AllRows. Beyond a limit, the list
// is a jsonassert.Partial. Document returns a Limitation if two columns have the same name, because
// an assertion could then judge the wrong one.
func (t Table) Document() (any, error) {
	names := map[string]bool{}
	nameBytes := 0
	for _, c := range t.columns {
		if names[c.name] {
			return nil, errSameName
		}
		names[c.name] = true
		nameBytes += len(c.name)
	}
	count := min(len(t.rows), maxNameBytes/max(1, nameBytes))
	objects := []any{}
	for _, row := range t.rows[:count] {
		object := map[string]any{}
		for i, c := range t.columns {
			object[c.name] = row[i].asJSON()
		}
		objects = append(objects, object)
	}
	if t.incomplete || count < len(t.rows) {
		return map[string]any{"rows": jsonassert.Partial(objects)}, nil
	}
	return map[string]any{"rows": objects}, nil
}
