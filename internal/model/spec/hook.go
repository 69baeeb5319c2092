package spec

import (
	"cmp"
	"time"
)

// Hook is a postStart or preStop lifecycle hook. Exactly one field is set.
type Hook struct {
	// Exec runs a command in the container; $(NAME) is not expanded.
	Exec *ExecAction `json:"Exec"`
	// HTTP sends a GET request. Any response counts as success.
	HTTP  *HTTPAction  `json:"HTTP"`
	Sleep *SleepAction `json:"Sleep"`
}

// SleepAction is a hook that waits for a fixed time.
type SleepAction struct {
	// Duration is at least 0 and at most the pod's grace period.
	Duration time.Duration `json:"Duration"`
}

func (a *HTTPAction) setDefaults() {
	if a == nil {
		return
	}
	a.Path = cmp.Or(a.Path, "/")
	a.Scheme = cmp.Or(a.Scheme, "HTTP")
	if a.Protocol == ProtocolHTTP1 {
		a.Protocol = ""
	}
}
