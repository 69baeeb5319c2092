package alert

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// lastMessageTime limits the attempts of all leaders to send a last message. Users often remove
	// a receiver because it no longer works.
	lastMessageTime = 10 * time.Minute
	// deleteTimeout limits the write of DeleteReceiver.
	deleteTimeout = 10 * time.Second
)

// ListStore keeps the cluster's list of receivers. It is safe for concurrent use.
type ListStore interface {
	// Read returns a copy of the list. It does not block.
	Read() *receiverlist.List
	// Update stores a change, unless that fails. It may call change several times.
	Update(ctx context.Context, change func(*receiverlist.List) error) error
}

// DeleteReceiver stores the result of [receiverlist.List.Delete]. It needs Deps.List.
func (a *Alerter) DeleteReceiver(ctx context.Context, name string) error {
	// A change of the receivers ends the term, and so cancels ctx. The user must still learn that
	// the write has succeeded.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), deleteTimeout)
	defer cancel()
	return a.deps.List.Update(ctx, func(l *receiverlist.List) error { return l.Delete(name) })
}

// sendLastMessages tells the removed chats and mail addresses that they get no more alerts. Each
// removal begins a new term, so it reads the list only once.
func (a *Alerter) sendLastMessages(ctx context.Context) {
	deadline := a.now().Add(lastMessageTime)
	var list *receiverlist.List
	a.updateList(ctx, func(l *receiverlist.List) {
		list = l
		for _, m := range l.LastMessages {
			// Before a restore, the clock may have been ahead.
			if m.Deadline.IsZero() || m.Deadline.After(deadline) {
				m.Deadline = deadline
			}
		}
	})
	if ctx.Err() != nil {
		return
	}
	remaining := chatQueues(list.InUse(receiver.Notify)...)
	var senders sync.WaitGroup
	for _, m := range list.LastMessages {
		senders.Go(func() { a.sendLastMessage(ctx, m, remaining) })
	}
	senders.Wait()
}

// sendLastMessage sends to each address of one removed URL, unless a remaining receiver has the
// same address.
func (a *Alerter) sendLastMessage(ctx context.Context, m *receiverlist.LastMessage, remaining []*queue) {
	var senders sync.WaitGroup
	for _, q := range chatQueues(m.Setting) {
		stillUsed := slices.ContainsFunc(remaining, func(other *queue) bool { return other.Address == q.Address })
		if stillUsed || slices.Contains(m.Accepted, q.ID) {
			continue
		}
		senders.Go(func() {
			if a.sendUntil(ctx, q, lastMessage(q), m.Deadline) {
				a.updateList(ctx, func(l *receiverlist.List) { l.AcceptLastMessage(m.URL, q.ID) })
			}
		})
	}
	senders.Wait()
	a.updateList(ctx, func(l *receiverlist.List) { l.EndLastMessage(m.URL) })
}

func chatQueues(settings ...receiver.Setting) []*queue {
	var c Config
	for _, s := range settings {
		c.Add(s)
	}
	return c.queues()
}

// lastMessage returns the message for a removed receiver. Its readers may have left the team, so it
// names no alert and has no link.
func lastMessage(q *queue) receiver.Message {
	// URLs that look unrelated may have the same readers, as after a change of the mail server.
	const effect = "This is its last message. You get no more alerts, and no ends of earlier ones, unless another URL leads here."
	alert := rules.New("ReceiverRemoved", rules.Warning, time.Now(), "Receiver removed: "+q.Name,
		"This URL of the receiver "+q.Name+" was removed from muster", effect)
	return receiver.Message{Alerts: []*rules.Alert{alert}}
}

// sendUntil retries a last message until a steady time, and reports whether it was accepted.
func (a *Alerter) sendUntil(ctx context.Context, q *queue, message receiver.Message, deadline time.Time) bool {
	trying, cancel := context.WithTimeout(ctx, deadline.Sub(a.now()))
	defer cancel()
	var pause delivery.Pause
	for trying.Err() == nil {
		failure := a.sendOrRelay(trying, q, message)
		if failure == nil {
			return true
		}
		pause = delivery.Retry(failureOf(failure), pause.Backoff)
		wake.Sleep(trying, pause.Sleep+pause.UnlessChanged)
	}
	if ctx.Err() == nil {
		a.deps.Log.Warn("a removed receiver has not accepted its last message", "receiver", q.String())
	}
	return false
}

// updateList retries a change until it is stored, or ctx ends.
func (a *Alerter) updateList(ctx context.Context, change func(*receiverlist.List)) {
	for ctx.Err() == nil {
		err := a.deps.List.Update(ctx, func(l *receiverlist.List) error {
			change(l)
			return nil
		})
		if err == nil || ctx.Err() != nil {
			return
		}
		a.deps.Log.Warn("cannot store the list of receivers", "err", err)
		wake.Sleep(ctx, delivery.MaxRetry)
	}
}
