package receiver

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// These constants limit the parts of a message, in bytes. A name (maxName) and a reason (maxReason)
// together fit into one line of a mail, which may have 998 bytes.
const (
	maxTitle, maxName, maxPage = 100, 300, 300
	minReason, maxReason       = 200, 600
	// reserved is the room for the last line, which says how many alerts and targets are left out.
	reserved = 80
	// minHeadline is less than the length of any alert's first line.
	minHeadline = 10
)

// The urgencies of alerts, worst first.
const (
	critical = iota
	warning
	acknowledged
	ended
)

func urgencyOf(alert *rules.Alert) int {
	if !alert.Firing() && !isReport(alert) {
		return ended
	}
	if alert.Annotations[rules.AcknowledgedBy] != "" {
		return acknowledged
	}
	if slices.Contains([]string{rules.Warning, "info", "none"}, alert.Labels["severity"]) {
		return warning
	}
	return critical
}

// pastLead returns the words before the description of an alert that has ended. The description of
// a target's alert is its cause.
// Other descriptions also have effects, such as the pods that have moved.
func pastLead(alert *rules.Alert) string {
	if alert.Labels["check"] != "" || len(alert.Targets) > 0 {
		return ". The cause was"
	}
	return ". The alert said"
}

// isReport reports whether an alert is about a past event. Such an alert has already ended when it
// is first sent.
func isReport(alert *rules.Alert) bool { return alert.Unseen || isEvent(alert) }

// isEvent reports whether an alert is of a kind that always ends at once.
func isEvent(alert *rules.Alert) bool {
	name := alert.Labels["alertname"]
	return name == rules.MonitoringGap || name == rules.ClusterRestored
}

// newFirst sorts a new alert before one that the receiver already has.
func newFirst(a, b *rules.Alert) int {
	switch {
	case a.Unsilenced == b.Unsilenced:
		return 0
	case a.Unsilenced:
		return 1
	}
	return -1
}

// note is a message for people.
type note struct {
	// The field text is the body of the message. It can be understood without the title, and ends
	// with the link.
	title, text, link string
	urgency           int
	// to is the mail address or chat, if the URL lists them.
	to string
	// fixedPriority is the URL's parameter "priority".
	fixedPriority string
}

// titled returns the title and the text together, for a service that shows no titles.
func (n note) titled() string { return n.title + "\n" + n.text }

// priority selects the priority of the message. levels has the service's values for critical,
// warning and ended. A priority in the URL overrides them.
func (n note) priority(levels ...string) string {
	return cmp.Or(n.fixedPriority, levels[min(n.urgency, len(levels)-1)])
}

// part is a piece of a message. If not all parts fit, those with the lowest rank are kept.
type part struct {
	text string
	rank int
	// unit is "alerts" or "targets". If the part is left out, the message's last line counts it
	// under this word.
	unit string
	// headline is the first line of the alert to which this part belongs, or nil. The part is shown
	// only if its headline is.
	headline *part
	shown    bool
}

