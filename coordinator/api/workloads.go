package api

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

type deploymentService struct {
	musterv1.UnimplementedDeploymentServiceServer
	*API
}

type statefulSetService struct {
	musterv1.UnimplementedStatefulSetServiceServer
	*API
}

type daemonSetService struct {
	musterv1.UnimplementedDaemonSetServiceServer
	*API
}

// workloads returns the API implementation for a kind in fleet.Workloads.
func (a *API) workloads(k *kind.Kind) *resource {
	stored := fleet.WorkloadKindOf(k.Name)
	r := &resource{API: a, kind: k, beforeWrite: a.beforeWorkloadWrite, statusFamilies: []store.Family{stored.Status}}
	r.warn = a.outageWarning
	r.withStatus = func(v *store.View, object spec.Object) kind.Message {
		w, revision := stored.WithStatus(v, object.(spec.Workload))
		w.ObjectMeta().Revision = revision
		return k.ToProto(w)
	}
	// A deletion only sets DeleteTime. The leader removes the workload from the store later, when
	// its pods are gone.
	r.deletion = func(old spec.Object) ([]store.Write, spec.Object) {
		if old.ObjectMeta().Deleting() {
			return nil, old
		}
		w := old.(spec.Workload).WithStatus(nil)
		w.ObjectMeta().DeleteTime = a.deps.Now()
		return []store.Write{{Key: r.key(w.ObjectMeta().Key()), Value: w}}, w
	}
	return r
}

// beforeWorkloadWrite keeps the stored fields that an applied manifest omits (see
// keepUnappliedFields), and adds warnings. If the pods need new host ports or rights and fit on no
// node, a warning gives the reason.
func (a *API) beforeWorkloadWrite(req kind.Request, stored, object spec.Object, resp *kind.Response) {
	w := object.(spec.Workload)
	was := &spec.PodSpec{}
	if old, ok := stored.(spec.Workload); ok {
		keepUnappliedFields(req, old, w)
		was = &old.Template().Spec
	}
	pod := &spec.Pod{Meta: spec.Meta{Namespace: w.ObjectMeta().Namespace, Labels: w.Template().Labels}, Spec: new(w.Template().Spec)}
	if !req.ValidateOnly && pod.Spec.ServiceAccount() != was.ServiceAccount() {
		a.warnOfMissingAccount(pod, resp)
	}
	resp.Warnings = append(resp.Warnings, surgeWarnings(a.deps.Cache.View(), w, pod)...)
	ports := pod.Spec.HostPorts()
	rights := pod.Spec.Rights()
	privilege := pod.Spec.Privilege(false)
	newPorts := len(ports) > 0 && !slices.Equal(ports, was.HostPorts())
	newRights := len(rights) > 0 && !slices.Equal(rights, was.Rights())
	newPrivilege := privilege != "" && privilege != was.Privilege(false)
	if newPorts || newRights || newPrivilege {
		if _, why := a.deps.Leader.DryRun(pod); why != "" {
			resp.Warnings = append(resp.Warnings, why)
		}
	}
}

// keepUnappliedFields preserves a workload's replica count and restartedAt annotation if an applied
// manifest omits them.
// Otherwise, reapplying the manifest would undo "muster scale". Dropping the annotation would
// change the template and so replace the pods.
func keepUnappliedFields(req kind.Request, old, w spec.Workload) {
	if !req.AllowMissing {
		return
	}
	if _, set := kind.WorkloadOf(req.Object).Replicas(); !set && w.Replicas() != nil {
		*w.Replicas() = *old.Replicas()
	}
	if at, ok := old.Template().Annotations[spec.AnnotationRestartedAt]; ok {
		annotations := map[string]string{spec.AnnotationRestartedAt: at}
		maps.Copy(annotations, w.Template().Annotations)
		w.Template().Annotations = annotations
	}
}

func (s *deploymentService) ListDeploymentRevisions(
	_ context.Context, req *musterv1.ListDeploymentRevisionsRequest,
) (*musterv1.ListDeploymentRevisionsResponse, error) {
	revisions, next, err := s.listRevisions(kind.Deployment, req)
	return &musterv1.ListDeploymentRevisionsResponse{Revisions: revisions, NextPageToken: next}, err
}

func (s *statefulSetService) ListStatefulSetRevisions(
	_ context.Context, req *musterv1.ListStatefulSetRevisionsRequest,
) (*musterv1.ListStatefulSetRevisionsResponse, error) {
	revisions, next, err := s.listRevisions(kind.StatefulSet, req)
	return &musterv1.ListStatefulSetRevisionsResponse{Revisions: revisions, NextPageToken: next}, err
}

func (s *daemonSetService) ListDaemonSetRevisions(
	_ context.Context, req *musterv1.ListDaemonSetRevisionsRequest,
) (*musterv1.ListDaemonSetRevisionsResponse, error) {
	revisions, next, err := s.listRevisions(kind.DaemonSet, req)
	return &musterv1.ListDaemonSetRevisionsResponse{Revisions: revisions, NextPageToken: next}, err
}

type revisionsRequest interface {
	GetNamespace() string
	GetName() string
	GetPageSize() int32
	GetPageToken() string
}

// listRevisions returns one page of a workload's history, oldest first.
func (a *API) listRevisions(k *kind.Kind, req revisionsRequest) (revisions []*musterv1.ControllerRevision, next string, err error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return nil, "", err
	}
	v := a.deps.Cache.View()
	stored := fleet.WorkloadKindOf(k.Name)
	w, _, ok := store.Get[spec.Workload](v, stored.Objects.Key(name))
	if !ok {
		return nil, "", notFound(k.Singular(), name)
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, "", err
	}
	revisions, next = page(p, a.revisionsAfter(stored.History, w.ObjectMeta().UID, p.after), wire.ControllerRevisionToProto)
	return revisions, next, nil
}

// revisionsAfter returns a workload's revisions whose revisionKey is greater than after.
func (a *API) revisionsAfter(history store.Family, owner, after string) iter.Seq2[string, *spec.ControllerRevision] {
	keys := ordered.Range{Prefix: ordered.Key(owner), After: ordered.Key(owner, after)}
	records, _ := a.orders.revisions[history].scan(keys, func(rec *store.Record) bool { return revisionKey(rec) > after })
	return func(yield func(string, *spec.ControllerRevision) bool) {
		for _, rec := range records {
			if !yield(revisionKey(rec), rec.Value.(*spec.ControllerRevision)) {
				return
			}
		}
	}
}

// revisionKey sorts the revisions of one workload.
func revisionKey(rec *store.Record) string {
	return fmt.Sprintf("%020d", rec.Value.(*spec.ControllerRevision).Revision)
}

// revisionSortKey sorts the revisions of all workloads.
func revisionSortKey(rec *store.Record) string {
	return ordered.Key(rec.Value.(*spec.ControllerRevision).Owner, revisionKey(rec), rec.Key.Name)
}
