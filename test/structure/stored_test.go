package structure

import (
	"fmt"
	"go/ast"
	"go/types"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/storedtest"
)

// otherJSON has the files and folders whose JSON needs no golden record, with the reason.
var otherJSON = map[string]string{
	"agent/checks/handler":             "the bodies of targets",
	"agent/image/archive.go":           "the formats of OCI and Docker",
	"agent/image/manifest.go":          "the formats of OCI and Docker",
	"agent/image/registry":             "the formats of OCI and Docker",
	"agent/image/unpack":               "messages to a child process of the same binary",
	"agent/network/nft":                "only hashed, and another hash replaces the rules once",
	"coordinator/alert/receiver":       "the formats of the receivers",
	"coordinator/metrics/discovery.go": "the format of Prometheus",
	"internal/apicall":                 "the output of commands",
	"internal/jsonassert":              "the bodies of targets",
	"internal/membership/simnode":      "simulated nodes",
	"internal/model/check/escape.go":   "the bodies of requests",
	"internal/model/kind":              "the output of commands",
	"internal/model/manifest":          "the format of Kubernetes",
	"internal/model/spec/config.go":    "the format of Docker",
}

// plainWriters has the packages that write files or blobs, but no record of their own. The value
// says what they write.
var plainWriters = map[string]string{
	"agent":                      "one address on each line",
	"agent/container/process":    "a binary",
	"agent/guard":                "one number",
	"agent/volume":               "one name or ID",
	"coordinator/backup/rebuild": "a copy of a key",
	"coordinator/store":          "the blobs of other packages",
	"coordinator/store/etcd":     "an empty blob",
	"internal/model/wire":        "the blobs of other packages",
}

func TestEveryStoredJSONTypeHasAGoldenRecord(t *testing.T) {
	code := typedSources(t)
	pinned := code.pinnedTypes()
	for file, node := range code.nodes() {
		value := code.jsonValue(node)
		if value == nil || isOtherJSON(file) {
			continue
		}
		stored := withoutPointers(code.TypeOf(value))
		// A function that takes any value hides the type. But a stored record is also decoded
		// somewhere, and that call shows the type.
		if types.IsInterface(stored) {
			continue
		}
		if !slices.ContainsFunc(pinned, func(other types.Type) bool { return types.Identical(stored, other) }) {
			t.Errorf("%s: call storedtest.JSON[%s] in stored_test.go, or list the file in otherJSON",
				positions.Position(node.Pos()), shortName(stored))
		}
	}
}

func isOtherJSON(file string) bool {
	for ; file != "."; file = path.Dir(file) {
		if otherJSON[file] != "" {
			return true
		}
	}
	return false
}

func TestEveryWriterOfStoredDataHasGoldenRecords(t *testing.T) {
	writers := []string{"spec.Blob", "store.EncodeJSON", "atomicfile.Write", "atomicfile.WriteDurable", "atomicfile.Rewrite"}
	for file, node := range typedSources(t).nodes() {
		var name string
		switch node := node.(type) {
		case *ast.CallExpr:
			name = types.ExprString(node.Fun)
		case *ast.CompositeLit:
			if node.Type != nil {
				name = types.ExprString(node.Type)
			}
		}
		if !slices.Contains(writers, name) || plainWriters[path.Dir(file)] != "" {
			continue
		}
		if _, err := os.Stat(path.Join(root, path.Dir(file), "stored_test.go")); err != nil {
			t.Errorf("%s: pin the format in stored_test.go, or list the package in plainWriters", positions.Position(node.Pos()))
		}
	}
}

func TestEveryStoredFamilyHasAGoldenRecord(t *testing.T) {
	file := path.Join(root, "internal/model/kind", storedtest.Path("records.jsonl"))
	records, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	family := typedSources(t).packages[module+"coordinator/store"].Scope().Lookup("Family")
	for _, c := range constantsOf(family.Type().(*types.Named)) {
		if !strings.Contains(string(records), `{"Family":`+c.Val().ExactString()) {
			t.Errorf("%s has no record of store.%s", file, c.Name())
		}
	}
}

// A golden record has only one value of each enum, and it lacks its own key. In constants.txt, a
// name may change, but no value.
func TestStoredEnumsAndKeysAreUnchanged(t *testing.T) {
	code := typedSources(t)
	lines := map[string]bool{}
	for _, pinned := range code.pinnedTypes() {
		for _, c := range enumValues(pinned) {
			lines[fmt.Sprintf("%s.%s = %s\n", c.Pkg().Name(), c.Name(), c.Val().ExactString())] = true
		}
	}
	for _, node := range code.nodes() {
		literal, ok := node.(*ast.CompositeLit)
		if !ok || shortName(code.TypeOf(literal)) != "store.Key" {
			continue
		}
		if parts := code.constantTexts(literal); len(parts) > 1 {
			lines["key "+strings.Join(parts, " ")+"\n"] = true
		}
	}
	storedtest.Equal(t, "constants.txt", []byte(strings.Join(slices.Sorted(maps.Keys(lines)), "")))
}

// pinnedTypes returns the type arguments of storedtest.JSON.
func (c *typedCode) pinnedTypes() (pinned []types.Type) {
	for name, instance := range c.Instances {
		if name.Name == "JSON" && c.Uses[name].Pkg().Name() == "storedtest" {
			pinned = append(pinned, instance.TypeArgs.At(0))
		}
	}
	return pinned
}

// jsonValue returns the value that a call of encoding/json or of package store encodes or decodes.
// It returns nil for other nodes.
func (c *typedCode) jsonValue(node ast.Node) ast.Expr {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return nil
	}
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return nil
	}
	function := c.Uses[selector.Sel]
	if function != nil && function.Pkg() == c.packages[module+"coordinator/store"] && strings.HasSuffix(function.Name(), "JSON") {
		return call.Args[0]
	}
	if function == nil || function.Pkg() != c.packages["encoding/json"] {
		return nil
	}
	switch function.Name() {
	case "Marshal", "MarshalIndent", "Encode", "Decode":
		return call.Args[0]
	case "Unmarshal":
		return call.Args[1]
	}
	return nil
}

// enumValues returns the constants of all types that the JSON of t contains, also as keys of maps.
func enumValues(t types.Type) (values []*types.Const) {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		return append(constantsOf(t), enumValues(t.Underlying())...)
	case *types.Map:
		return append(enumValues(t.Key()), enumValues(t.Elem())...)
	case interface{ Elem() types.Type }:
		return enumValues(t.Elem())
	case *types.Struct:
		for field := range t.Fields() {
			if field.Exported() || field.Embedded() {
				values = append(values, enumValues(field.Type())...)
			}
		}
	}
	return values
}
