// Package receiverlist decides which receivers a cluster has. Each coordinator names some in its
// settings, and the cluster has all of them. A receiver goes only when a user removes it:
//   - The last coordinator that named it starts without it.
//   - No coordinator names it, and the user deletes it.
package receiverlist

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/problems"
)

// Errors returned by List.Delete.
var (
	ErrNotFound = errors.New("not found")
	ErrInUse    = errors.New("is in the settings of a coordinator")
)

// List has the receivers of a cluster. It is stored as JSON, and contains secrets.
type List struct {
	// Entries are in the order in which they were added.
	Entries []*Entry `json:"Entries,omitempty"`
	// LastMessages has the removed URLs of chats and mail whose last message is still to be sent.
	LastMessages []*LastMessage `json:"LastMessages,omitempty"`
}

// Entry is one receiver.
type Entry struct {
	receiver.Setting
	// NamedBy has the names of the coordinators that name the receiver, by Coordinator.Directory.
	NamedBy map[string]string `json:"NamedBy,omitempty"`
	// Overridden means that version 0.1.0 has replaced the receiver by those of another
	// coordinator. The user may have wanted that, so the receiver gets nothing until a coordinator
	// adds it again.
	Overridden bool `json:"Overridden,omitempty"`
}

// Coordinators returns the sorted names of the coordinators that name the receiver.
func (e *Entry) Coordinators() []string { return slices.Sorted(maps.Values(e.NamedBy)) }

// LastMessage is the progress of the message that tells a receiver of its removal.
type LastMessage struct {
	receiver.Setting
	// Deadline ends the attempts. It is in steady time, and zero until a leader begins.
	Deadline time.Time `json:"Deadline,omitzero"`
	// Accepted has the receiver.Receiver.ID of each chat or mail address that has got the message.
	Accepted []string `json:"Accepted,omitempty"`
}

// Coordinator is a current member of the cluster.
type Coordinator struct {
	// Directory identifies the coordinator. A new one may have the Name of a deleted one.
	Directory, Name string
	// Receivers are those in its settings at its last start.
	Receivers []receiver.Setting
}

// New returns the first list of a cluster that has sent to the receivers inUse until now.
func New(inUse []receiver.Setting, coordinators []Coordinator) *List {
	l := &List{}
	l.Use(inUse...)
	l.Follow(coordinators)
	for _, e := range l.Entries {
		e.Overridden = !slices.Contains(inUse, e.Setting)
	}
	return l
}

// find returns the entry of a receiver, or nil.
func (l *List) find(s receiver.Setting) *Entry {
	for _, e := range l.Entries {
		if e.Setting == s {
			return e
		}
	}
	return nil
}

// InUse returns the receivers of one kind that get messages.
func (l *List) InUse(kind receiver.Kind) (settings []receiver.Setting) {
	for _, e := range l.Entries {
		if e.Kind == kind && !e.Overridden {
			settings = append(settings, e.Setting)
		}
	}
	return settings
}

// Use makes sure that these receivers get messages.
func (l *List) Use(settings ...receiver.Setting) {
	for _, s := range settings {
		if e := l.find(s); e != nil {
			e.Overridden = false
		} else {
			l.Entries = append(l.Entries, &Entry{Setting: s})
		}
	}
}

// Follow applies what the coordinators have added and removed since the previous call. The
// receivers of a coordinator that is missing stay.
func (l *List) Follow(coordinators []Coordinator) {
	for _, c := range coordinators {
		for _, s := range c.Receivers {
			if e := l.find(s); e == nil || e.NamedBy[c.Directory] == "" {
				l.Use(s)
			}
		}
	}
	for _, e := range slices.Clone(l.Entries) {
		before := e.NamedBy
		e.NamedBy = map[string]string{}
		unwanted := e.Overridden
		for _, c := range coordinators {
			if slices.Contains(c.Receivers, e.Setting) {
				e.NamedBy[c.Directory] = c.Name
			} else if before[c.Directory] != "" {
				unwanted = true
			}
		}
		if unwanted && len(e.NamedBy) == 0 {
			l.remove(e)
		}
	}
}

// Delete removes the receivers with this name that no coordinator names. If there is none, it fails
// with ErrInUse or ErrNotFound.
func (l *List) Delete(name string) error {
	deleted := false
	namedBy := map[string]string{}
	for _, e := range slices.Clone(l.Entries) {
		if e.Name != name {
			continue
		}
		maps.Copy(namedBy, e.NamedBy)
		if len(e.NamedBy) == 0 {
			l.remove(e)
			deleted = true
		}
	}
	switch {
	case deleted:
		return nil
	case len(namedBy) > 0:
		return fmt.Errorf("receiver %s %w (%s)", name, ErrInUse, strings.Join(slices.Sorted(maps.Values(namedBy)), ", "))
	}
	return fmt.Errorf("receiver %.63q: %w", name, ErrNotFound)
}

func (l *List) remove(e *Entry) {
	l.Entries = slices.DeleteFunc(l.Entries, func(other *Entry) bool { return other == e })
	if e.Kind == receiver.Notify && !e.Overridden {
		l.EndLastMessage(e.URL)
		l.LastMessages = append(l.LastMessages, &LastMessage{Setting: e.Setting})
	}
}

// AcceptLastMessage adds an ID to LastMessage.Accepted of a removed URL.
func (l *List) AcceptLastMessage(url, id string) {
	for _, m := range l.LastMessages {
		if m.URL == url {
			m.Accepted = append(m.Accepted, id)
		}
	}
}

// EndLastMessage forgets a removed URL.
func (l *List) EndLastMessage(url string) {
	l.LastMessages = slices.DeleteFunc(l.LastMessages, func(m *LastMessage) bool { return m.URL == url })
}

// Problems returns one problem for each overridden receiver.
func (l *List) Problems() (all []problems.Problem) {
	for _, e := range l.Entries {
		if !e.Overridden {
			continue
		}
		all = append(all, problems.Problem{
			Name: problems.ReceiverOverridden,
			// The hash is cut so short that it can't confirm a guess of the URL.
			Subject: fmt.Sprintf("%s/%s/%.6s", e.Kind, e.Name, receiver.ShortHash(e.URL)),
			Summary: fmt.Sprintf("a --%s URL of the receiver %s on %s is not used, because it was overridden before the upgrade",
				e.Kind, e.Name, strings.Join(e.Coordinators(), ", ")),
			Remedy: "remove it there and restart; if you want it, then add it again",
		})
	}
	return all
}
