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

// errUndecided means that no assertion has failed, but one needs data that muster has not read.
var errUndecided = errors.New("an assertion is undecided")

// judgeJSON applies JSON assertions. It returns errUndecided only for a document with a
// jsonassert.Partial.
func (a *attempt) judgeJSON(assertions []*jsonassert.Assertion, document any) (err error) {
	for i := 0; i < len(assertions) && a.mayJudge(); i++ {
		judgment := assertions[i].Judge(document, jsonassert.Budget{Remains: a.mayJudge, Match: a.match})
		if judgment.Violation != "" {
			return failure(check.ReasonContent, "%s%s", judgment.Violation, a.evidence(judgment.Seen))
		}
		if judgment.Undecided {
			err = errUndecided
		}
	}
	return err
}
