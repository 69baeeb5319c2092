package pod

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

// These are the kubelet's status reasons for a container that is waiting for its image.
const (
	reasonErrImagePull     = "ErrImagePull"
	reasonImagePullBackOff = "ImagePullBackOff"
	reasonNeverPull        = "ErrImageNeverPull"
	reasonInvalidImageName = "InvalidImageName"
)

// pullErrorShown is how long the status shows ErrImagePull before it changes to ImagePullBackOff.
const pullErrorShown = 3 * time.Second

// failoverRecovery is how long after a failover a pod's image pulls remain urgent (see
// Action.Urgent). Pulls for container restarts are included, because a pod that has just moved may
// crash until its dependencies are available again.
const failoverRecovery = 5 * time.Minute

// pull tracks the image pull for a container's next start. It is not saved, so an agent restart
// resets the back-off.
type pull struct {
	// imageID is set once the image is ready. It is cleared when the container starts, so that the
	// pull policy applies again to the next start.
	imageID string
	// failedAt is when the last pull failed.
	failedAt time.Time
	// delay is the back-off between failedAt and the next pull. It is 0 before the first failure.
	delay    time.Duration
	progress string
}

// needsImage reports whether the container must wait for its image before it can start.
func (c *container) needsImage(w *Desired, sc *spec.Container) bool {
	return w.RunImages && sc.Image != "" && c.pull.imageID == ""
}

// recovering reports whether the container has to start because of a problem with a node. There are
// three cases: the pod has moved here in a failover, the node's lease has expired, or the pod's
// sandbox was lost.
func (m *Machine) recovering(now time.Time, w *Desired, c *container) bool {
	if w.Failover && now.Sub(m.status.StartTime) < failoverRecovery {
		return true
	}
	if c.Instance == nil {
		return w.Failover
	}
	if c.Instance.Reason == ReasonSupervisorDied {
		return true
	}
	return !c.needsBackoff() && !c.reset()
}

// keepsOrder reports whether later containers in the pod's spec must wait while the image of
// container c is pulled. They wait so that containers start in spec order. They stop waiting once c
// has started in this sandbox, or once a pull or a start of c has failed.
func (c *container) keepsOrder(s *Observed) bool {
	return !c.inSandbox(s) && c.waiting.Reason == "" && (c.Instance == nil || c.Instance.Reason != ReasonStartError)
}

// planPulls plans image pulls for all containers that are about to start. The pulls run in
// parallel.
func (m *Machine) planPulls(now time.Time, w *Desired, due []*spec.Container, plan *Plan) {
	for _, sc := range due {
		c := m.containers[sc.Name]
		if !c.needsImage(w, sc) || m.pending(PullImage, sc.Name) || !m.mayRetry(now, &c.retry, plan) {
			continue
		}
		next, backOff := c.pull.failedAt.Add(c.pull.delay), c.pull.failedAt.Add(pullErrorShown)
		switch {
		case !now.Before(next):
			m.act(plan, Action{Kind: PullImage, Container: sc.Name, Urgent: m.recovering(now, w, c)})
			continue
		case c.waiting.Reason != reasonErrImagePull:
		case now.Before(backOff):
			plan.recheck(backOff)
		default:
			text := fmt.Sprintf("Back-off pulling image %q", sc.Image)
			c.waiting = spec.Waiting{Reason: reasonImagePullBackOff, Message: excerpt.Truncate(text+": "+c.waiting.Message, maxText)}
			m.event(spec.EventNormal, "BackOff", text, sc.Name)
		}
		plan.recheck(next)
	}
}

// pulled records the result of a PullImage action.
func (m *Machine) pulled(now time.Time, sc *spec.Container, c *container, r Result) {
	reason := reasonErrImagePull
	event := "Failed"
	text := fmt.Sprintf("Failed to pull image %q: %s", sc.Image, r.Text)
	message := r.Text
	switch r.Failure {
	case None:
		if c.pull.delay > 0 {
			c.waiting = spec.Waiting{}
		}
		c.pull = pull{imageID: r.ImageID}
		return
	case Canceled:
		c.pull.progress = ""
		return
	case InvalidImage:
		reason = reasonInvalidImageName
		event = "InspectFailed"
		text = r.Text
	case ImageAbsent:
		message = fmt.Sprintf("Container image %q is not present with pull policy of Never", sc.Image)
		reason = reasonNeverPull
		event = reasonNeverPull
		text = message
	}
	c.pull = pull{failedAt: now, delay: min(max(2*c.pull.delay, BackoffFirst), BackoffMax)}
	c.waiting = spec.Waiting{Reason: reason, Message: excerpt.Truncate(message, maxText)}
	m.event(spec.EventWarning, event, excerpt.Truncate(text, maxText), sc.Name)
}

// PullProgress sets the waiting message of a container while its image is pulled.
func (m *Machine) PullProgress(name, text string) {
	if m.pending(PullImage, name) {
		m.containers[name].pull.progress = excerpt.Truncate(text, maxText)
	}
}

// RetryPull ends a container's pull back-off early. Call it when the image or new credentials
// become available.
func (m *Machine) RetryPull(name string) { m.containers[name].pull.failedAt = time.Time{} }
