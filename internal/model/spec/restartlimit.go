package spec

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// AnnotationRestartLimit configures a Deployment's restart limiter, which keeps liveness probes
// from restarting too many pods at once. The value is "off" or a list of optional settings. The
// defaults are:
//
//	share=50% window=60s min=3 release-after=10m
const AnnotationRestartLimit = "muster.dev/restart-limit"

// RestartLimit configures the restart limiter, which defers liveness restarts when too many pods of
// a Deployment fail together.
type RestartLimit struct {
	// Off disables the limiter.
	Off bool
	// Share is the percentage of the Deployment's pods that may restart within Window, from 1
	// to 99. The default is 50. The resulting number of pods is rounded down.
	Share int
	// Window is the period over which restarts are counted. It is between 1 s and 1 h, and defaults
	// to 1 min.
	Window time.Duration
	// Min is the smallest replica count to which the limiter applies. It is between 3 and 10000,
	// and defaults to 3.
	Min int32
	// ReleaseAfter is how long the limiter makes restarts wait. After that time, the waiting
	// restarts proceed one by one. ReleaseAfter is between 1 s and 24 h, and defaults to 10 min.
	ReleaseAfter time.Duration
}

// DefaultRestartLimit returns the settings for a Deployment without AnnotationRestartLimit.
func DefaultRestartLimit() RestartLimit {
	return RestartLimit{Share: 50, Window: time.Minute, Min: 3, ReleaseAfter: 10 * time.Minute}
}

// ParseRestartLimit parses the value of AnnotationRestartLimit.
func ParseRestartLimit(text string) (RestartLimit, error) {
	g := DefaultRestartLimit()
	if strings.TrimSpace(text) == "off" {
		g.Off = true
		return g, nil
	}
	seen := map[string]bool{}
	for setting := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(setting, "=")
		if seen[key] {
			return g, fmt.Errorf("%s is set twice", key)
		}
		seen[key] = true
		var err error
		switch key {
		case "share":
			number, percent := strings.CutSuffix(value, "%")
			if g.Share, err = strconv.Atoi(number); err != nil || !percent || g.Share < 1 || g.Share > 99 {
				return g, fmt.Errorf("%q: share must be 1%% to 99%%, such as share=50%%", setting)
			}
		case "window":
			if g.Window, err = time.ParseDuration(value); err != nil || g.Window < time.Second || g.Window > time.Hour {
				return g, fmt.Errorf("%q: window must be 1s to 1h, such as window=60s", setting)
			}
		case "min":
			n, err := strconv.ParseInt(value, 10, 32)
			if err != nil || n < 3 || n > maxReplicas {
				return g, fmt.Errorf("%q: min must be 3 to %d, such as min=3", setting, maxReplicas)
			}
			g.Min = int32(n)
		case "release-after":
			if g.ReleaseAfter, err = time.ParseDuration(value); err != nil || g.ReleaseAfter < time.Second || g.ReleaseAfter > 24*time.Hour {
				return g, fmt.Errorf("%q: release-after must be 1s to 24h, such as release-after=10m", setting)
			}
		default:
			return g, fmt.Errorf(`%q: must be "off", or any of share=50%% window=60s min=3 release-after=10m`, setting)
		}
	}
	if len(seen) == 0 {
		return g, fmt.Errorf(`must be "off", or any of share=50%% window=60s min=3 release-after=10m`)
	}
	return g, nil
}

// RestartLimit returns the Deployment's settings for the restart limiter, and reports whether the
// limiter applies. It does not apply if it is turned off, or if the Deployment has too few replicas
// or is being deleted. An invalid AnnotationRestartLimit yields the default settings.
func (d *Deployment) RestartLimit() (g RestartLimit, on bool) {
	g = DefaultRestartLimit()
	if text, ok := d.Annotations[AnnotationRestartLimit]; ok {
		if parsed, err := ParseRestartLimit(text); err == nil {
			g = parsed
		}
	}
	return g, !g.Off && d.Spec.Replicas >= g.Min && !d.Deleting()
}

// RestartPermit tells an agent whether it may restart a pod whose liveness probe fails. The
// coordinator's restart limiter sends it, so that not too many pods of a Deployment restart at
// once. Epoch identifies the pod's assignment to the agent's node.
type RestartPermit struct {
	UID   string
	Epoch int64
	// Allowed means that the agent may restart the pod after a liveness failure without waiting for
	// the coordinator.
	Allowed bool
	// Version increases whenever Allowed changes.
	Version uint64
	// Limiting means that the limiter is deferring restarts, because too many pods of the
	// Deployment are failing. If Limiting is false, the coordinator usually allows a restart as
	// soon as the agent asks.
	Limiting bool
	// ReleaseAfter is how long the limiter makes restarts wait. It is a copy of the Deployment's
	// RestartLimit.ReleaseAfter.
	ReleaseAfter time.Duration
}

// RestartReport tells the coordinator about the liveness failures and restarts of one pod. The
// coordinator uses these reports from the agents to limit how many pods of a Deployment restart at
// once. Epoch identifies the pod's assignment to the agent's node.
type RestartReport struct {
	UID   string
	Epoch int64
	// Version and Allowed are copied from the latest RestartPermit that the agent has applied.
	Version uint64
	Allowed bool
	// Deferred means that the liveness probe has failed and the restart is waiting for permission.
	Deferred bool
	// Restarted means that a liveness failure has restarted the pod.
	Restarted bool
	// Ago is the time since a liveness failure last restarted the pod.
	Ago time.Duration
	// Live means that the liveness probe has succeeded since a liveness failure last restarted the
	// pod.
	Live bool
}

func validateRestartLimit(at string, annotations map[string]string) validation.List {
	var errs validation.List
	if v, ok := annotations[AnnotationRestartLimit]; ok {
		if _, err := ParseRestartLimit(v); err != nil {
			errs.Add(at+"["+AnnotationRestartLimit+"]", validation.Invalid, v, err.Error())
		}
	}
	return errs
}

// validateNoRestartLimit rejects AnnotationRestartLimit on pods and templates, where it would have
// no effect.
func validateNoRestartLimit(at string, annotations map[string]string) validation.List {
	var errs validation.List
	if _, ok := annotations[AnnotationRestartLimit]; ok {
		errs.Add(at+"["+AnnotationRestartLimit+"]", validation.Forbidden, nil,
			"has no effect here; set it in the Deployment's metadata.annotations")
	}
	return errs
}
