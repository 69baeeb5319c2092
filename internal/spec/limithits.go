package spec

// The reasons of the warning events that report that a pod has hit a limit. docs/pods.md lists the limits.
const (
	ReasonOOMKilled       = "OOMKilled"
	ReasonPIDLimitReached = "PIDLimitReached"
	ReasonLogThrottled    = "LogThrottled"
	ReasonDNSThrottled    = "DNSThrottled"
)

// IsLimitHit reports whether the event says that a pod has hit a limit.
func (e *Event) IsLimitHit() bool {
	return e.Reason == ReasonOOMKilled || e.Reason == ReasonPIDLimitReached || e.Reason == ReasonLogThrottled || e.Reason == ReasonDNSThrottled
}
