package spec

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/excerpt"

	"github.com/musterhq/muster/internal/model/validation"
)

// The defaults of a Deployment, as in Kubernetes.
const (
	DefaultRevisionHistoryLimit = 10
	DefaultProgressDeadline     = 10 * time.Minute
)

// ReasonProgressDeadlineExceeded is the reason of a Deployment's condition Progressing while its
// rollout is stuck, as in Kubernetes.
const ReasonProgressDeadlineExceeded = "ProgressDeadlineExceeded"

// DeadlineExceeded reports whether the rollout has made no progress for progressDeadlineSeconds.
func (s *DeploymentStatus) DeadlineExceeded() bool {
	return slices.ContainsFunc(s.Conditions, func(c Condition) bool { return c.Reason == ReasonProgressDeadlineExceeded })
}

// DefaultSurge and DefaultUnavailable are 25%, as in Kubernetes.
var DefaultSurge, DefaultUnavailable = IntOrPercent{25, true}, IntOrPercent{25, true}

// Annotations that muster shares with kubectl.
const (
	// AnnotationChangeCause describes a change to a workload. It is copied to the resulting
	// ControllerRevision.
	AnnotationChangeCause = "kubernetes.io/change-cause"
	// AnnotationRestartedAt is set on the template by "rollout restart" to trigger a rollout.
	AnnotationRestartedAt = "kubectl.kubernetes.io/restartedAt"
)

const (
	// maxRevisions is the highest valid value of revisionHistoryLimit.
	maxRevisions = 100
	// maxChangeCause is the maximum length of ControllerRevision.ChangeCause, in bytes.
	maxChangeCause = 1024
)

// StrategyType selects how a workload replaces its pods.
type StrategyType string

// The rollout strategies. The default is RollingUpdate. Recreate is for Deployments, and OnDelete
// for the other kinds.
const (
	RollingUpdate StrategyType = "RollingUpdate"
	Recreate      StrategyType = "Recreate"
	OnDelete      StrategyType = "OnDelete"
)

// Strategy defines how a Deployment replaces the pods of an old template.
type Strategy struct {
	Type StrategyType
	// MaxSurge and MaxUnavailable default to 25%. They must be nil for Recreate.
	MaxSurge, MaxUnavailable *IntOrPercent
}

// IntOrPercent is an absolute number or a percentage of pods.
type IntOrPercent struct {
	// Value is at least 0.
	Value   int32
	Percent bool
}

// String formats v as in "3" or "25%".
func (v IntOrPercent) String() string {
	if v.Percent {
		return fmt.Sprintf("%d%%", v.Value)
	}
	return strconv.Itoa(int(v.Value))
}

// ParsePercent parses a percentage such as "25%".
func ParsePercent(text string) (IntOrPercent, error) {
	digits, ok := strings.CutSuffix(text, "%")
	n, err := strconv.ParseInt(digits, 10, 32)
	if !ok || err != nil || n < 0 {
		return IntOrPercent{}, errors.New("must be an integer or percentage (e.g '5%')")
	}
	return IntOrPercent{int32(n), true}, nil
}

// Of converts v to a non-negative number of pods. If v is a percentage, the result is that share of
// the parameter "total". The share is rounded up if the parameter "up" is true, and down otherwise.
func (v IntOrPercent) Of(total int32, up bool) int32 {
	if !v.Percent {
		return max(0, v.Value)
	}
	share := int64(v.Value) * int64(total)
	if up {
		share += 99
	}
	return int32(min(max(0, share/100), math.MaxInt32))
}

// Bounds converts maxSurge and maxUnavailable to numbers of pods. If both were 0, a rolling update
// could never replace a pod. In that case Bounds allows one unavailable pod, as Kubernetes does.
// The defaults must have been applied to s.
func (s *DeploymentSpec) Bounds() (surge, unavailable int32) {
	if s.Strategy.Type == Recreate {
		return 0, 0
	}
	surge = s.Strategy.MaxSurge.Of(s.Replicas, true)
	unavailable = s.Strategy.MaxUnavailable.Of(s.Replicas, false)
	if surge == 0 && unavailable == 0 {
		unavailable = 1
	}
	return surge, min(unavailable, s.Replicas)
}

