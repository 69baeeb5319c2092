package receiver

import (
	"strings"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

// escapeLink percent-encodes the parts of a URL that a chat could take for a mention or for a
// Markdown link. A zero-width space, as in disarm, would break the URL.
var escapeLink = strings.NewReplacer("@", "%40", "](", "%5D(").Replace

// guideParts returns the lines with the runbook and the description of an alert's check. An ended
// alert needs neither.
func guideParts(alert *rules.Alert, headline *part, rank int) (parts []*part) {
	if urgencyOf(alert) == ended {
		return nil
	}
	// If there is room for only one of the lines, the runbook is more useful.
	if text := safeName(alert.Annotations[rules.CheckDescription]); text != "" {
		parts = append(parts, &part{text: "\nAbout: " + text, rank: rank + 1, headline: headline})
	}
	if link := alert.Annotations[rules.RunbookURL]; link != "" {
		parts = append(parts, &part{text: "\nRunbook: " + escapeLink(link), rank: rank, headline: headline})
	}
	return parts
}
