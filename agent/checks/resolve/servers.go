package resolve

import (
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/internal/model/check"
)

// maxWatches limits the questions that continue in the background. Each has two sockets, and a dead
// server keeps them all in use.
const maxWatches = 128

// replyState says whether a lookup waits for a name server.
type replyState int

const (
	// ended means that the server has answered or has failed.
	ended replyState = iota
	// awaited means that the server has not responded, but may only be slow. No later server may
	// answer in its place.
	awaited
	// overdue means that the server has been silent for so long that a later server may answer in
	// its place.
	overdue
)

// reply is the result of a question. Without a fault, it is an answer, even if it has no addresses.
type reply struct {
	question
	state replyState
	start time.Time
	// isLate means that the shortest wait has passed without a response, so the history knows of
	// the wait.
	isLate bool
	answer Answer
	fault  *Fault
	// control is set if there is a fault, unless the access rules have denied the server.
	control *controlQuery
}

func (r reply) isAnswer() bool  { return r.state == ended && r.fault == nil }
func (r reply) isAwaited() bool { return r.state == awaited }
func (r reply) isPending() bool { return r.state != ended }

// replies has the replies for one name, in the order of the servers. It lacks the servers that were
// not asked.
type replies []reply

// answer returns the first answer, unless an earlier server is awaited.
func (rs replies) answer() (Answer, bool) {
	i := slices.IndexFunc(rs, reply.isAnswer)
	if i < 0 || slices.ContainsFunc(rs[:i], reply.isAwaited) {
		return Answer{}, false
	}
	return rs[i].answer, true
}

// lastCode returns the fault of the last server that has responded with an error code, or nil.
func (rs replies) lastCode() *Fault {
	for _, r := range slices.Backward(rs) {
		if r.fault != nil && r.fault.Reason == check.ReasonStatus {
			return r.fault
		}
	}
	return nil
}