// compose writes a message of at most limit bytes, with the worst alerts first.
func compose(m Message, limit int, style style) note {
	alerts := slices.SortedFunc(slices.Values(m.Alerts), func(a, b *rules.Alert) int {
		// Sorting by name puts the alerts about checks first.
		return cmp.Or(urgencyOf(a)-urgencyOf(b), newFirst(a, b), cmp.Compare(a.Labels["alertname"], b.Labels["alertname"]),
			cmp.Compare(a.Annotations["summary"], b.Annotations["summary"]))
	})
	worst := alerts[0]
	n := note{title: titleOf(worst, m.Reminder), urgency: urgencyOf(worst), link: m.link(worst.Page)}
	// An acknowledgement needs no action, so it is as quiet as an end.
	if n.urgency == acknowledged {
		n.urgency = ended
	}
	if len(alerts) > 1 {
		n.title += " and more" + countOf(alerts, m.Reminder)
	}
	if len(alerts) > 1 || len(worst.Page) > maxPage {
		n.link = m.link("/")
	}

	// The message may be too short for all alerts, so each part gets a rank, and the parts with the
	// lowest ranks are kept. The first alert of each kind gets rank 0, the second rank 1, and so
	// on. So many alerts of one kind can't push out another kind. Details get higher ranks than
	// headlines, so they are left out first.
	var parts []*part
	turns := map[string]int{}
	missing := map[string]int{}
	alerts = joinByLastHop(alerts)
	reasonLimit := min(max(limit/3/len(alerts), minReason), maxReason)
	for _, alert := range alerts {
		kind := fmt.Sprint(alert.Labels["alertname"], alert.Firing())
		turn := turns[kind]
		turns[kind]++
		// The earlier alerts of this kind fill the message. An outage can have 100,000 more, so
		// only count them.
		if turn*minHeadline > limit {
			missing["alerts"]++
			missing["targets"] += len(targetParts(alert, nil, turn, style))
			continue
		}
		headline := &part{text: "\n" + takenBy(alert, style) + headlineOf(alert, m.Reminder || alert.Unsilenced), rank: turn, unit: "alerts"}
		details := style.reason(alert.Annotations["description"], reasonLimit)
		if details != "" && urgencyOf(alert) == ended {
			details = pastLead(alert) + details
		}
		if last := alert.Annotations[rules.LastFailure]; last != "" {
			details += "\nFailed runs: " + safeName(alert.Annotations[rules.FailedRuns]) + ". The last one" + style.reason(last, minReason)
		}
		details += "\n" + votesAndTimes(alert)
		parts = append(parts, headline, &part{text: details, rank: 1 + 4*turn, headline: headline})
		parts = append(parts, guideParts(alert, headline, 2+4*turn)...)
		parts = append(parts, targetParts(alert, headline, turn, style)...)
	}
	n.text = strings.TrimSpace(fit(parts, missing, limit-len(n.title+n.link)-reserved) + "\n" + n.link)
	return n
}

// targetParts returns a line for each target that an alert about a group names. Their ranks follow
// turn.
func targetParts(alert *rules.Alert, headline *part, turn int, style style) (parts []*part) {
	for _, list := range []string{"targets", "recovered"} {
		if len(alert.Targets) == 1 && list == "targets" { // the headline names the only target
			continue
		}
		rank := turn
		for line := range strings.Lines(alert.Annotations[list]) {
			rank++
			name, reason, _ := strings.Cut(line, ": ")
			text := "\n- " + safeName(name) + style.reason(reason, minReason)
			parts = append(parts, &part{text: text, rank: rank, unit: "targets", headline: headline})
		}
	}
	return parts
}

// minJoined is how many Down targets must be behind the same router before they share one line of a
// message.
// That router is the last one that answers on the path to these targets.
const minJoined = 3

// joinByLastHop merges the alerts about targets that are Down behind the same router into one
// alert. The merged alert takes the place of the first one.
func joinByLastHop(alerts []*rules.Alert) (joined []*rules.Alert) {
	groups := map[string][]*rules.Alert{}
	routerOf := func(alert *rules.Alert) string {
		if alert.Labels["alertname"] != rules.CheckDown || !alert.Firing() || urgencyOf(alert) == acknowledged || alert.Unsilenced {
			return ""
		}
		return alert.Annotations[rules.LastHop]
	}
	for _, alert := range alerts {
		groups[routerOf(alert)] = append(groups[routerOf(alert)], alert)
	}
	for _, alert := range alerts {
		router := routerOf(alert)
		switch group := groups[router]; {
		case router == "" || len(group) < minJoined:
			joined = append(joined, alert)
		case alert == group[0]:
			line := &rules.Alert{Labels: map[string]string{"alertname": rules.CheckDown}, StartsAt: alert.StartsAt}
			var checks []string
			for _, member := range group {
				checks = append(checks, "check/"+member.Labels["check"])
				line.StartsAt = spec.Earlier(line.StartsAt, member.StartsAt)
			}
			slices.Sort(checks)
			line.Annotations = map[string]string{
				"summary": fmt.Sprintf("%d targets are Down behind %s", len(group), router),
				"votes":   strings.Join(slices.Compact(checks), ", "), "description": alert.Annotations["description"],
			}
			joined = append(joined, line)
		}
	}
	return joined
}

