package action

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	neturl "net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"sigs.k8s.io/yaml"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

// errInvalidCheck means that the form has the reasons why its check is not valid.
var errInvalidCheck = errors.New("the check is not valid")

// newCheck returns the check that the form "Add check" describes, without defaults. It completes
// the form's URL and name.
func (a action) newCheck() (*musterv1.Check, error) {
	url := a.form.text("url")
	if url == "" {
		return nil, fieldError{"url", "Enter a URL, such as https://shop.example.com/"}
	}
	if !strings.Contains(url, "://") {
		url = "https://" + url
	}
	// The error of ParseTarget lists all schemes. Some of them need settings that the form lacks,
	// or the role editor.
	if parsed, err := neturl.Parse(url); err != nil || parsed.Opaque != "" || check.HandlerOf(url) == "" {
		return nil, fieldError{"url", "Enter a valid URL with https://, http://, tcp://, tls://, icmp://, grpc:// or grpcs://."}
	}
	target, err := check.ParseTarget(url)
	if err != nil {
		return nil, fieldError{"url", asSentence(err.Error())}
	}
	if target.Handler == check.HandlerPush {
		return nil, fieldError{"url", `A push:// check needs a token of its own. Create it with "muster create check".`}
	}
	a.form.Set("url", url)
	// The hidden field "derived" has the name that the page has suggested. That name follows the
	// URL until the visitor changes it.
	name := a.form.text("name")
	if name == "" || name == a.form.Get("derived") {
		name = a.nameFor(url, target.Host)
		a.form.Set("derived", name)
	}
	a.form.Set("name", name)
	c := &check.Check{Meta: spec.Meta{Namespace: "default", Name: name}, Spec: check.Spec{Targets: []string{url}}}
	// Admit adds the defaults. Convert the check before that, so that its manifest has only the
	// visitor's settings.
	pb := kind.Check.ToProto(c).(*musterv1.Check)
	_, violations := validation.SplitWarnings(kind.Check.Admit(c, manifest.AnyHost))
	for _, violation := range violations {
		a.form.addViolation(violation.Path, violation.Detail())
	}
	if len(violations) > 0 {
		return nil, errInvalidCheck
	}
	return pb, nil
}

// nameFor suggests a name for a check of the given URL, such as "shop-example-com". It adds a
// number if a check of another URL has that name.
func (a action) nameFor(url, host string) string {
	words := strings.NewReplacer(".", "-", "_", "-").Replace(strings.TrimPrefix(strings.ToLower(host), "www."))
	base := cmp.Or(display.LabelText(fmt.Sprintf("%.50s", words)), "check")
	taken := map[string]bool{}
	for c := range a.checks {
		if c.GetMeta().GetNamespace() == "default" && !hasOnlyTarget(c, url) {
			taken[c.GetMeta().GetName()] = true
		}
	}
	name := base
	for n := 2; taken[name]; n++ {
		name = fmt.Sprint(base, "-", n)
	}
	return name
}

func hasOnlyTarget(c *musterv1.Check, url string) bool {
	return slices.Equal(c.GetSpec().GetTargets(), []string{url})
}

func (a action) tryCheck(ctx context.Context) error {
	c, err := a.newCheck()
	if err != nil {
		return err
	}
	r, err := a.api.Checks.RunCheck(ctx, &musterv1.RunCheckRequest{Check: c})
	a.form.Results = r.GetResults()
	return err
}

func (a action) writeYAML(context.Context) error {
	c, err := a.newCheck()
	if err != nil {
		return err
	}
	encoded, err := kind.Check.Encode(c)
	if err != nil {
		return err
	}
	text, err := yaml.Marshal(manifest.WithoutServerFields(encoded))
	a.form.YAML = string(text)
	return err
}

// saveCheck creates the check. It never changes an existing one, but succeeds if that has the same
// URL.
func (a action) saveCheck(ctx context.Context) (*Change, error) {
	c, err := a.newCheck()
	if err != nil {
		return nil, err
	}
	name, url := c.GetMeta().GetName(), c.GetSpec().GetTargets()[0]
	_, err = a.api.Checks.CreateCheck(ctx, &musterv1.CreateCheckRequest{Check: c})
	if status.Code(err) == codes.AlreadyExists {
		var existing *musterv1.GetCheckResponse
		existing, err = a.api.Checks.GetCheck(ctx, &musterv1.GetCheckRequest{Name: name})
		if err == nil && !hasOnlyTarget(existing.GetCheck(), url) {
			err = fieldError{"name", "Another check has this name."}
		}
	}
	return &Change{Check: c}, err
}

// deleteCheck deletes the check that the visitor has seen. The UID protects a newer check with the
// same name.
func (a action) deleteCheck(ctx context.Context) (*Change, error) {
	meta := &musterv1.ObjectMeta{Namespace: a.form.Get("namespace"), Name: a.form.Get("check"), Uid: a.form.Get("uid")}
	_, err := a.api.Checks.DeleteCheck(ctx, &musterv1.DeleteCheckRequest{Namespace: meta.Namespace, Name: meta.Name, Uid: meta.Uid})
	if status.Code(err) == codes.NotFound {
		err = nil
	}
	return &Change{DeletedCheck: meta}, err
}
