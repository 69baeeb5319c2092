package runner

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// urgentPullTimeout limits how long a failover waits for the registry if the node already has
	// the image.
	urgentPullTimeout = 500 * time.Millisecond
	// progressFirst is the time from the start of an image pull to its first progress report.
	// progressEvery is the interval between later reports. Each report causes a write to etcd.
	progressFirst, progressEvery = time.Second, 5 * time.Second
	// imagePoll is the polling interval after a failed pull. Each poll checks whether the image has
	// appeared on the node or the pull secrets have changed.
	imagePoll = time.Second
)

// puller contains the state of one image pull for a container.
type puller struct {
	*action
	sc *spec.Container
	// auth has the pod's pull secrets, as they were when the pull began.
	auth []container.DockerConfig
	// stored is true if the node already had the image when the pull began.
	stored bool
}

// pullLocked starts the PullImage action. A pull has no time limit and does not count towards
// maxStarts.
func (p *puller) pullLocked() {
	r, pe := p.r, p.entry
	if cancel := pe.pulls[p.Container]; cancel != nil {
		cancel() // the previous pull may still be waiting in awaitChange
	}
	ctx, cancel := context.WithCancel(r.ctx)
	pe.pulls[p.Container] = cancel
	r.wg.Go(func() {
		defer cancel()
		img, err := p.ensure(ctx)
		res := p.result(ctx, &img, err)
		p.update(func() {
			pe.images[p.Container] = &img
			pe.machine.Done(time.Now(), p.want, p.Seq, res)
		})
		if err != nil && res.Failure != pod.InvalidImage && p.awaitChange(ctx) {
			p.update(func() { pe.machine.RetryPull(p.Container) })
		}
	})
}

// update calls the given function while holding Runner.mu, and then runs the pod's state machine.
// It does nothing if the pod was removed during the pull.
func (p *puller) update(change func()) {
	p.r.mu.Lock()
	defer p.r.mu.Unlock()
	if p.r.pods[p.entry.ref] == p.entry {
		change()
		p.r.syncLocked(p.entry)
	}
}

// ensure returns the container's image, and pulls it first if the pull policy requires that.
func (p *puller) ensure(ctx context.Context) (container.Image, error) {
	ref, policy := p.sc.Image, p.sc.PullPolicy()
	var missing []string
	p.auth, missing = p.r.builder.PullSecrets(p.want.Pod)
	if len(missing) > 0 {
		p.event(spec.EventWarning, spec.ReasonPullSecretMissing,
			"Unable to retrieve some image pull secrets (%s); attempting to pull the image may not succeed.", strings.Join(missing, ", "))
	}
	local, err := p.r.deps.Runtime.Images().Find(ctx, ref, p.auth)
	p.stored = err == nil
	switch {
	case p.stored && policy != spec.PullAlways:
		p.event(spec.EventNormal, "Pulled", "Container image %q already present on machine", ref)
		return local, nil
	case policy == spec.PullNever, errors.Is(err, container.ErrInvalidImageName):
		return container.Image{}, err
	case !p.stored || !p.Urgent:
		return p.pull(ctx)
	}
	limited, cancel := context.WithTimeout(ctx, urgentPullTimeout)
	defer cancel()
	img, err := p.pull(limited)
	if err == nil || ctx.Err() != nil {
		return img, err
	}
	if limited.Err() != nil {
		err = fmt.Errorf("the pull took more than %v", urgentPullTimeout)
	}
	p.event(spec.EventWarning, "PullSkipped", "Using the node's copy of image %q, since a failover does not wait for a registry: %v", ref, err)
	return local, nil
}

func (p *puller) pull(ctx context.Context) (container.Image, error) {
	p.event(spec.EventNormal, "Pulling", "Pulling image %q", p.sc.Image)
	var (
		latest atomic.Pointer[container.PullProgress]
		wg     sync.WaitGroup
	)
	begun := time.Now()
	done := make(chan struct{})
	wg.Go(func() { p.reportProgress(&latest, done) })
	img, err := p.r.deps.Runtime.Images().Pull(ctx, p.sc.Image, p.auth, func(now container.PullProgress) { latest.Store(&now) })
	close(done)
	wg.Wait()
	if err == nil {
		p.event(spec.EventNormal, "Pulled", "Successfully pulled image %q in %v. Image size: %d bytes.",
			p.sc.Image, time.Since(begun).Round(time.Millisecond), img.SizeBytes)
	}
	return img, err
}

// reportProgress shows the pull's progress in the container's waiting message, until the given
// channel is closed. A pod's events are rate-limited, so only updates 1, 4, 16 and so on are also
// recorded as events.
func (p *puller) reportProgress(latest *atomic.Pointer[container.PullProgress], done <-chan struct{}) {
	reports, nextEvent := 0, 1
	for wait := progressFirst; ; wait = progressEvery {
		select {
		case <-done:
			return
		case <-time.After(wait):
		}
		text := fmt.Sprintf("Pulling image %q", p.sc.Image)
		if now := latest.Load(); now != nil {
			text += fmt.Sprintf(": %.1f of %.1f MB downloaded, %d of %d layers unpacked",
				float64(now.Bytes)/1e6, float64(now.TotalBytes)/1e6, now.Layers, now.TotalLayers)
			reports++
			if reports == nextEvent {
				nextEvent *= 4
				p.event(spec.EventNormal, "Pulling", "%s", text)
			}
		}
		p.update(func() { p.entry.machine.PullProgress(p.sc.Name, text) })
	}
}

// result converts the outcome of a pull to a pod.Result, and reports a full disk to Deps.Failed.
func (p *puller) result(ctx context.Context, img *container.Image, err error) pod.Result {
	switch {
	case err == nil && len(img.Digests) > 0:
		return pod.Result{ImageID: img.Digests[0]}
	case err == nil:
		return pod.Result{ImageID: img.ID}
	case ctx.Err() != nil:
		return pod.Result{Failure: pod.Canceled}
	case errors.Is(err, container.ErrInvalidImageName):
		return pod.Result{Failure: pod.InvalidImage, Text: err.Error()}
	case errors.Is(err, container.ErrNotFound) && p.sc.PullPolicy() == spec.PullNever:
		return pod.Result{Failure: pod.ImageAbsent}
	case errors.Is(err, syscall.ENOSPC):
		if p.r.deps.Failed != nil {
			p.r.deps.Failed()
		}
		err = fmt.Errorf("the disk of node %s is full: %w", p.r.cfg.Node.Name, err)
	case p.stored:
		err = fmt.Errorf("%w (the node has this image: imagePullPolicy: IfNotPresent would use it)", err)
	}
	return pod.Result{Failure: pod.Other, Text: err.Error()}
}

// awaitChange polls after a failed pull until the image appears or the pull secrets change. It
// returns false if ctx ends first.
func (p *puller) awaitChange(ctx context.Context) bool {
	for {
		if !wake.Sleep(ctx, imagePoll) {
			return false
		}
		p.r.mu.Lock()
		// Read the pod again, because its pull secrets change when its ServiceAccount changes.
		current := p.entry.pod
		p.r.mu.Unlock()
		if auth, _ := p.r.builder.PullSecrets(current); !reflect.DeepEqual(auth, p.auth) {
			return true
		}
		if !p.stored {
			if _, err := p.r.deps.Runtime.Images().Find(ctx, p.sc.Image, p.auth); err == nil {
				return true
			}
		}
	}
}
