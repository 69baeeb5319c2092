package rules

import (
	"maps"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// These annotations of an alert come from its check; see Alert.Annotations. The check's description
// gets another name, because an alert's "description" is its cause.
const (
	RunbookURL       = "runbook_url"
	CheckDescription = "check_description"
	DisplayName      = "display_name"
)

// guideOf returns the annotations that an alert takes from the checks of its targets. It has only
// those in which all checks agree.
func guideOf(targets []*verdict.Facts) map[string]string {
	shared := annotationsOf(targets[0].Check)
	for _, target := range targets[1:] {
		own := annotationsOf(target.Check)
		maps.DeleteFunc(shared, func(name, value string) bool { return own[name] != value })
	}
	return shared
}

func annotationsOf(c *check.Check) map[string]string {
	guide := check.GuideOf(c.Annotations)
	all := map[string]string{
		RunbookURL:       guide.RunbookURL,
		CheckDescription: guide.Description,
		DisplayName:      excerpt.OneLine(c.Annotations[spec.AnnotationDisplayName]),
	}
	maps.DeleteFunc(all, func(_, value string) bool { return value == "" })
	return all
}
