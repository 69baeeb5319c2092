package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

type deploymentService struct {
	musterv1.UnimplementedDeploymentServiceServer
	*API
}

func deploymentKey(n spec.ObjectName) store.Key {
	return store.Key{Family: store.Deployments, Namespace: n.Namespace, Name: n.Name}
}

func (a *API) deployments() *resource {
	return &resource{
		API: a, kind: kind.Deployment, beforeWrite: a.beforeDeploymentWrite, deletion: a.markDeploymentDeleted,
		withStatus: deploymentWithStatus, statusFamilies: []store.Family{store.DeployState},
	}
}

func deploymentWithStatus(v *store.View, object spec.Object) kind.Message {
	d := *object.(*spec.Deployment)
	st, revision, ok := store.Get[*spec.DeploymentStatus](v, store.Key{Family: store.DeployState, Namespace: d.Namespace, Name: d.Name})
	if d.Revision = revision; ok {
		d.Status = *st
	}
	return wire.DeploymentToProto(&d)
}

// beforeDeploymentWrite completes an applied Deployment. If it has new host ports or rights, the response says why no node fits its pods.
func (a *API) beforeDeploymentWrite(req kind.Request, stored, object spec.Object, resp *kind.Response) {
	keepUnappliedFields(req, stored, object)
	d := object.(*spec.Deployment)
	pod := &spec.Pod{Meta: spec.Meta{Namespace: d.Namespace, Labels: d.Spec.Template.Labels}, Spec: d.Spec.Template.Spec}
	was := &spec.PodSpec{}
	if old, _ := stored.(*spec.Deployment); old != nil {
		was = &old.Spec.Template.Spec
	}
	if !req.ValidateOnly && pod.Spec.ServiceAccount() != was.ServiceAccount() {
		a.warnOfMissingAccount(pod, resp)
	}
	ports, rights, privilege := pod.Spec.HostPorts(), pod.Spec.Rights(), pod.Spec.Privilege(false)
	if len(ports) > 0 && !slices.Equal(ports, was.HostPorts()) || len(rights) > 0 && !slices.Equal(rights, was.Rights()) ||
		privilege != "" && privilege != was.Privilege(false) {
		if why := a.deps.Leader.Explain(pod); why != "" {
			resp.Warnings = append(resp.Warnings, why)
		}
	}
}

// keepUnappliedFields preserves a Deployment's replica count and restartedAt annotation if an applied manifest omits them.
// Otherwise, reapplying the manifest would undo "muster scale". Dropping the annotation would change the template and so replace
// the pods.
func keepUnappliedFields(req kind.Request, stored, object spec.Object) {
	if stored == nil || !req.AllowMissing {
		return
	}
	old, d := stored.(*spec.Deployment), object.(*spec.Deployment)
	if req.Object.(*musterv1.Deployment).GetSpec().Replicas == nil {
		d.Spec.Replicas = old.Spec.Replicas
	}
	if at, ok := old.Spec.Template.Annotations[spec.AnnotationRestartedAt]; ok {
		annotations := map[string]string{spec.AnnotationRestartedAt: at}
		maps.Copy(annotations, d.Spec.Template.Annotations)
		d.Spec.Template.Annotations = annotations
	}
}

// markDeploymentDeleted returns the write that sets a Deployment's DeleteTime, and the updated Deployment. The leader removes the
// Deployment from the store later, when its pods are gone.
func (a *API) markDeploymentDeleted(old spec.Object) ([]store.Write, spec.Object) {
	d := *old.(*spec.Deployment)
	if d.Deleting() {
		return nil, old
	}
	d.DeleteTime = a.deps.Now()
	return []store.Write{{Key: deploymentKey(d.Key()), Value: &d}}, &d
}

func (s *deploymentService) ListDeploymentRevisions(
	_ context.Context, req *musterv1.ListDeploymentRevisionsRequest,
) (*musterv1.ListDeploymentRevisionsResponse, error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, err
	}
	v := s.deps.Cache.View()
	d, _, ok := store.Get[*spec.Deployment](v, deploymentKey(name))
	if !ok {
		return nil, notFound("deployment", name)
	}
	var all []spec.DeploymentRevision
	for r := range store.AllOf[*spec.DeploymentRevision](v, store.DeployRevisions) {
		if r.Deployment == d.UID {
			all = append(all, *r)
		}
	}
	slices.SortFunc(all, func(a, b spec.DeploymentRevision) int { return cmp.Compare(a.Revision, b.Revision) })
	key := func(r *spec.DeploymentRevision) string { return fmt.Sprintf("%020d", r.Revision) }
	items, next, err := page(all, key, req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	revisions, next := convertPage(items, key, next, func(i int) *musterv1.DeploymentRevision {
		return wire.DeploymentRevisionToProto(&items[i])
	})
	return &musterv1.ListDeploymentRevisionsResponse{Revisions: revisions, NextPageToken: next}, nil
}
