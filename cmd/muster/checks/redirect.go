package checks

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/cmd/muster/cli/command"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// firstResults waits for the first verdict of a new check, and returns it as a text. It also
// returns the latest passing attempts.
func firstResults(ctx context.Context, c *object.Client, check *musterv1.Check) (verdict string, passed []*musterv1.CheckResult) {
	status := firstVerdict(ctx, c, check)
	verdict = verdictText(status)
	// The check is stored, so the command must succeed even if this request fails.
	targets, _, _ := object.ListAll[*musterv1.CheckTarget](ctx, c, kind.CheckTarget,
		kind.Request{Namespace: check.GetMeta().GetNamespace(), Name: check.GetMeta().GetName()})
	for _, t := range targets {
		for _, attempt := range display.PassingAttempts(t) {
			passed = append(passed, &musterv1.CheckResult{Target: t.GetTarget(), Attempt: attempt})
		}
	}
	// Any other verdict has a message, which names the redirect already.
	if len(targets) == 1 && status.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_UP {
		verdict += display.Redirect(targets[0].GetLast())
	}
	return verdict, passed
}

// warnOfLoginPages prints one warning for each target that has passed only by the status of what
// may be a login page.
func warnOfLoginPages(o *command.Options, results []*musterv1.CheckResult) {
	warned := map[string]bool{}
	for _, r := range results {
		warning := display.LoginPageWarning(r.GetTarget(), r.GetAttempt())
		if warning != "" && !warned[r.GetTarget()] {
			warned[r.GetTarget()] = true
			fmt.Fprintln(o.Env.Stderr, "warning:", warning)
		}
	}
}
