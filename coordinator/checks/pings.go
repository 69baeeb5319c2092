package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxEvidence is the number of bytes that are kept from the end of a ping's body.
const maxEvidence = 256

// Evidence returns the end of a ping's body, which is often the job's log. It replaces the secret token in the text, because a log often
// contains the ping URL, and users with read-only access can see the result.
func Evidence(body []byte, token string) string {
	text := strings.ReplaceAll(string(body), token, "TOKEN")
	if len(text) > maxEvidence {
		text = "…" + text[len(text)-maxEvidence+len("…"):]
	}
	return strings.Clone(excerpt.OneLine(strings.ToValidUTF8(text, "")))
}

// TokenOf returns the hash (check.HashToken) of a push check's token. It returns "" if the check has no valid token.
func TokenOf(view *store.View, c *check.Check) string {
	if settings := c.Spec.Probe.Push; settings != nil {
		key := store.Key{Family: store.Secrets, Namespace: c.Namespace, Name: settings.SecretName}
		if secret, _, ok := store.Get[*spec.Secret](view, key); ok {
			return check.HashToken(string(secret.Data[check.SecretKeyToken]))
		}
	}
	return ""
}

// Ping applies a valid request, and waits until its effect is stored. It fails with store.ErrNotFound for an unknown token.
func (c *Checks) Ping(ctx context.Context, req *musterv1.PingCheckRequest) (err error) {
	ping := push.Ping{Start: req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_START, Message: Evidence(req.GetBody(), req.GetToken())}
	failure := "the job reported a failure"
	if req.GetExitCode() != 0 {
		failure = fmt.Sprint("exit status ", req.GetExitCode())
	}
	if req.GetExitCode() != 0 || req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_FAIL {
		ping.Failed = true
		ping.Message = strings.TrimSuffix(failure+": "+ping.Message, ": ")
	}
	ping.Time = time.Now().Add(-req.GetAge().AsDuration())
	c.Do(func(table *verdict.Table, now time.Time) {
		switch id, found := table.PushTarget(check.HashToken(req.GetToken())); {
		case req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_GAP:
			table.NotePingGap(push.Gap{From: ping.Time, To: now.Round(0)})
		case !found:
			err = fmt.Errorf("the token of a push check: %w", store.ErrNotFound)
		case req.GetSignal() != musterv1.PingSignal_PING_SIGNAL_LOG:
			if attempt := table.ObservePing(id, ping, now); attempt != nil {
				c.live.Publish(id, check.Result{Target: id.URL, Attempt: attempt})
			}
		}
	})
	if err != nil {
		return err
	}
	// Wait until the changed records of all push checks are stored. Pings that arrive together then share one commit.
	err = c.backlog.FlushSome(ctx, func(id verdict.TargetID) bool { return check.HandlerOf(id.URL) == check.HandlerPush })
	// If the store is full, still report success to the job. The ping has already been applied in
	// memory, and the verdict is computed from there.
	if errors.Is(err, store.ErrFull) {
		return nil
	}
	return err
}
