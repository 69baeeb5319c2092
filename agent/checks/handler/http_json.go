package handler

import (
	"errors"
	"fmt"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
)

// compileJSON compiles the assertions whose field path in the manifest is at.
func compileJSON(at string, assertions []check.JSONAssertion) (compiled []*jsonassert.Assertion, err error) {
	for i, assertion := range assertions {
		next, errs := jsonassert.Compile(fmt.Sprintf("%s[%d]", at, i), assertion)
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

// judgeJSON applies JSON assertions, and returns the first violation. Without one, the judgment is
// undecided if any assertion is.
func (a *attempt) judgeJSON(assertions []*jsonassert.Assertion, document any) jsonassert.Judgment {
	undecided := false
	for i := 0; i < len(assertions) && a.mayJudge(); i++ {
		judgment := assertions[i].Judge(document, jsonassert.Budget{Remains: a.mayJudge, Match: a.match})
		if judgment.Violation != "" {
			return judgment
		}
		undecided = undecided || judgment.Undecided
	}
	return jsonassert.Judgment{Undecided: undecided}
}

// failureOf returns the failure for a judgment's violation, or nil if it has none.
func (a *attempt) failureOf(judgment jsonassert.Judgment) error {
	if judgment.Violation == "" {
		return nil
	}
	return failure(check.ReasonContent, "%s%s", judgment.Violation, a.evidence(judgment.Seen))
}
