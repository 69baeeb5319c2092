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

// maxEvidence limits the end of a ping's body that is kept, in bytes.
const maxEvidence = 256

// Evidence returns the end of a ping's body, which viewers may see. It hides the token, because a job's log often contains the ping URL.
func Evidence(body []byte, token string) string {
	text := strings.ReplaceAll(string(body), token, "TOKEN")
	if len(text) > maxEvidence {
		text = "…" + text[len(text)-maxEvidence+len("…"):]
	}
	return strings.Clone(excerpt.OneLine(strings.ToValidUTF8(text, "")))
}

// TokenOf returns check.HashToken of a check's token. It is empty if the check has no valid one.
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
	// Pings that arrive together share a commit.
	err = c.backlog.FlushSome(ctx, func(id verdict.TargetID) bool { return check.HandlerOf(id.URL) == check.HandlerPush })
	// A full store is no error for the job. The ping has its effect in memory, as votes do.
	if errors.Is(err, store.ErrFull) {
		return nil
	}
	return err
}
