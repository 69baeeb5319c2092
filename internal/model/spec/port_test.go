package spec

import "testing"

func TestOnlyDeclaredNamesAndValidNumbersResolveToAPort(t *testing.T) {
	ports := []Port{{Name: "db", Number: 3306}}
	for ref, want := range map[PortRef]int{{Name: "db"}: 3306, {Name: "web"}: 0, {}: 0, {Number: 65535}: 65535, {Number: 65536}: 0} {
		if got, err := ref.Resolve(ports); got != want || (err != nil) != (want == 0) {
			t.Errorf("%+v: got %d and %v, want %d", ref, got, err, want)
		}
	}
}
