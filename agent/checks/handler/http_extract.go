package handler

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/jsonassert"
	"github.com/musterhq/muster/internal/model/check"
)

// maxExtracted limits the size of all values that the steps of one attempt extract, in bytes. A
// SAML response fits.
const maxExtracted = 128 << 10

// extraction is the compiled form of check.Extraction. For a header, selector and pattern are both
// nil.
type extraction struct {
	check.Extraction
	selector *jsonassert.Selector
	pattern  *regexp.Regexp
}

func compileExtractions(settings []check.Extraction) (compiled []extraction, err error) {
	for _, setting := range settings {
		e := extraction{Extraction: setting}
		switch {
		case e.JSON != "":
			e.selector, err = jsonassert.CompileSelector(e.JSON)
		case e.Regexp != "":
			e.pattern, err = regexp.Compile(e.Regexp)
		}
		if err != nil {
			return nil, fmt.Errorf("extract %s: %w", e.Name, err)
		}
		compiled = append(compiled, e)
	}
	return compiled, nil
}

// extractFromHeader sets the variables that come from the headers of the step's last response.
func (s *httpStep) extractFromHeader(a *attempt, header http.Header) error {
	for _, e := range s.extractions {
		if e.Header == "" {
			continue
		}
		value := header.Get(e.Header)
		if value == "" && a.result.Redirected {
			return failure(check.ReasonContent,
				"extract %s: the last response has no header %s; to read a redirect's, set followRedirects: false and validStatusCodes",
				e.Name, e.Header)
		}
		if err := a.flow.set(e.Name, value, "the header "+e.Header); err != nil {
			return err
		}
	}
	return nil
}

// judgeStepBody applies a step's assertions to a body, and then sets the variables that come from
// the body.
func (h *httpProbe) judgeStepBody(a *attempt, body bodyText) error {
	began := time.Now()
	defer func() { a.flow.judging += time.Since(began) }()
	if err := h.judgeBody(a, body); err != nil {
		return err
	}
	var fromJSON []extraction
	for _, e := range h.step.extractions {
		switch {
		case e.selector != nil:
			fromJSON = append(fromJSON, e)
		case e.pattern != nil:
			if err := a.extractMatch(e, body); err != nil {
				return err
			}
		}
	}
	if len(fromJSON) == 0 {
		return nil
	}
	return a.extractFromJSON(fromJSON, body)
}

func (a *attempt) extractMatch(e extraction, body bodyText) error {
	at, _ := a.search(e.pattern, body.text, (*regexp.Regexp).FindReaderSubmatchIndex)
	// If a match reaches the end of a body that is cut, the value may be only the first part of the
	// real one.
	reachesEnd := at == nil || at[1] == len(body.text)
	mayBeIncomplete := body.cut && reachesEnd
	mayBeHidden := at == nil && body.mayHide(e.Regexp)
	if mayBeIncomplete || mayBeHidden {
		return body.undecided("extract " + e.Name)
	}
	if len(at) > 2 {
		at = at[2:]
	}
	value := ""
	if at != nil && at[0] >= 0 {
		value = body.text[at[0]:at[1]]
	}
	return a.flow.set(e.Name, value, fmt.Sprintf("%#.100q in the body", e.Regexp))
}

// extractFromJSON parses the body once for all of the extractions. There must be at least one.
func (a *attempt) extractFromJSON(extractions []extraction, body bodyText) error {
	first := "extract " + extractions[0].Name
	if body.cut || body.opaque {
		return body.undecided(first)
	}
	isJSON := false
	err := a.withDocument(body.text, func(document any) (err error) {
		isJSON = true
		for i := 0; i < len(extractions) && err == nil && a.mayJudge(); i++ {
			e := extractions[i]
			err = a.flow.set(e.Name, e.selector.First(document), e.JSON+" in the JSON body")
		}
		return err
	})
	if err != nil && !isJSON {
		return failure(check.ReasonContent, "%s: %v", first, err)
	}
	return err
}

// set gives a variable its value. An empty value counts as missing. source says where the step has
// looked for it.
func (f *flow) set(name, value, source string) error {
	f.extracted += len(value)
	switch {
	case value == "":
		return failure(check.ReasonContent, "extract %s: found no value for %s", name, source)
	case f.extracted > maxExtracted:
		return errored("extract %s: the values of all steps are larger than muster's limit of %d KiB", name, maxExtracted>>10)
	}
	// The copy lets the garbage collector free the body.
	f.values[name] = strings.Clone(value)
	return nil
}