// askServers asks the name servers for one name, in their order.
//
// The next server is asked when the previous one has failed or is overdue. It is also asked after a
// third of the remaining time, so that one attempt is enough to find two dead servers. askServers
// returns when there is an answer, when all servers have failed, or when the time is over. For a
// name that is only a guess of the search list, it also gives up on overdue servers.
func (l *lookup) askServers(ctx context.Context, name string) replies {
	servers := l.client.Servers
	isGuess := name != l.likeliest
	if len(servers) == 1 && !isGuess {
		// Fast path: there is no alternative to waiting.
		return replies{l.askServer(ctx, question{servers[0], name})}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	asked := make(replies, 0, len(servers))
	// Each goroutine fills its element of finished, and then sends the index.
	finished := make(replies, len(servers))
	done := make(chan int, len(servers))
	running := 0
	p := l.patienceFor(name)
	var askNextAt time.Time // The first server is due at once.
	// The first server is asked even if the time is over, so that there is always a reply with a
	// fault.
	for len(asked) == 0 || !isOver(ctx) {
		now := time.Now()
		wait := l.updateStates(asked, p, now)
		if _, ok := asked.answer(); ok {
			break
		}
		next := len(asked)
		needsNext := next < len(servers) && !slices.ContainsFunc(asked, reply.isAnswer)
		isNextDue := !now.Before(askNextAt) || !asked[next-1].isAwaited()
		if needsNext && isNextDue {
			q := question{servers[next], name}
			asked = append(asked, reply{question: q, state: awaited, start: now})
			askNextAt = now.Add(race.TimeLeft(ctx) / 3)
			running++
			go func() {
				finished[next] = l.askServer(ctx, q)
				done <- next
			}()
			continue
		}
		if needsNext {
			wait = min(wait, askNextAt.Sub(now))
		}
		givesUp := isGuess && !slices.ContainsFunc(asked, reply.isAwaited)
		if running == 0 || givesUp {
			break
		}
		select {
		case <-time.After(wait):
		case i := <-done:
			running--
			l.complete(ctx, &asked[i], finished[i])
		}
	}
	cancel()
	for range running {
		i := <-done
		l.complete(ctx, &asked[i], finished[i])
	}
	return asked
}

// patienceFor returns the times for one of the host's names. A dead server delays each of them, so
// the later names get shorter times.
func (l *lookup) patienceFor(name string) patience {
	p := patience{shortChance: l.headStart, longChance: l.budget / 3, attemptTimeout: l.Timeout, serverTimeout: l.serverTimeout}
	if name != l.names[0] {
		p.shortChance /= time.Duration(len(l.names))
		p.longChance /= time.Duration(len(l.names))
	}
	return p
}

// isOver reports whether ctx has ended. A socket can notice the deadline a moment before the
// context does.
func isOver(ctx context.Context) bool { return ctx.Err() != nil || race.TimeLeft(ctx) <= 0 }

// updateStates marks the replies that are overdue. It returns the time after which a state may
// change again.
func (l *lookup) updateStates(asked replies, p patience, now time.Time) time.Duration {
	wait := l.budget
	for i := range asked {
		r := &asked[i]
		if !r.isPending() {
			continue
		}
		// Most servers respond within the shortest wait, and then the history is not needed.
		end := r.start.Add(p.shortChance)
		r.isLate = !now.Before(end)
		if r.isLate {
			name, server := l.history.noteWait(r.question, r.start, now)
			end = p.end(name, server, r.start)
		}
		r.state = overdue
		if now.Before(end) {
			r.state = awaited
			wait = min(wait, end.Sub(now))
		}
	}
	return wait
}

// complete stores the result of askServer. If the end of ctx has interrupted the question, the
// reply keeps its state.
func (l *lookup) complete(ctx context.Context, r *reply, result reply) {
	isDenied := result.fault != nil && result.fault.Reason == check.ReasonDenied
	if result.fault != nil && !isDenied && isOver(ctx) {
		result.state = r.state
		if r.isLate {
			l.history.noteGiveUp(r.question, time.Now())
			l.watch(r.question)
		}
	}
	*r = result
}

// watch repeats a question in the background, and notes the reply. A server that is slow, or that
// has recovered, gets its place back in this way, although no lookup has waited long enough for it.
func (l *lookup) watch(q question) {
	if !l.watches.TryAcquire(1) {
		return
	}
	go func() {
		defer l.watches.Release(1)
		// The caller of a single attempt may cancel its context as soon as it has the result.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(l.Background), l.serverTimeout)
		defer cancel()
		_, _ = l.askOnce(ctx, q, l.secondRoute(q.server))
	}()
}

// secondRoute returns the route for a repeated question. No resolv.conf says whether a check's own
// server knows EDNS, and an old server may drop or reject such a query. So these servers get EDNS
// only at the first try.
func (l *lookup) secondRoute(server string) route {
	return route{server: check.ParseNameserver(server), edns: l.edns && !l.hasOwnServers()}
}

// bothTries has one value for each of the two tries that askServer passes to race.Run. The value
// true marks the second try.
var bothTries = []bool{false, true}

// askServer asks one name server for one name.
//
// A packet may be lost, so a second try begins when the first try has failed or has used a third of
// the remaining time. A test query for a random name (controlQuery) runs together with the second
// try.
func (l *lookup) askServer(ctx context.Context, q question) reply {
	to := route{server: check.ParseNameserver(q.server), edns: l.edns}
	if l.hasOwnServers() {
		if denial := l.Network.CheckAccess(to.server.Addr()); denial != nil {
			return reply{question: q, fault: denial}
		}
	}
	var control *controlQuery
	best := race.Run(ctx, bothTries, race.TimeLeft(ctx)/3, func(ctx context.Context, isSecond bool) (Answer, *Fault) {
		if !isSecond {
			return l.askOnce(ctx, q, to)
		}
		control = l.startControl(q.server)
		return l.askOnce(ctx, q, l.secondRoute(q.server))
	})
	return reply{question: q, answer: best.Value, fault: best.Fault, control: control}
}

// askOnce makes one try, and notes its result in the history.
func (l *lookup) askOnce(ctx context.Context, q question, to route) (Answer, *Fault) {
	start := time.Now()
	answer, fault := l.askFamilies(ctx, to, q.name)
	l.history.noteReply(q, fault, start, time.Now())
	return answer, fault
}
