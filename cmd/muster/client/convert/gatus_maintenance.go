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

// maintenance returns the destination for a maintenance window of Gatus. The destination prints a Notice. Equal windows share a
// Notice.
//
// For the window of one endpoint, labels are the labels of that endpoint. The destination adds a label to them, which the Notice
// selects. For the global window, labels is nil, and the Notice selects all checks.
func (d *draft) maintenance(labels map[string]string) func(node) {
	return func(n node) {
		// The window has its own draft. If it can't be translated, the endpoint's check is still printed, because a window changes no
		// verdict.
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
		// A Notice must have a selector. This one matches all checks, except those to which the user gives the label no-maintenance.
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
		text, _ := kyaml.Marshal(manifest.NoticeForm.Encode(&notice)) // a manifest can always be encoded
		if key := "notice/" + notice.Name; d.names[key] == 0 {
			d.names[key]++
			d.output.WriteString("---\n" + string(text))
		}
	}
}
