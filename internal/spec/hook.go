package spec

import "time"

// Hook is what is done at a moment of a container's life; exactly one is set.
type Hook struct {
	// Exec runs a command in the container; $(NAME) is not expanded.
	Exec *ExecAction
	// HTTP sends a GET, to which any answer will do.
	HTTP *HTTPAction
	// Sleep waits.
	Sleep *SleepAction
}

// SleepAction waits.
type SleepAction struct {
	// Duration is at least 0 and at most the pod's grace period.
	Duration time.Duration
}

func (a *HTTPAction) setDefaults() {
	if a == nil {
		return
	}
	if a.Path == "" {
		a.Path = "/"
	}
	if a.Scheme == "" {
		a.Scheme = "HTTP"
	}
	if a.Protocol == ProtocolHTTP1 {
		a.Protocol = ""
	}
}
