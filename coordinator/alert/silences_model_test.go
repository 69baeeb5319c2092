package alert

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// silenceTick is enough time for a webhook to get the message about a change. Users act at even
// ticks, and silences end at odd ones.
const silenceTick = 5 * time.Second

// silencedAlert is the model of one alert, its silences, and what a webhook knows of it.
type silencedAlert struct {
	name           string
	firing, isSent bool
	// ends has the end of each silence, by its name. That includes the acknowledgement.
	ends map[string]time.Time
	// ack is the name of the last acknowledgement. hasNewAck is true until its message is due.
	ack       string
	hasNewAck bool
	// wasAudible is true if the alert fired without a silence at the last tick.
	wasAudible bool
}

// change makes one random change to the alert or to its silences.
func (m *silencedAlert) change(f *fixture, random *rand.Rand) {
	name := fmt.Sprint(m.name, random.IntN(2))
	end := time.Now().Add(time.Duration(1+2*random.IntN(4)) * silenceTick)
	put := func(s *silence.Silence) {
		s.UID = time.Now().String()
		s.Spec.EndTime = end
		m.ends[s.Name] = end
		f.write(store.Write{Key: silenceKey(s.Name), Value: s})
	}
	matchers := []silence.Matcher{{Name: "alertname", MatchType: silence.Equal, Value: m.name}}
	actions := []string{"fire", "fire", "end", "silence", "unsilence", "acknowledge", "wait"}
	action := actions[random.IntN(len(actions))]
	f.t.Logf("%s: %s %s, until %s", time.Now().Format(time.TimeOnly), action, name, end.Format(time.TimeOnly))
	switch {
	case action == "fire" && !m.firing:
		m.firing = true
		f.fire(m.name)
	case action == "end" && m.firing:
		m.firing = false
		delete(m.ends, m.ack)
		f.end(m.name)
	case action == "silence":
		put(&silence.Silence{Meta: spec.Meta{Name: name}, Spec: silence.Spec{Matchers: matchers}})
	case action == "unsilence":
		delete(m.ends, name)
		f.deleteSilence(name)
	case action == "acknowledge" && m.firing:
		alert := f.Select(f.t.Context(), "", matchers)[0]
		m.ack = silence.AcknowledgementName(alert.ID)
		m.hasNewAck = true
		put(silence.NewAcknowledgement(silence.Acknowledgement{AlertID: alert.ID}, alert.Labels, "alice", "", time.Now()))
	}
}

// due returns the messages that the webhook must get in the tick that begins now.
func (m *silencedAlert) due() (messages []string) {
	maps.DeleteFunc(m.ends, func(_ string, end time.Time) bool { return !end.After(time.Now()) })
	isAudible := m.firing && len(m.ends) == 0
	switch {
	case m.hasNewAck, isAudible && !m.wasAudible:
		messages = []string{m.name}
		m.isSent = true
	case m.isSent && !m.firing:
		messages = []string{m.name + " ended"}
		m.isSent = false
	}
	m.wasAudible = isAudible
	m.hasNewAck = false
	return messages
}

func TestEachSilenceLastsUntilItsOwnEndInEveryHistory(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			run(t, func(f *fixture) { playSilences(f, rand.New(rand.NewPCG(seed, 0)), seed%2 == 0) })
		})
	}
}

// playSilences compares a random history of two alerts with their models. If mayDelete is false,
// the store keeps ended silences.
func playSilences(f *fixture, random *rand.Rand, mayDelete bool) {
	f.cfg = Config{Webhooks: f.cfg.Webhooks}
	f.restart()
	f.faults.On(func(call storetest.Call) (fault storetest.Fault) {
		writesSilence := len(call.Txns) > 0 && call.Txns[0].Then[0].Key.Family == store.Silences
		if writesSilence && !mayDelete {
			fault.Refuse = errors.New("timeout")
		}
		return fault
	})
	a := &silencedAlert{name: "a", ends: map[string]time.Time{}}
	b := &silencedAlert{name: "b", ends: map[string]time.Time{}}
	for tick := range 200 {
		if tick%2 == 0 {
			a.change(f, random)
			b.change(f, random)
		}
		want := slices.Concat(a.due(), b.due())
		f.sleep(silenceTick - time.Second)
		if got := slices.Sorted(slices.Values(f.notifications("hook"))); !slices.Equal(got, want) {
			f.t.Fatalf("at %s: got %q, want %q", time.Now().Format(time.TimeOnly), got, want)
		}
		if mayDelete {
			f.wantSilences(len(a.ends) + len(b.ends))
		}
		if random.IntN(8) == 0 {
			f.t.Log("takeover")
			f.restart()
		}
		f.sleep(time.Second)
	}
}