// fit concatenates as many parts as fit into the size limit, which the parameter room gives in
// bytes.
// If fit leaves some parts out, it adds a line with their number. missing counts, by unit, what the
// caller has left out.
func fit(parts []*part, missing map[string]int, room int) (text string) {
	for _, p := range slices.SortedStableFunc(slices.Values(parts), func(a, b *part) int { return a.rank - b.rank }) {
		orphan := p.headline != nil && !p.headline.shown
		if orphan || len(p.text) > room {
			missing[p.unit]++
			continue
		}
		p.shown = true
		room -= len(p.text)
	}
	for _, p := range parts {
		if p.shown {
			text += p.text
		}
	}
	var counts []string
	for _, unit := range []string{"alerts", "targets"} {
		if missing[unit] > 0 {
			counts = append(counts, fmt.Sprint("and ", missing[unit], " more ", unit))
		}
	}
	if counts != nil {
		text += "\n" + strings.Join(counts, ", ") + `: see "muster get alerts"`
	}
	return text
}

func titleOf(alert *rules.Alert, reminder bool) string {
	title := cmp.Or(alert.Annotations["title"], alert.Labels["alertname"])
	switch {
	case reminder:
		title = "Reminder: " + title
	case alert.Unsilenced:
		title = "Still open: " + title
	case urgencyOf(alert) == acknowledged:
		title = "Acknowledged by " + alert.Annotations[rules.AcknowledgedBy] + ": " + title
	case alert.Unseen && !isEvent(alert):
		title += " (ended)"
	case urgencyOf(alert) != ended:
	case alert.Annotations["resolution"] == rules.NowUp && alert.Labels["check"] != "":
		title = "Up: " + check.TargetName(cmp.Or(alert.Annotations[rules.DisplayName], alert.Labels["check"]), alert.Node)
	default:
		title = "Ended: " + title
	}
	return excerpt.Truncate(safeName(title), maxTitle)
}

// countOf returns the end of a title, such as " (2 new, 1 resolved)". An alert that is over without
// a recovery counts as "ended".
func countOf(alerts []*rules.Alert, reminder bool) string {
	counts := map[int]int{}
	var stillOpen, resolved int
	for _, alert := range alerts {
		switch {
		case alert.Unsilenced:
			stillOpen++
		case hasRecovered(alert):
			resolved++
		default:
			counts[urgencyOf(alert)]++
		}
	}
	problems := counts[critical] + counts[warning]
	switch {
	case reminder:
		return fmt.Sprintf(" (%d problems)", len(alerts))
	case problems == len(alerts):
		return fmt.Sprintf(" (%d new problems)", problems)
	}
	var texts []string
	add := func(count int, state string) {
		if count > 0 {
			texts = append(texts, fmt.Sprint(count, " ", state))
		}
	}
	add(problems, "new")
	add(stillOpen, "still open")
	add(counts[acknowledged], "acknowledged")
	add(resolved, "resolved")
	add(counts[ended], "ended")
	return " (" + strings.Join(texts, ", ") + ")"
}

func hasRecovered(alert *rules.Alert) bool {
	return urgencyOf(alert) == ended && rules.IsRecovery(alert.Annotations["resolution"])
}

// takenBy returns the line that precedes an alert and says who has taken it, or that nobody has it
// any more. Otherwise it returns "".
func takenBy(alert *rules.Alert, style style) string {
	if alert.Unsilenced {
		return "Nobody has this now: its acknowledgement or silence has ended\n"
	}
	if urgencyOf(alert) != acknowledged {
		return ""
	}
	user := safeName(alert.Annotations[rules.AcknowledgedBy])
	return user + " has taken this" + style.reason(alert.Annotations[rules.AcknowledgedReason], minReason) + "\n"
}

