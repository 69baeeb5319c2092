package failover

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
)

const (
	// planLifetime is how long a plan may start requests. The Node may have returned since, so
	// further pods wait for the next round.
	planLifetime = 2 * time.Second
	// maxPodRequests limits the concurrent requests for the pods of one Node.
	maxPodRequests = 8
)

// object is a JSON object.
type object = map[string]any

// apply makes the writes of a plan, and notes those that have succeeded. Each write fails if its
// object has changed since it was read.
func (i *incident) apply(ctx context.Context, facts *plan.Facts, writes []plan.Write) (errs error) {
	api := i.Kube.WithTimeout(i.failed.timeout())
	expiry := time.Now().Add(planLifetime)
	for _, write := range writes {
		if write.Step == plan.AddTaint || write.Step == plan.RemoveTaint {
			patch := object{"metadata": versionOf(&facts.Node.Metadata), "spec": object{"taints": write.Taints}}
			errs = api.In("").Patch(ctx, kubeclient.Nodes, i.name, patch)
			if errs == nil {
				i.noteWrite(ctx, facts, write)
			} else if !i.failed.persist() {
				return errs
			}
			// If the taint keeps failing, the pods lose their traffic without it. One of them may
			// be the webhook that makes it fail.
			expiry = time.Now().Add(planLifetime)
			continue
		}
		done, err := writePods(ctx, api, write, expiry)
		errs = errors.Join(errs, err)
		if len(done) > 0 {
			write.Pods = done
			i.noteWrite(ctx, facts, write)
		}
	}
	return errs
}

// writePods makes one step for several pods, and starts no request after the expiry. It returns the
// changed pods and the first error.
func writePods(ctx context.Context, api *kubeclient.Client, write plan.Write, expiry time.Time) (done []core.Pod, err error) {
	var requests errgroup.Group
	requests.SetLimit(maxPodRequests)
	var mu sync.Mutex
	// The order is random. Otherwise a few pods whose requests always hang could use up each round.
	for _, index := range rand.Perm(len(write.Pods)) {
		pod := write.Pods[index]
		requests.Go(func() error {
			if time.Now().After(expiry) {
				return nil
			}
			err := writePod(ctx, api.In(pod.Metadata.Namespace), write, &pod.Metadata)
			if kubeclient.Code(err) == http.StatusNotFound {
				return nil
			}
			if err == nil {
				mu.Lock()
				done = append(done, pod)
				mu.Unlock()
			}
			return err
		})
	}
	err = requests.Wait()
	return done, err
}

func writePod(ctx context.Context, api *kubeclient.Client, write plan.Write, pod *core.Metadata) error {
	if write.Step != plan.SetNotReady {
		options := kubeclient.DeleteOptions{UID: pod.UID, ResourceVersion: pod.ResourceVersion, Force: write.Step == plan.ForceDelete}
		return api.Delete(ctx, kubeclient.Pods, pod.Name, options)
	}
	condition := object{
		"type": "Ready", "status": "False", "lastTransitionTime": time.Now().UTC().Format(time.RFC3339),
		"reason": "NodeSilent", "message": "muster has taken the pod out of traffic, because its Node does not answer",
	}
	patch := object{"metadata": versionOf(pod), "status": object{"conditions": []object{condition}}}
	return api.PatchStatus(ctx, kubeclient.Pods, pod.Name, patch)
}

// versionOf returns the metadata with which a patch applies only to this state of an object.
func versionOf(metadata *core.Metadata) object {
	return object{"uid": metadata.UID, "resourceVersion": metadata.ResourceVersion}
}