// ControllerRevision records a current or past template of a workload.
type ControllerRevision struct {
	// Owner is the workload's UID.
	Owner string
	// Revision starts at 1 and increases with every change of the template. A rollback assigns a
	// new number to the old template.
	Revision int64
	// Hash is the TemplateHash, computed when this record was created. Pods of this template have
	// the hash as a label.
	Hash       string
	Template   PodTemplate
	CreateTime time.Time
	// ChangeCause describes why the template changed. It comes from AnnotationChangeCause, and is
	// at most 1 KiB long.
	ChangeCause string
}

// ChangeCause returns the value of AnnotationChangeCause, truncated to 1 KiB.
func (m *Meta) ChangeCause() string {
	return excerpt.Head(m.Annotations[AnnotationChangeCause], maxChangeCause)
}

func defaultRollout(s *DeploymentSpec) {
	s.Strategy.Type = cmp.Or(s.Strategy.Type, RollingUpdate)
	if s.Strategy.Type == RollingUpdate {
		s.Strategy.MaxSurge = cmp.Or(s.Strategy.MaxSurge, new(DefaultSurge))
		s.Strategy.MaxUnavailable = cmp.Or(s.Strategy.MaxUnavailable, new(DefaultUnavailable))
	}
	s.RevisionHistoryLimit = cmp.Or(s.RevisionHistoryLimit, new(int32(DefaultRevisionHistoryLimit)))
	s.ProgressDeadline = cmp.Or(s.ProgressDeadline, DefaultProgressDeadline)
}

// validateRollout validates a Deployment's strategy, history limit and timing fields.
func validateRollout(at string, s *DeploymentSpec) validation.List {
	r := at + ".strategy.rollingUpdate"
	var errs validation.List
	switch s.Strategy.Type {
	case Recreate:
		if s.Strategy.MaxSurge != nil || s.Strategy.MaxUnavailable != nil {
			errs.Add(r, validation.Forbidden, nil, "may not be specified when strategy `type` is 'Recreate'")
		}
	case RollingUpdate:
		errs = append(errs, validateIntOrPercent(r+".maxUnavailable", s.Strategy.MaxUnavailable, true)...)
		errs = append(errs, validateIntOrPercent(r+".maxSurge", s.Strategy.MaxSurge, false)...)
		maxSurge, maxUnavailable := s.Strategy.MaxSurge, s.Strategy.MaxUnavailable
		if maxSurge != nil && maxUnavailable != nil && maxSurge.Value == 0 && maxUnavailable.Value == 0 {
			errs.Add(r+".maxUnavailable", validation.Invalid, maxUnavailable.String(), "may not be 0 when `maxSurge` is 0")
		}
	default:
		errs.Add(at+".strategy.type", validation.NotSupported, string(s.Strategy.Type), `supported values: "Recreate", "RollingUpdate"`)
	}
	errs = append(errs, validateMinReadyAndHistory(at, s.MinReady, s.RevisionHistoryLimit)...)
	if s.ProgressDeadline < 0 || s.ProgressDeadline > math.MaxInt32*time.Second {
		errs.Add(at+".progressDeadlineSeconds", validation.Invalid, seconds(s.ProgressDeadline), "must be greater than or equal to 0")
	} else if s.ProgressDeadline <= s.MinReady {
		errs.Add(at+".progressDeadlineSeconds", validation.Invalid, seconds(s.ProgressDeadline), "must be greater than minReadySeconds")
	}
	return errs
}

// validateMinReadyAndHistory validates a workload's minReadySeconds and revisionHistoryLimit.
func validateMinReadyAndHistory(at string, minReady time.Duration, limit *int32) validation.List {
	var errs validation.List
	if minReady < 0 || minReady > math.MaxInt32*time.Second {
		errs.Add(at+".minReadySeconds", validation.Invalid, seconds(minReady), "must be greater than or equal to 0")
	}
	if limit != nil && (*limit < 0 || *limit > maxRevisions) {
		errs.Add(at+".revisionHistoryLimit", validation.Invalid, *limit, fmt.Sprintf("must be between 0 and %d", maxRevisions))
	}
	return errs
}

// validateIntOrPercent validates an optional number or percentage. If max100 is set, a percentage
// must not exceed 100.
func validateIntOrPercent(at string, v *IntOrPercent, max100 bool) validation.List {
	var errs validation.List
	switch {
	case v == nil:
	case v.Value < 0:
		errs.Add(at, validation.Invalid, v.String(), "must be greater than or equal to 0")
	case max100 && v.Percent && v.Value > 100:
		errs.Add(at, validation.Invalid, v.String(), "must not be greater than 100%")
	}
	return errs
}
