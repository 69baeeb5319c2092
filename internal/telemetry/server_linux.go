package telemetry

import (
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/datadir"
)

// ObserveServer registers the metrics that agents and coordinators have in common: version,
// certificate expiry and disk space.
func (m *Metrics) ObserveServer(certificate *identity.Holder, dataDir string) error {
	return m.Observe(Help{
		"muster_build_info": "Always 1. The label contains the server's version.",
		"muster_certificate_not_after_timestamp_seconds": "Unix time at which the server's certificate expires.",
		"muster_data_dir_size_bytes":                     "Size of the file system that contains the data directory.",
		"muster_data_dir_available_bytes":                "Space that non-root users can still use on the file system of the data directory.",
	}, func(report Report) {
		report("muster_build_info", 1, "version", m.version)
		if c := certificate.Get(); c != nil {
			report("muster_certificate_not_after_timestamp_seconds", float64(c.Leaf.NotAfter.Unix()))
		}
		if space, err := datadir.SpaceOf(dataDir); err == nil {
			report("muster_data_dir_size_bytes", float64(space.Bytes))
			report("muster_data_dir_available_bytes", float64(space.FreeBytes))
		}
	})
}
