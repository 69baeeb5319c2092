package handler

import (
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
)

func compileJSON(assertions []check.JSONAssertion) (compiled []*jsonassert.Assertion, err error) {
	for i, assertion := range assertions {
		next, errs := jsonassert.Compile(fmt.Sprintf("spec.http.json[%d]", i), assertion)
		// The API refuses an assertion that does not compile. But the check may have been stored
		// when the rules were less strict.
		if len(errs) > 0 {
			return nil, errors.New(errs[0].String())
		}
		compiled = append(compiled, next)
	}
	return compiled, nil
}

// withDocument parses a complete body as JSON, and returns the result of use. If the attempt has no
// time left, it only sets a.overrun.
func (a *attempt) withDocument(body string, use func(document any) error) error {
	// Parsing takes many times the body's size in memory, so only a few large bodies are parsed at
	// once. Acquire fails only if the caller has canceled the attempt. In that case mayJudge below
	// returns false, and the body is not parsed.
	if len(body) > smallBody {
		if err := a.documents.Acquire(a.parent, 1); err == nil {
			defer a.documents.Release(1)
		}
	}
	if !a.mayJudge() {
		return nil
	}
	document, valid := jsonassert.Parse(body)
	if !valid {
		return failure(check.ReasonContent, "the body is not JSON%s", a.textEvidence(body))
	}
	return use(document)
}

// judgeJSON applies the JSON assertions.
func (h *httpProbe) judgeJSON(a *attempt, document any) error {
	for i := 0; i < len(h.json) && a.mayJudge(); i++ {
		if violation, seen := h.json[i].Judge(document, jsonassert.Budget{Remains: a.mayJudge, Match: a.match}); violation != "" {
			return failure(check.ReasonContent, "%s%s", violation, a.evidence(seen))
		}
	}
	return nil
}
