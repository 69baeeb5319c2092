package handler

import (
	"compress/gzip"
	"compress/zlib"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"time"

	"k8s.io/client-go/util/jsonpath"
	kjson "sigs.k8s.io/json"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// Assertions see the first maxBody bytes of a decoded body. Only maxLargeBodies attempts at a time may keep more than smallBody,
	// which limits the memory that endless bodies can take.
	maxBody, smallBody, maxLargeBodies = 1 << 20, 32 << 10, 64
)

// readBody reads the body and applies the assertions.
func (h *httpProbe) readBody(a *attempt, resp *http.Response) error {
	var body strings.Builder
	decoded, err := decode(resp)
	if err == nil {
		_, err = io.CopyBuffer(&body, io.LimitReader(decoded, smallBody), make([]byte, 4<<10))
	}
	if err == nil && body.Len() == smallBody {
		asked := time.Now()
		admitted := a.largeBodies.Acquire(a.ctx, 1) == nil
		waited := time.Since(asked)
		if admitted {
			defer a.largeBodies.Release(1)
			_, err = io.Copy(&body, io.LimitReader(decoded, maxBody-smallBody))
		}
		lackedTime := err != nil && waited > a.spec.Timeout/10
		if !admitted || lackedTime {
			return errored("the node is busy with the large bodies of other targets")
		}
		a.lapStart = a.lapStart.Add(waited)
		a.result.Duration = time.Since(a.result.Time) - waited
	}
	a.lap(&a.result.Phases.Transfer)
	a.stopClock()
	if err != nil {
		return a.explain("body", err)
	}
	return h.judgeBody(a, body.String())
}

// decode undoes the Content-Encoding. A target uses one if the check sends Accept-Encoding, and some use one unasked.
func decode(resp *http.Response) (io.Reader, error) {
	switch strings.ToLower(resp.Header.Get("Content-Encoding")) {
	case "gzip", "x-gzip":
		return gzip.NewReader(resp.Body)
	case "deflate":
		return zlib.NewReader(resp.Body)
	case "br", "zstd":
		return nil, errored("muster can decode only gzip and deflate: change the check's Accept-Encoding header")
	}
	return resp.Body, nil
}

func (h *httpProbe) judgeBody(a *attempt, body string) error {
	subject := "the body"
	if len(body) == maxBody {
		subject = "the first MiB of the body"
	}
	start := body[:min(len(body), 100)]
	for _, pattern := range h.forbidden {
		if a.match(pattern, body) {
			return failure(spec.CheckContent, "%s matches %#.100q", subject, pattern)
		}
	}
	for _, pattern := range h.required {
		if !a.match(pattern, body) {
			return failure(spec.CheckContent, "%s does not match %#.100q%s", subject, pattern, a.evidence(start))
		}
	}
	if len(h.JSON) == 0 {
		return nil
	}
	// Parsing takes many times the body's size in memory. Acquire fails only if mayJudge does too.
	if len(body) > smallBody && a.judges.Acquire(a.parent, 1) == nil {
		defer a.judges.Release(1)
	}
	var document any
	if a.mayJudge() && kjson.UnmarshalCaseSensitivePreserveInts([]byte(strings.TrimPrefix(body, "\ufeff")), &document) != nil {
		return failure(spec.CheckContent, "%s is not JSON%s", subject, a.evidence(start))
	}
	var err error
	for i := 0; i < len(h.JSON) && err == nil && a.mayJudge(); i++ {
		err = a.judgeJSON(h.JSON[i], document)
	}
	return err
}

// judgeJSON requires that the path selects at least one value, and that all selected values equal the wanted one.
func (a *attempt) judgeJSON(want spec.JSONAssertion, document any) error {
	path := jsonpath.New("").AllowMissingKeys(true) // as in kubectl, a filter skips the items that lack its field
	if err := path.Parse(want.Template()); err != nil {
		return errored("the JSON path %s: %v", want.Path, err)
	}
	if document == nil {
		return failure(spec.CheckContent, "the JSON body is null")
	}
	found, err := path.FindResults(document)
	if err != nil || len(found) == 0 || len(found[0]) == 0 {
		return failure(spec.CheckContent, "the JSON body has no %s", want.Path)
	}
	for _, v := range found[0] {
		if got := v.Interface(); want.Equals != nil && !sameValue(got, *want.Equals) {
			return failure(spec.CheckContent, "%s is not %.100q%s", want.Path, *want.Equals, a.evidence("it is "+jsonText(got)))
		}
	}
	return nil
}

// sameValue compares a JSON value with a text. It compares numbers by value, so 14.0 equals "14".
func sameValue(v any, text string) bool {
	var parsed any
	if _, isString := v.(string); !isString && kjson.UnmarshalCaseSensitivePreserveInts([]byte(text), &parsed) == nil {
		text = jsonText(parsed)
	}
	return jsonText(v) == text
}

// jsonText returns a string without quotes, and any other value as JSON.
func jsonText(v any) string {
	if s, ok := v.(string); ok {
		return s
	}
	text, _ := json.Marshal(v) // v comes from JSON
	return string(text)
}
