package check

import "testing"

func TestFormWithoutALaterAssertionGetsAWarning(t *testing.T) {
	login := Step{Name: "login", URL: "/login", HTTP: HTTP{
		Method: "POST", Body: "a=b", Headers: []Header{{Name: "content-type", Value: "application/x-www-form-urlencoded"}},
	}}
	forToken := login
	forToken.Extract = []Extraction{{Name: "TOKEN", JSON: ".token"}}
	form := Step{Name: "form", URL: "/login", HTTP: HTTP{FailIfBodyNotMatchesRegexp: []string{"Sign in"}}}
	for name, c := range map[string]struct {
		steps    []Step
		target   *HTTP
		warnings int
	}{
		"no assertion":          {[]Step{login}, nil, 1},
		"an earlier assertion":  {[]Step{form, login}, nil, 1},
		"the target posts":      {[]Step{form}, &login.HTTP, 1},
		"a later assertion":     {[]Step{login}, &form.HTTP, 0},
		"no redirects":          {[]Step{login}, &HTTP{NoRedirects: true}, 0},
		"a token from the form": {[]Step{forToken}, nil, 0},
		"no form":               {[]Step{form}, nil, 0},
		"no flow":               {nil, &login.HTTP, 0},
	} {
		if got := validateHTTP("spec.http", &Probe{HTTPSteps: c.steps, HTTP: c.target}); got.HasErrors() || len(got) != c.warnings {
			t.Errorf("%s: got %v, want %d warnings", name, got, c.warnings)
		}
	}
}

func TestPatternForAHeaderNeedsANewAgent(t *testing.T) {
	var c Check
	c.Spec.Probe.HTTPSteps = []Step{{Extract: []Extraction{{Header: "Set-Cookie", Regexp: "a"}}}}
	if got := c.NeededVersion(); got != 3 {
		t.Errorf("got the version %d, want 3", got)
	}
}
