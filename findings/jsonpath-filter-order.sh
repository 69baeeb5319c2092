#!/bin/sh
# github.com/theory/jsonpath 0.13.1: in a filter, ">" holds for two values of the same type that differ and have no order, such as
# false and true, or two lists. ">=" holds for them too. "<=" and ">=" do not hold if both sides are missing.
#
# RFC 9535, 2.3.5.2.2, gives an order only to numbers and strings, and treats two missing values as equal. The library computes ">" as
# "same type, not less and not equal", and ">=" as "same type and not less" (testFilter in spec/op.go).
#
# muster evaluates paths itself; see internal/jsonassert. Output seen for the items {"a":false,"b":true}, {"a":[1],"b":[2]} and {}:
#   < 000, <= 000, > 110, >= 110, == 001
# The RFC gives:
#   < 000, <= 001, > 000, >= 001, == 001
#
# Needs Go and a module proxy. Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
cd "$dir"
cat >main.go <<'GO'
package main

import (
	"encoding/json"
	"fmt"

	"github.com/theory/jsonpath"
)

func main() {
	var items []any
	if err := json.Unmarshal([]byte(`[{"a":false,"b":true}, {"a":[1],"b":[2]}, {}]`), &items); err != nil {
		panic(err)
	}
	separator := ""
	for _, operator := range []string{"<", "<=", ">", ">=", "=="} {
		fmt.Print(separator, operator, " ")
		for _, item := range items {
			fmt.Print(len(jsonpath.MustParse("$[?@.a" + operator + "@.b]").Select([]any{item})))
		}
		separator = ", "
	}
}
GO
go mod init finding 2>/dev/null
go get github.com/theory/jsonpath@v0.13.1 2>/dev/null || { echo "needs github.com/theory/jsonpath 0.13.1" >&2; exit 2; }
got=$(go run .)
echo "$got"
[ "$got" = "< 000, <= 000, > 110, >= 110, == 001" ] || { echo "this has changed"; exit 1; }
