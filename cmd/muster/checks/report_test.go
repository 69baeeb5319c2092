package checks

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/report"
)

func TestEachFormatNamesTheTimeOfADependency(t *testing.T) {
	r := &report.Report{Checks: []*musterv1.CheckReport{{Name: "shop", DependencyDown: durationpb.New(125 * time.Second)}}}
	var csv, json strings.Builder
	if err := errors.Join(r.WriteCSV(&csv), r.WriteJSON(&json)); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ got, want string }{
		{fmt.Sprint(checkLines(r)), "2m5s without an answer while a dependency was down"},
		{fmt.Sprint(outageWarnings(r)), "2m5s of shop"},
		{csv.String(), ",dependency_down_seconds\n"},
		{csv.String(), ",125\n"},
		{json.String(), `"dependencyDownSeconds": 125,`},
	} {
		if !strings.Contains(c.got, c.want) {
			t.Errorf("want %q in %s", c.want, c.got)
		}
	}
}
