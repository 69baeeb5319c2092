package handler

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"regexp"
	"strconv"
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

var errLargeBodies = errored("the node is busy with the large bodies of other targets")

// assertions are the rules for the body of a response.
type assertions struct {
	forbidden, required []*regexp.Regexp
	json                []spec.JSONAssertion
}

func compileAssertions(h *spec.HTTPCheck) (assertions, error) {
	forbidden, err := compilePatterns(h.FailIfBodyMatchesRegexp)
	required, requiredErr := compilePatterns(h.FailIfBodyNotMatchesRegexp)
	return assertions{forbidden, required, h.JSON}, errors.Join(err, requiredErr)
}

func (s *assertions) judge(a *attempt, resp *http.Response) error {
	decoded, err := decode(resp)
	var body bytes.Buffer
	if err == nil {
		_, err = body.ReadFrom(io.LimitReader(decoded, smallBody))
	}
	if err == nil && body.Len() == smallBody {
		asked := time.Now()
		if !acquire(a.ctx, a.largeBodies) {
			return errLargeBodies
		}
		defer func() { <-a.largeBodies }()
		waited := time.Since(asked)
		if _, err = body.ReadFrom(io.LimitReader(decoded, maxBody-smallBody)); err != nil && waited > a.spec.Timeout/10 {
			return errLargeBodies // the target did not get its full time
		}
	}
	a.lap(&a.result.Phases.Transfer)
	if a.stopClock(); err != nil {
		return a.explain("body", err)
	}
	if !acquire(a.ctx, a.judges) {
		return errored("the node is busy with the assertions of other targets")
	}
	defer func() { <-a.judges }()
	return s.judgeBody(a, body.Bytes())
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

func (s *assertions) judgeBody(a *attempt, body []byte) error {
	subject := "the body"
	if len(body) == maxBody {
		subject = "the first MiB of the body"
	}
	start := func() string { return a.evidence(string(body[:min(len(body), 100)])) }
	for _, re := range s.forbidden {
		if re.Match(body) {
			return failure(spec.CheckContent, "%s matches %.100q", subject, re)
		}
	}
	for _, re := range s.required {
		if !re.Match(body) {
			return failure(spec.CheckContent, "%s does not match %.100q%s", subject, re, start())
		}
	}
	if len(s.json) == 0 {
		return nil
	}
	var document any
	if kjson.UnmarshalCaseSensitivePreserveInts(bytes.TrimPrefix(body, []byte("\ufeff")), &document) != nil {
		return failure(spec.CheckContent, "%s is not JSON%s", subject, start())
	}
	for _, want := range s.json {
		if err := a.judgeJSON(want, document); err != nil {
			return err
		}
	}
	return nil
}

// judgeJSON requires that the path selects at least one value, and that all selected values equal the wanted one.
func (a *attempt) judgeJSON(want spec.JSONAssertion, document any) error {
	path := jsonpath.New("") // it keeps state, so attempts can't share it
	if err := path.Parse(want.Template()); err != nil {
		return errored("the JSON path %s: %v", want.Path, err)
	}
	found, err := path.FindResults(document)
	if err != nil || len(found) == 0 || len(found[0]) == 0 {
		return failure(spec.CheckContent, "the JSON body has no %s", want.Path)
	}
	for _, v := range found[0] {
		var got any
		if v.IsValid() { // a null in a list is not
			got = v.Interface()
		}
		if want.Equals != nil && !sameValue(got, *want.Equals) {
			return failure(spec.CheckContent, "%s is not %.100q%s", want.Path, *want.Equals, a.evidence("it is "+jsonText(got)))
		}
	}
	return nil
}

// sameValue compares a JSON value with a text. It compares numbers by value, so 14.0 equals "14".
func sameValue(v any, text string) bool {
	number, err := strconv.ParseFloat(text, 64)
	if n, ok := v.(int64); ok && strings.ContainsAny(text, ".eE") {
		v = float64(n)
	}
	if f, ok := v.(float64); ok {
		return err == nil && f == number
	}
	return jsonText(v) == text
}

func jsonText(v any) string {
	switch v := v.(type) {
	case nil:
		return "null"
	case string:
		return v
	case bool:
		return strconv.FormatBool(v)
	case int64:
		return strconv.FormatInt(v, 10)
	case float64:
		return strconv.FormatFloat(v, 'g', -1, 64)
	}
	return "a list or an object"
}
