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
		if len(errs) > 0 { // an earlier build has stored the check
			return nil, errors.New(errs[0].String())
		}
		compiled = append(compiled, next)
	}
	return compiled, nil
}

// judgeJSON applies the JSON assertions to a complete body.
func (h *httpProbe) judgeJSON(a *attempt, body string) error {
	// Parsing takes many times the body's size in memory. Acquire fails only if mayJudge does too.
	if len(body) > smallBody && a.documents.Acquire(a.parent, 1) == nil {
		defer a.documents.Release(1)
	}
	if !a.mayJudge() {
		return nil
	}
	document, valid := jsonassert.Parse(body)
	if !valid {
		return failure(check.ReasonContent, "the body is not JSON%s", a.textEvidence(body))
	}
	for i := 0; i < len(h.json) && a.mayJudge(); i++ {
		if violation, seen := h.json[i].Judge(document, jsonassert.Budget{Remains: a.mayJudge, Match: a.match}); violation != "" {
			return failure(check.ReasonContent, "%s%s", violation, a.evidence(seen))
		}
	}
	return nil
}
