package receiver

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/model/check"
)

func TestMessageHasTheGuideWithoutMarkupUntilTheAlertEnds(t *testing.T) {
	down := outages(1)[0]
	down.Annotations[rules.DisplayName] = "My Shop"
	down.Annotations[rules.CheckDescription] = "Ask @all <b>"
	down.Annotations[rules.RunbookURL] = "https://wiki.test/@all/[a](b)?c=d"
	const want = "\nAbout: Ask @\u200ball <\u200bb>\nRunbook: https://wiki.test/%40all/[a%5D(b)?c=d"
	for _, reminder := range []bool{false, true} {
		if got := compose(Message{Alerts: []*rules.Alert{down}, Reminder: reminder}, maxText, markdown).text; !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	up := compose(Message{Alerts: []*rules.Alert{down.Ended(rules.NowUp, time.Now())}}, maxText, markdown)
	if up.title != "Up: My Shop" || strings.Contains(up.text, "wiki.test") {
		t.Errorf("the end is %q", up.titled())
	}
}

func TestShortMessageKeepsTheCauseAndTheWholeRunbook(t *testing.T) {
	down := outages(1)[0]
	link := "https://wiki.test/" + strings.Repeat("a", check.MaxRunbookURL-18)
	down.Annotations[rules.RunbookURL] = link
	down.Annotations[rules.CheckDescription] = strings.Repeat("word ", check.MaxDescription/5)
	limit := services["pushover"].textLimit
	got := compose(Message{Alerts: []*rules.Alert{down}, ExternalURL: page}, limit, plain).titled()
	if len(got) > limit || !strings.Contains(got, link) || !strings.Contains(got, "got 503") {
		t.Errorf("%d bytes: %s", len(got), got)
	}
}
