package spec

// Capability says what the build of an agent or a coordinator can do. Each number includes all
// lower ones. Version 0.1.0 reports no number, and so has 0. The leader uses a new feature only
// when the servers that need it have reported its number.
type Capability int32

const (
	// CapabilityTunnel adds the settings pod-network and pod-access-from.
	CapabilityTunnel Capability = 1
	// CapabilityImports adds NodeImage.ImportedNames. It came with the same version.
	CapabilityImports Capability = 1
	// CapabilityCookies lets the steps of checks extract a cookie, or a part of a header.
	CapabilityCookies Capability = 2
	// CapabilityExitCodes adds the setting exec.exitCodes of checks.
	CapabilityExitCodes Capability = 2
	// CapabilityDatabaseSettings adds database.json and tlsConfig.certificateOnly to checks of
	// databases.
	CapabilityDatabaseSettings Capability = 2
	// CapabilityEphemeralNodes adds ephemeral tokens for the role node.
	CapabilityEphemeralNodes Capability = 2
	// OwnCapability is the number of this build.
	OwnCapability = CapabilityExitCodes
)
