package check

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/validation"
)

// These annotations of a check are for the person who gets its alerts. They have the names that
// Prometheus' alerting rules use.
const (
	AnnotationDescription = "description"
	AnnotationRunbookURL  = "runbook_url"
)

// The limits of a Guide, in bytes. With them, a guide fits into a message of every receiver, and
// leaves room for the cause.
const (
	MaxDescription = 300
	MaxRunbookURL  = 500
)

// Guide is what the owner of a check tells the person who gets its alerts. Both fields may be
// empty.
type Guide struct {
	// Description is one line of plain text.
	Description string
	// RunbookURL has passed CheckRunbookURL.
	RunbookURL string
}

// GuideOf returns the guide in a check's annotations. It shortens a long description, and leaves
// out a URL that CheckRunbookURL refuses.
func GuideOf(annotations map[string]string) (g Guide) {
	g.Description = excerpt.Truncate(description(annotations), MaxDescription)
	if link := strings.TrimSpace(annotations[AnnotationRunbookURL]); link != "" && CheckRunbookURL(link) == "" {
		g.RunbookURL = link
	}
	return g
}

func description(annotations map[string]string) string {
	return excerpt.OneLine(strings.Join(strings.Fields(annotations[AnnotationDescription]), " "))
}

// CheckRunbookURL returns why a message can't link to the URL, or "" if it can.
func CheckRunbookURL(link string) string {
	if len(link) > MaxRunbookURL {
		return fmt.Sprintf("must have at most %d bytes", MaxRunbookURL)
	}
	u, err := url.Parse(link)
	if err != nil || u.Hostname() == "" || !slices.Contains([]string{"http", "https"}, u.Scheme) {
		return "must be an http:// or https:// URL"
	}
	if u.User != nil {
		return "must not have a user or a password"
	}
	// These characters end a link in the markup of a chat, or hide its real address.
	endsLink := func(r rune) bool { return !unicode.IsPrint(r) || strings.ContainsRune(" <>\"|\\`", r) }
	if strings.ContainsFunc(link, endsLink) {
		return "must have its spaces and special characters percent-encoded"
	}
	return ""
}

// validateGuide only warns. The two annotations are not in muster's own prefix, so other tools may
// have set them for their purposes.
func validateGuide(annotations map[string]string) (errs validation.List) {
	if len(description(annotations)) > MaxDescription {
		errs.Warn("metadata.annotations["+AnnotationDescription+"]", fmt.Sprintf("messages show only its first %d bytes", MaxDescription))
	}
	link := strings.TrimSpace(annotations[AnnotationRunbookURL])
	if why := CheckRunbookURL(link); link != "" && why != "" {
		errs.Warn("metadata.annotations["+AnnotationRunbookURL+"]", "messages leave it out: it "+why)
	}
	return errs
}
