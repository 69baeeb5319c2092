package placement

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// maxToleration caps tolerationSeconds, so that the conversion to a time.Duration cannot overflow.
const maxToleration = 100 * 365 * 24 * time.Hour

// Tolerance finds the NoExecute taint that is tolerated for the shortest time. It returns the taint
// and how long it is tolerated.
// As in Kubernetes, only the first toleration that matches a taint applies.
func Tolerance(tolerations []spec.Toleration, taints []spec.Taint) (taint spec.Taint, left time.Duration, forever bool) {
	left, forever = maxToleration, true
	for _, has := range taints {
		if has.Effect != spec.NoExecute {
			continue
		}
		tolerated := time.Duration(0)
		if i := slices.IndexFunc(tolerations, func(t spec.Toleration) bool { return t.Tolerates(&has) }); i >= 0 {
			seconds := tolerations[i].Seconds
			if seconds == nil {
				continue
			}
			tolerated = time.Duration(min(max(*seconds, 0), int64(maxToleration/time.Second))) * time.Second
		}
		if forever || tolerated < left {
			taint = has
			left = tolerated
			forever = false
		}
	}
	return taint, left, forever
}
