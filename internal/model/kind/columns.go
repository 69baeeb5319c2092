package kind

import (
	"github.com/musterhq/muster/internal/model/kind/display"
)

// Column is the header of one column of a table.
type Column struct {
	Name string
	// Wide is true if the column appears only with "-o wide".
	Wide bool
}

// column declares one table column. M is the protobuf message that each row displays.
type column[M any] struct {
	name string
	wide bool
	cell func(M) string
}

// The constants always and wide are readable names for the values of column.wide. A table shows a
// column either always, or only with the flag "-o wide".
const always, wide = false, true

func nameColumn[M Message]() column[M] {
	return column[M]{"NAME", always, func(m M) string { return m.GetMeta().GetName() }}
}

func ageColumn[M Message]() column[M] {
	return column[M]{"AGE", always, func(m M) string { return display.Age(m.GetMeta().GetCreateTime()) }}
}
