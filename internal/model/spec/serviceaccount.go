package spec

import (
	"cmp"

	"github.com/musterhq/muster/internal/model/validation"
)

// ServiceAccount gives image pull secrets to pods. Unlike in Kubernetes, it does not identify pods
// to an API, so pods get no token.
type ServiceAccount struct {
	Meta
	// ImagePullSecrets lists up to 64 Secrets of the account's namespace. They apply to the
	// account's pods that list none themselves.
	ImagePullSecrets []string
}

// ServiceAccount returns the name of the pod's ServiceAccount. As in Kubernetes, a pod that names
// none has the account "default".
func (s *PodSpec) ServiceAccount() string { return cmp.Or(s.ServiceAccountName, "default") }

// DefaultServiceAccount sets the defaults of unset fields.
func DefaultServiceAccount(a *ServiceAccount) { a.Namespace = cmp.Or(a.Namespace, "default") }

// ValidateServiceAccount validates an account after defaulting. It always warns that pods get no
// API access.
func ValidateServiceAccount(a *ServiceAccount) []validation.FieldError {
	errs := ValidateMeta(&a.Meta)
	errs.AtMost("imagePullSecrets", len(a.ImagePullSecrets), maxPullSecrets)
	errs.Warn("kind", "ServiceAccount has no effect except for its imagePullSecrets: pods get no token and no access to a Kubernetes API")
	return errs
}