// headlineOf returns the sentence that names an alert's subject and its state.
func headlineOf(alert *rules.Alert, reminder bool) string {
	name := alert.Labels["alertname"]
	resolution := safeName(alert.Annotations["resolution"])
	summary := safeName(alert.Annotations["summary"])
	length := display.Duration(cmp.Or(alert.EndsAt, time.Now()).Sub(alert.StartsAt))
	if name == rules.CheckDown || name == rules.CheckWarning {
		verdict := strings.TrimPrefix(name, "Check")
		switch target, check := check.TargetName(alert.Labels["instance"], alert.Node), alert.Labels["check"]; {
		case target == "": // joinByLastHop has merged several alerts, so there is no single target
		case reminder:
			return safeName(fmt.Sprintf("%s is still %s, for %s (check/%s)", target, verdict, length, check))
		// The target may have recovered before it was paused or removed, while the alert waited to
		// end. So only the start is known.
		case !alert.Firing() && !rules.IsRecovery(alert.Annotations["resolution"]):
			return safeName(fmt.Sprintf("%s is %s (check/%s), %s after it became %s", target, resolution, check, length, verdict))
		case alert.Unseen:
			return safeName(fmt.Sprintf("%s was %s for %s (check/%s), and is %s", target, verdict, length, check, resolution))
		case !alert.Firing():
			return safeName(fmt.Sprintf("%s is %s (check/%s), after %s %s", target, resolution, check, length, verdict))
		}
		return summary
	}
	switch {
	case reminder:
		return fmt.Sprintf("%s (%s, still firing, for %s)", summary, name, length)
	case alert.Unseen && !isEvent(alert):
		return fmt.Sprintf("%s (%s, %s after %s)", summary, name, resolution, length)
	case hasRecovered(alert):
		return fmt.Sprintf("Resolved: %s (%s, %s after %s)", summary, name, resolution, length)
	case urgencyOf(alert) == ended:
		return fmt.Sprintf("Ended: %s (%s, %s after %s)", summary, name, resolution, length)
	}
	return fmt.Sprintf("%s (%s)", summary, name)
}

func votesAndTimes(alert *rules.Alert) string {
	start := spec.FormatUTC(alert.StartsAt)
	if !alert.Firing() {
		return "from " + start + " to " + spec.FormatUTC(alert.EndsAt)
	}
	return strings.TrimPrefix(safeName(alert.Annotations["votes"])+", since "+start, ", ")
}

var (
	// markup matches the start of a mention, a tag or a Markdown link.
	markup = regexp.MustCompile(`[@<]|\]\(`)
	// address matches the parts of a text that a chat turns into a link: a scheme, a domain or an
	// IP address.
	address  = regexp.MustCompile(`[.:][\pL/]|\.\d+\.\d`)
	longWord = regexp.MustCompile(`(\S{160})\S+`)
)

// disarm puts a zero-width space after the first byte of each match. The text looks the same to a
// person, but a chat no longer treats the match as a link or a mention.
func disarm(syntax *regexp.Regexp, text string) string {
	return syntax.ReplaceAllStringFunc(text, func(match string) string { return match[:1] + "\u200b" + match[1:] })
}

func withoutMarkup(text string) string {
	return disarm(markup, strings.ReplaceAll(excerpt.OneLine(excerpt.Head(text, 4096)), "`", "'"))
}

// safeName removes markup from a text that names objects and targets, and limits its length. An
// admin has chosen those names, so a target's URL may stay a link.
func safeName(text string) string {
	return excerpt.Truncate(longWord.ReplaceAllString(withoutMarkup(text), "$1…"), maxName)
}

// style is the delimiter that is put before and after the cause of an alert, such as a backtick. It
// keeps the chat service from treating characters in the cause as formatting.
type style string

const (
	plain    style = ""
	markdown style = "`"
)

// reason prepares an untrusted text, which may quote a target, a pod or a node. It disables markup
// and links, and limits the length. The result begins with a colon, unless it is empty.
func (s style) reason(text string, limit int) string {
	text = excerpt.Truncate(disarm(address, withoutMarkup(text)), limit)
	if text == "" {
		return ""
	}
	return fmt.Sprint(": ", s, text, s)
}
