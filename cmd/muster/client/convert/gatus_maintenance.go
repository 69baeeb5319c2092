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

// maintenance returns the destination of a maintenance window of Gatus, which prints a Notice. labels are those of the window's
// endpoint, and get the key that the Notice selects. They are nil for the window of all endpoints. Equal windows share a Notice.
func (d *draft) maintenance(labels map[string]string) func(node) {
	return func(n node) {
		window := draft{shared: d.shared} // a window that is left out changes no verdict
		enabled := true
		var start string
		var days []string
		var notice check.Notice
		s := &notice.Spec
		window.read(n, fields{"enabled": &enabled, "start": &start, "duration": &s.Duration, "timezone": &s.TimeZone, "every": &days})
		if !enabled || len(n.Content) == 0 && n.Alias == nil {
			return
		}
		at, err := time.Parse("15:04", start)
		window.refuseIf(err != nil, n.path+".start", "want a time such as 23:00")
		for i, day := range days {
			days[i] = fmt.Sprintf("%.3s", day)
		}
		s.Schedule = fmt.Sprintf("%d %d * * %s", at.Minute(), at.Hour(), cmp.Or(strings.Join(days, ","), "*"))
		notice.Name = "maintenance"
		selector := "!no-maintenance" // a selector must not be empty
		if labels != nil {
			notice.Name += fmt.Sprintf("-%08x", crc32.ChecksumIEEE(fmt.Append(nil, s.Schedule, s.TimeZone, s.Duration)))
			selector = notice.Name
		}
		s.Selector, _ = spec.ParseSelector(selector) // it is valid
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
