package check

// Version is the version of the check settings that the agent of this build understands. Raise
// Version when you add a setting that an older agent would ignore.
const Version = 2

// NeededVersion returns the lowest Version that an agent needs to understand all settings of the
// check.
// So far, each check needs the Version of 0.1.0. For a later setting, return its Version if the
// check uses that setting.
func (c *Check) NeededVersion() int32 { return 2 }
