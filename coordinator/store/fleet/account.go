package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// InheritPullSecrets gives a pod that lists no image pull secrets those of its ServiceAccount. It
// replaces p.Pod with a copy, which is meant for agents and must not be stored.
//
// Kubernetes copies the secrets once, when it creates the pod. muster reads them at each use, so it
// does not matter whether the pod or the ServiceAccount is created first.
func (p *Pod) InheritPullSecrets(v *store.View) {
	key := store.Key{Family: store.ServiceAccounts, Namespace: p.Namespace, Name: p.Spec.ServiceAccount()}
	account, revision, ok := store.Get[*spec.ServiceAccount](v, key)
	if !ok || len(account.ImagePullSecrets) == 0 || len(p.Spec.ImagePullSecrets) > 0 {
		return
	}
	pod := spec.Pod{Meta: p.Meta, Spec: new(*p.Spec)}
	pod.Spec.ImagePullSecrets = account.ImagePullSecrets
	p.Pod, p.AccountRevision = &pod, revision
}
