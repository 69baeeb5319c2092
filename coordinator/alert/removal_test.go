package alert

import (
	"context"
	"encoding/json"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/receiverlist"
)

// memoryList is a ListStore.
type memoryList struct {
	mu   sync.Mutex
	data []byte
}

func (m *memoryList) Read() (list *receiverlist.List) {
	_ = m.Update(context.Background(), func(l *receiverlist.List) error {
		list = l
		return nil
	})
	return list
}

func (m *memoryList) Update(_ context.Context, change func(*receiverlist.List) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	var list receiverlist.List
	_ = json.Unmarshal(m.data, &list) // fails before the first write
	err := change(&list)
	m.data, _ = json.Marshal(list)
	return err
}

// restartWithChats restarts the only coordinator with these values of --notify.
func (f *fixture) restartWithChats(chats ...string) {
	f.stop()
	if f.deps.List == nil {
		f.deps.List = &memoryList{}
	}
	only := receiverlist.Coordinator{Directory: "1", Name: "m1"}
	for _, chat := range chats {
		only.Receivers = append(only.Receivers, receiver.NewSetting(receiver.Notify, chat))
	}
	_ = f.deps.List.Update(f.t.Context(), func(l *receiverlist.List) error {
		l.Follow([]receiverlist.Coordinator{only})
		return nil
	})
	f.cfg.Chats = chats
	f.restart()
	f.sleep(time.Minute)
}

func TestRemovedChatGetsOneLastMessageWithoutDetailsEvenAfterATakeover(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.ExternalURL = "http://page.test"
		f.fire("shop")
		f.restartWithChats("generic+http://chat/")
		f.take("chat")

		f.on("chat", status(503))
		f.restartWithChats("generic+http://new/")
		if got := f.take("new"); len(got) != 1 || !strings.Contains(got[0].body, "shop") {
			t.Errorf("the new chat got %v, want the firing alert", got)
		}
		f.stop()
		f.on("chat", nil)
		for range 2 {
			f.restartWithChats("generic+http://new/")
		}
		got := f.take("chat")
		if len(got) != 1 {
			t.Fatalf("got %v, want one message", got)
		}
		if text := got[0].body; !strings.Contains(text, "no more alerts") || strings.Contains(text, "shop") || strings.Contains(text, "page") {
			t.Errorf("got %q", text)
		}
	})
}

func TestTakeoversDoNotExtendTheAttemptsOfALastMessage(t *testing.T) {
	for _, broken := range []handler{status(503), hang} {
		run(t, func(f *fixture) {
			f.restartWithChats("generic+http://chat/")
			f.on("chat", broken)
			for range lastMessageTime / time.Minute {
				f.restartWithChats()
			}
			during := f.on("chat", nil)
			f.restartWithChats()
			after := f.on("chat", nil)
			if left := f.deps.List.Read().LastMessages; during < 2 || after > 0 || len(left) > 0 {
				t.Errorf("%d attempts in time, %d later, and %d URLs are still stored", during, after, len(left))
			}
		})
	}
}

func TestOnlyAnAddressThatLosesItsAlertsGetsALastMessage(t *testing.T) {
	for _, change := range []struct {
		from, to string
		want     int
	}{
		{"generic+http://chat/", "ops=generic+http://chat/", 0},
		{"generic+http://chat/?token=1", "generic+http://chat/?token=2", 0},
		{"generic+http://chat/?room=1", "generic+http://chat/?room=2", 1},
		{"generic+http://chat/1", "generic+http://chat/2", 1},
		{"ifttt://KEY?events=a,b", "ifttt://KEY?events=a,b,c", 0},
		{"ifttt://KEY?events=a,b,c", "ifttt://KEY?events=b", 2},
	} {
		run(t, func(f *fixture) {
			f.restartWithChats(change.from)
			f.restartWithChats(change.to)
			if got := len(f.take("chat")) + len(f.take("maker.ifttt.com")); got != change.want {
				t.Errorf("%+v: got %d messages", change, got)
			}
		})
	}
}

func TestFailingAddressDoesNotRepeatTheLastMessageOfAnother(t *testing.T) {
	run(t, func(f *fixture) {
		f.restartWithChats("ifttt://KEY?events=a,b")
		var first sync.Once
		f.on("maker.ifttt.com", func(r request) (*http.Response, error) {
			code := 503
			first.Do(func() { code = 200 })
			return status(code)(r)
		})
		f.restartWithChats()
		f.stop()
		f.on("maker.ifttt.com", nil)
		f.restartWithChats()
		if got := len(f.take("maker.ifttt.com")); got != 2 {
			t.Errorf("two addresses got %d messages", got)
		}
	})
}
