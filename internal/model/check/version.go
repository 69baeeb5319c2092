package check

import (
	"fmt"

	"github.com/musterhq/muster/internal/model/spec"
)

// Version is the version of the check settings that this build understands. Raise Version when you
// add a setting that an older server would ignore.
const Version = 3

// firstVersion is the Version of 0.1.0.
const firstVersion = 2

// NewSetting is a setting that 0.1.0 lacks.
type NewSetting struct {
	// Path names the field in a manifest.
	Path string
	// Version is the first Version with the setting.
	Version int32
	// Capability is the lowest capability of a coordinator that keeps the setting.
	Capability spec.Capability
}

// NewestSetting returns the setting of the check that needs the newest servers. It reports false if
// 0.1.0 understands the whole check.
func (c *Check) NewestSetting() (NewSetting, bool) {
	if exec := c.Spec.Probe.Exec; exec != nil && exec.ExitCodes == ExitCodesCommand {
		return NewSetting{Path: "spec.exec.exitCodes", Version: 3, Capability: spec.CapabilityExitCodes}, true
	}
	for i, step := range c.Spec.Probe.HTTPSteps {
		for j, e := range step.Extract {
			searchesHeader := e.Header != "" && e.Regexp != ""
			if e.Cookie != "" || searchesHeader {
				path := fmt.Sprintf("spec.http.steps[%d].extract[%d]", i, j)
				return NewSetting{Path: path, Version: 3, Capability: spec.CapabilityCookies}, true
			}
		}
	}
	database := c.Spec.Probe.Database
	if database != nil && len(database.JSON) > 0 {
		return NewSetting{Path: "spec.database.json", Version: 3, Capability: spec.CapabilityDatabaseSettings}, true
	}
	if tls := c.Spec.Probe.TLS; database != nil && tls != nil && tls.CertificateOnly {
		return NewSetting{Path: "spec.tlsConfig.certificateOnly", Version: 3, Capability: spec.CapabilityDatabaseSettings}, true
	}
	return NewSetting{}, false
}

// NeededVersion returns the lowest Version that an agent needs to understand all settings of the
// check.
func (c *Check) NeededVersion() int32 {
	if setting, ok := c.NewestSetting(); ok {
		return setting.Version
	}
	return firstVersion
}
