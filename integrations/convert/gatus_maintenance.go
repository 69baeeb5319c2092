package convert

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	kyaml "sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
)

// maintenance returns a function that reads a maintenance window of Gatus and prints it as a
// Notice. A Notice is the object with which muster pauses checks during a maintenance. Equal
// windows share a Notice.
//
// For the window of one endpoint, pass the labels of that endpoint. The function adds a label to
// them, and the Notice selects that label.
// For the global window, pass nil, and the Notice selects all checks.
func (d *draft) maintenance(labels map[string]string) func(node) {
	return func(n node) {
		// Read the window into a separate draft, so that an error in the window does not drop the
		// endpoint's check. That check is still correct without the window, because a window does
		// not change whether a target is up or down.
		window := draft{shared: d.shared}
		enabled := true
		var start string
		var days []string
		var notice check.Notice
		s := &notice.Spec
		window.read(n, fields{"enabled": &enabled, "start": &start, "duration": &s.Duration, "timezone": &s.TimeZone, "every": &days})
		isEmpty := len(n.Content) == 0 && n.Alias == nil
		if !enabled || isEmpty {
			return
		}
		at, err := time.Parse("15:04", start)
		window.refuseIf(err != nil, n.path+".start", "want a time such as 23:00")
		for i, day := range days {
			days[i] = fmt.Sprintf("%.3s", day)
		}
		s.Schedule = fmt.Sprintf("%d %d * * %s", at.Minute(), at.Hour(), cmp.Or(strings.Join(days, ","), "*"))
		notice.Name = "maintenance"
		// A Notice must have a selector. This one matches all checks, except those to which the
		// user gives the label no-maintenance.
		selector := "!no-maintenance"
		if labels != nil {
			notice.Name += fmt.Sprintf("-%08x", crc32.ChecksumIEEE(fmt.Append(nil, s.Schedule, s.TimeZone, s.Duration)))
			selector = notice.Name
		}
		// Both forms of the selector are valid, so this cannot fail.
		s.Selector, _ = spec.ParseSelector(selector)
		for _, e := range manifest.NoticeForm.Check(new(notice), manifest.AnyHost) {
			window.refuseIf(!e.Warning, n.path, "left out: "+e.String())
		}
		if window.refused {
			return
		}
		if labels != nil {
			labels[notice.Name] = "true"
		}
		// Ignore the error, because a manifest can always be encoded.
		text, _ := kyaml.Marshal(manifest.NoticeForm.Encode(&notice))
		if !d.notices[notice.Name] {
			d.notices[notice.Name] = true
			d.output.WriteString("---\n" + string(text))
		}
	}
}
