package cluster

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/telemetry/collectortest"
)

var (
	// exportersTable matches the generated table in docs/reference/monitoring.md. The group has its
	// rows.
	exportersTable = regexp.MustCompile(`\| metrics \| scrape \| OTLP \|\n\|---\|---\|---\|\n((?:\|.*\n)*)`)
	// sampleName matches the metrics that have a series. A family without one has only comments.
	sampleName = regexp.MustCompile(`(?m)^([a-z_]+?)(?:_bucket|_sum|_count)?[{ ]`)
	// familyPrefix matches the part of a name by which the table groups metrics.
	familyPrefix = regexp.MustCompile(`^(muster_check|[a-z]+)_`)
	// unitSuffix matches what OTLP leaves out of a name.
	unitSuffix = regexp.MustCompile(`_(seconds|bytes|total)$`)
)

// requireTableOfExporters checks that each metric of the servers reaches the collector, or that
// docs/reference/monitoring.md says that it doesn't. With UPDATE_GOLDEN=1, it writes that table
// instead.
func (c *Cluster) requireTableOfExporters(collector *collectortest.Collector, coordinator, agent string) {
	c.t.Helper()
	c.Apply(checkManifest("self", quickly, "tcp://"+c.Address(coordinator, "http")))
	c.Eventually(30*time.Second, "the check has a verdict", func() bool {
		return strings.Contains(c.scrapePath(coordinator, "/metrics/checks"), "\nprobe_success{")
	})
	paths := map[string]string{}
	for _, scraped := range [][2]string{{coordinator, "/metrics"}, {agent, "/metrics"}, {coordinator, "/metrics/checks"}} {
		c.scrapePath(scraped[0], scraped[1], collectortest.OpenMetrics)
		for _, m := range sampleName.FindAllStringSubmatch(c.scrapePath(scraped[0], scraped[1]), -1) {
			paths[m[1]] = scraped[1]
		}
	}
	// A prefix gets two rows if only some of its metrics are exported.
	observe := func() string {
		rows := map[string]bool{}
		for name, path := range paths {
			exported := "no"
			if collector.Metric(unitSuffix.ReplaceAllString(name, "")) != nil {
				exported = "yes"
			}
			rows[fmt.Sprintf("| `%s*` | `%s` | %s |\n", familyPrefix.FindString(name), path, exported)] = true
		}
		return strings.Join(slices.Sorted(maps.Keys(rows)), "")
	}
	page := repoFile(c.t, "docs/reference/monitoring.md")
	rows := exportersTable.FindStringSubmatchIndex(page)[2:]
	if os.Getenv("UPDATE_GOLDEN") != "" {
		time.Sleep(5 * time.Second) // for several exports
		c.noError(os.WriteFile(filepath.Join(root(), "docs/reference/monitoring.md"), []byte(page[:rows[0]]+observe()+page[rows[1]:]), 0o644))
		return
	}
	defer func() {
		if c.t.Failed() {
			c.t.Logf("the exporters have:\n%s", observe())
		}
	}()
	c.Eventually(30*time.Second, "the exporters match the table in docs/reference/monitoring.md", func() bool {
		return observe() == page[rows[0]:rows[1]]
	})
}
