package checks

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
)

// maxEvidence is the number of bytes that are kept from the end of a ping's body.
const maxEvidence = 256

// maxWriteWait limits how long a ping waits for its write. It is half of the time after which
// package ping gives up a call.
const maxWriteWait = time.Second

// Evidence returns the end of a ping's body, which is often the job's log. It replaces the secret
// token in the text, because a log often contains the ping URL, and users with read-only access can
// see the result.
func Evidence(body []byte, token string) string {
	text := strings.ReplaceAll(string(body), token, "TOKEN")
	if len(text) > maxEvidence {
		text = "…" + text[len(text)-maxEvidence+len("…"):]
	}
	return strings.Clone(excerpt.OneLine(strings.ToValidUTF8(text, "")))
}

// plainRunID matches the IDs of runs that are stored and shown unchanged.
var plainRunID = regexp.MustCompile(`^[\w.:-]{0,64}$`)

// RunID returns the form in which the ID of a run is stored and shown. A ping is never refused for
// its ID. So an ID that is long, has unusual characters or contains the secret token is replaced by
// its hash.
func RunID(id, token string) string {
	if plainRunID.MatchString(id) && !strings.Contains(id, token) {
		return id
	}
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(id)))
}

// ErrMethodNotAllowed means that a ping has an HTTP method that its check does not allow.
var ErrMethodNotAllowed = errors.New("method: the check's push.methods does not allow it")

// WhyNotAllowed returns the reason for refusing a ping because of its HTTP method.
func WhyNotAllowed(method string) string { return "push.methods does not allow " + method }

// TokenOf returns the hash (check.HashToken) of a push check's token. It returns "" if the check
// has no valid token.
func TokenOf(view *store.View, c *check.Check) string {
	if settings := c.Spec.Probe.Push; settings != nil {
		token, _ := secretValue(view, c.Namespace, settings.SecretName, check.SecretKeyToken)
		return check.HashToken(string(token))
	}
	return ""
}

// pingOf converts a request that arrives now.
func pingOf(req *musterv1.PingCheckRequest, now time.Time) push.Ping {
	ping := push.Ping{
		Time: now.Add(-req.GetAge().AsDuration()), Start: req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_START,
		Message: Evidence(req.GetBody(), req.GetToken()), RunID: RunID(req.GetRunId(), req.GetToken()), MaybeRepeated: req.GetMaybeRepeated(),
	}
	if req.GetDroppedAge() != nil {
		ping.DroppedSince = now.Add(-req.GetDroppedAge().AsDuration())
	}
	failure := "the job reported a failure"
	if req.GetExitCode() != 0 {
		failure = fmt.Sprint("exit status ", req.GetExitCode())
	}
	if req.GetExitCode() != 0 || req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_FAIL {
		ping.Failed = !ping.Start
		ping.Message = strings.TrimSuffix(failure+": "+ping.Message, ": ")
	}
	return ping
}

// Ping applies a valid request, and waits up to 1 s until its effect is stored. It does not wait
// while the job alternates between failure and success, because such a record is written only once
// a minute.
// It fails with store.ErrNotFound for an unknown token, or with ErrMethodNotAllowed.
func (c *Checks) Ping(ctx context.Context, req *musterv1.PingCheckRequest) (err error) {
	ping := pingOf(req, c.deps.Clock.Read().Steady())
	c.Do(func(table *verdict.Table, now time.Time) {
		// The clock may step before the lock is free, so the ping's times are converted only now.
		ping.Time = c.wallLocked(ping.Time)
		ping.DroppedSince = c.wallLocked(ping.DroppedSince)
		switch id, found := table.PushTarget(check.HashToken(req.GetToken())); {
		case req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_GAP:
			table.NotePingGap(push.Gap{From: ping.Time, To: now})
		case !found:
			err = fmt.Errorf("the token of a push check: %w", store.ErrNotFound)
		case req.GetMethod() != "" && !table.Check(id.Check).Spec.Probe.Push.Allows(req.GetMethod()):
			table.NoteRefusedPing(id, Evidence([]byte(WhyNotAllowed(req.GetMethod())), req.GetToken()), ping.Time, now)
			err = ErrMethodNotAllowed
		case req.GetSignal() == musterv1.PingSignal_PING_SIGNAL_REFUSED:
			table.NoteRefusedPing(id, ping.Message, ping.Time, now)
		case req.GetSignal() != musterv1.PingSignal_PING_SIGNAL_LOG:
			c.observePingLocked(id, ping, now)
		}
	})
	if err != nil {
		return err
	}
	return c.awaitPingWrites(ctx)
}

// awaitPingWrites waits until the changed records of all push checks are stored. Pings that arrive
// together then share one commit.
//
// A job's later pings queue behind one that is not confirmed, so a store that is full or hangs
// would make a healthy job Late. Verdicts and alerts need only the memory. So a ping is also
// confirmed without its write, provided that this coordinator still leads.
func (c *Checks) awaitPingWrites(ctx context.Context) error {
	if since := c.unstoredSince.Load(); since != nil && time.Since(*since) >= maxWriteWait {
		return c.deps.ConfirmTerm(ctx)
	}
	// Write in a goroutine, because the embedded etcd may ignore ctx while its disk hangs.
	written := make(chan error, 1)
	go func() { written <- c.backlog.FlushUrgent(ctx) }()
	select {
	case err := <-written:
		if errors.Is(err, store.ErrFull) {
			return nil
		}
		return err
	case <-time.After(maxWriteWait):
		return c.deps.ConfirmTerm(ctx)
	}
}

func (c *Checks) observePingLocked(id verdict.TargetID, ping push.Ping, now time.Time) {
	// A failure may begin an alert if it follows a quiet time, or the end of an alert. It must then
	// survive a takeover, so its write does not wait for the end of a pause.
	if ping.Failed {
		isRecent := func(failure check.RunFailure) bool { return now.Sub(c.wallLocked(failure.Time)) < flapPause }
		followsQuietTime := !slices.ContainsFunc(c.table.Record(id).LastPing.Failures, isRecent)
		followsAlert := c.table.TakeAlertEnd(id)
		if followsQuietTime || followsAlert {
			c.backlog.EndRestLocked(recordID{target: id})
		}
	}
	if attempt := c.table.ObservePing(id, ping, now); attempt != nil {
		c.live.Publish(id, check.Result{Target: id.URL, Attempt: attempt})
	}
}
