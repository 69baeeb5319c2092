package api

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/reason"
)

func TestEveryReasonIsDocumentedAndInPackageClient(t *testing.T) {
	page, pageErr := os.ReadFile("../../docs/reference/api.md")
	constants, constantsErr := os.ReadFile("../../client/errors.go")
	if err := errors.Join(pageErr, constantsErr); err != nil {
		t.Fatal(err)
	}
	errs := []error{errors.New("unexpected"), invalid("name", "required")}
	for _, row := range errorTable {
		errs = append(errs, row.err)
	}
	forAgents, sent := regexp.MustCompile("Only agents receive .*").FindString(string(page)), map[string]bool{}
	for _, err := range errs {
		s := Status(err)
		r := reason.Of(s.Err())
		sent[r] = true
		if strings.Contains(forAgents, "`"+r+"`") {
			continue
		}
		if row := fmt.Sprintf("| `%s` | %s |", r, s.Code()); !strings.Contains(string(page), row) {
			t.Errorf("docs/reference/api.md has no row %s", row)
		}
		if !strings.Contains(string(constants), fmt.Sprintf("Reason = %q", r)) {
			t.Errorf("client/errors.go has no constant for %s", r)
		}
	}
	for _, m := range regexp.MustCompile("(?:\n\\| `|Reason = \")([A-Z_]+)[`\"]").FindAllStringSubmatch(string(page)+string(constants), -1) {
		if !sent[m[1]] {
			t.Errorf("the server never sends the reason %s", m[1])
		}
	}
}
