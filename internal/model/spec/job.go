package spec

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// Job runs pods until a number of them have succeeded.
type Job struct {
	Meta
	Spec   JobSpec
	Status JobStatus
}

// Template implements Workload.
func (j *Job) Template() *PodTemplate { return &j.Spec.Template }

// Replicas implements Workload.
func (j *Job) Replicas() *int32 { return nil }

// WithStatus implements Workload.
func (j *Job) WithStatus(status any) Workload {
	out := *j
	if s, ok := status.(*JobStatus); ok {
		out.Status = *s
	}
	return &out
}

// JobSpec is the desired state of a Job. Template, Completions and Indexed cannot be changed.
type JobSpec struct {
	// Template must have the restart policy Never or OnFailure.
	Template PodTemplate
	// Parallelism limits the pods that run at the same time. It is between 0 and 10,000, and
	// defaults to 1.
	Parallelism *int32
	// Completions is the number of pods that must succeed. If both Completions and Parallelism are
	// nil, it defaults to 1. If only Completions is nil, it stays nil, and the Job creates no more
	// pods after the first one has succeeded.
	Completions *int32
	// Indexed is true if each pod gets an index from 0 to Completions-1. The Job is then complete
	// when one pod has succeeded for each index.
	Indexed bool
	// BackoffLimit is the number of retries, by default 6.
	BackoffLimit *int32
	// ActiveDeadline limits how long the Job may run, counted from JobStatus.StartTime. After that
	// time, the Job fails. Nil means no limit.
	ActiveDeadline *time.Duration
	// TTLAfterFinished is how long a finished Job is kept. Nil means for ever.
	TTLAfterFinished *time.Duration
	// Suspend makes the Job delete its running pods, and stops it from creating new ones.
	Suspend bool
}

// JobStatus is the observed state of a Job. The leader writes it. The status records the result of
// each pod exactly once, so the counts stay correct when a finished pod is deleted.
type JobStatus struct {
	ObservedGeneration int64
	Conditions         []Condition
	// StartTime is when the Job was last started or resumed. CompletionTime is when the Job
	// succeeded, and is zero until then.
	StartTime, CompletionTime time.Time
	// Active counts the unfinished pods. Ready counts the active pods that are ready. Terminating
	// counts the pods that are being deleted.
	// Active and Ready do not include the pods that are being deleted.
	Active, Ready, Terminating int32
	Succeeded, Failed          int32
	// CompletedIndexes lists the indexes of an indexed Job that have succeeded, in a form such as
	// "0-4,7".
	CompletedIndexes string
	// Failures is the number that is compared with BackoffLimit. It differs from Failed when a node
	// is lost: Failed counts each pod on that node, but Failures counts them together as one
	// failure.
	Failures int32
	// ConsecutiveFailures is the number of failures since a pod last succeeded.
	ConsecutiveFailures int32
	// RetryTime is the earliest time at which the Job may create its next pod after a failure.
	RetryTime time.Time
	// NextPod is higher than the sequence number of every pod that the leader has seen for this Job
	// so far. Each pod has its sequence number in the label LabelJobPod.
	NextPod int64
	// UncountedPods lists the sequence numbers of the known pods whose result is not yet included
	// in Succeeded or Failed.
	UncountedPods []int64
	// DismissedPods lists the sequence numbers of the pods that the Job itself stops, because the
	// Job was suspended or Parallelism was lowered. These numbers move here from UncountedPods. If
	// such a pod still succeeds, it is counted in Succeeded. If it fails, the failure is ignored.
	DismissedPods []int64
	// Waiting tells the user why the Job can't make progress, and how to fix that. It is empty if
	// nothing blocks the Job.
	Waiting string
}

// The types of a Job's conditions, as in Kubernetes. JobFailureTarget becomes JobFailed when all
// pods have stopped.
const (
	JobComplete      = "Complete"
	JobFailed        = "Failed"
	JobFailureTarget = "FailureTarget"
	JobSuspended     = "Suspended"
)

// Holds returns the Job's condition whose type equals the parameter kind. It returns nil unless
// that condition has the status True.
func (s *JobStatus) Holds(kind string) *Condition {
	if i := slices.IndexFunc(s.Conditions, func(c Condition) bool { return c.Type == kind && c.Status == ConditionTrue }); i >= 0 {
		return &s.Conditions[i]
	}
	return nil
}

// Finished returns the condition JobComplete or JobFailed, or nil if the Job has not finished.
func (s *JobStatus) Finished() *Condition {
	if complete := s.Holds(JobComplete); complete != nil {
		return complete
	}
	return s.Holds(JobFailed)
}

// The labels of a Job's pods. LabelJobPod is a pod's sequence number within its Job, starting at 0.
// Kubernetes defines the others.
const (
	LabelJobName         = "batch.kubernetes.io/job-name"
	LabelControllerUID   = "batch.kubernetes.io/controller-uid"
	LabelCompletionIndex = "batch.kubernetes.io/job-completion-index"
	LabelJobPod          = "muster.dev/job-pod"
)

// maxIndexes limits spec.completions of an indexed Job, so that the text in
// JobStatus.CompletedIndexes fits into one record of the store.
const maxIndexes = 100_000

// DefaultJob is like DefaultPod, for a Job and its template.
func DefaultJob(j *Job) []validation.FieldError {
	j.Namespace = cmp.Or(j.Namespace, "default")
	s := &j.Spec
	if s.Completions == nil && s.Parallelism == nil {
		s.Completions = new(int32(1))
	}
	s.Parallelism = cmp.Or(s.Parallelism, new(int32(1)))
	s.BackoffLimit = cmp.Or(s.BackoffLimit, new(int32(6)))
	return defaultTemplate("spec.template", &s.Template)
}

// ValidateJob validates a Job after defaulting.
func ValidateJob(j *Job, opts Options) []validation.FieldError {
	errs := ValidateMeta(&j.Meta)
	if why := validation.CheckLabelValue(j.Name); len(errs) == 0 && why != "" {
		errs.Add("metadata.name", validation.Invalid, j.Name, "it is the value of the pods' label "+LabelJobName+": "+why)
	}
	if len(errs) == 0 {
		errs = append(errs, validateIndexedHostName(&j.Meta, j.Name, &j.Spec)...)
	}
	errs = append(errs, validateJobSpec("spec", &j.Meta, &j.Spec, opts)...)
	return append(errs, warnAboutHostData(KindJob, "spec.template", j.Template(), errs)...)
}

// validateIndexedHostName validates the longest host name of an indexed Job's pods, which is the
// Job's name with the last index.
// m is the metadata of the Job or its CronJob.
func validateIndexedHostName(m *Meta, jobName string, s *JobSpec) validation.List {
	if !s.Indexed || s.Completions == nil || *s.Completions <= 0 || *s.Completions > maxIndexes {
		return nil
	}
	host := fmt.Sprint(jobName, "-", *s.Completions-1)
	var errs validation.List
	if why := validation.CheckDNSLabel(host); why != "" {
		errs.Add("metadata.name", validation.Invalid, m.Name, "the pod's host name "+host+" is invalid: "+why)
	}
	return errs
}

// validateJobSpec validates the spec of a Job. m is the metadata of the Job or its CronJob.
func validateJobSpec(at string, m *Meta, s *JobSpec, opts Options) validation.List {
	var errs validation.List
	if s.Indexed && s.Completions == nil {
		errs.Add(at+".completions", validation.Required, nil, "when completion mode is Indexed")
	} else if s.Indexed && *s.Completions > maxIndexes {
		errs.Add(at+".completions", validation.Invalid, *s.Completions,
			fmt.Sprintf("must be at most %d when completion mode is Indexed", maxIndexes))
	}
	errs = append(errs, validateNoRestartLimit("metadata.annotations", m.Annotations)...)
	if s.Parallelism != nil {
		errs = append(errs, validatePodCount(at+".parallelism", *s.Parallelism)...)
	}
	errs = append(errs, validateOptionalCount(at+".completions", s.Completions)...)
	errs = append(errs, validateOptionalCount(at+".backoffLimit", s.BackoffLimit)...)
	errs = append(errs, validateOptionalSeconds(at+".activeDeadlineSeconds", s.ActiveDeadline)...)
	errs = append(errs, validateOptionalSeconds(at+".ttlSecondsAfterFinished", s.TTLAfterFinished)...)
	if s.Template.Spec.RestartPolicy == RestartAlways {
		errs.Add(at+".template.spec.restartPolicy", validation.Required, nil, `valid values: "OnFailure", "Never"`)
	}
	return append(errs, validateTemplate(KindJob, at+".template", m, &s.Template, opts)...)
}

func validateOptionalCount(at string, n *int32) validation.List {
	var errs validation.List
	if n != nil {
		errs.NonNegative(at, int64(*n))
	}
	return errs
}

func validateOptionalSeconds(at string, d *time.Duration) validation.List {
	var errs validation.List
	if d != nil && (*d < 0 || *d > math.MaxInt32*time.Second) {
		errs.Add(at, validation.Invalid, seconds(*d), fmt.Sprint("must be between 0 and ", math.MaxInt32))
	}
	return errs
}

// ValidateJobUpdate rejects changes to the immutable fields of an existing Job.
func ValidateJobUpdate(old, j *Job) []validation.FieldError {
	return slices.Concat(
		immutableField("spec.completions", reflect.DeepEqual(old.Spec.Completions, j.Spec.Completions)),
		immutableField("spec.completionMode", old.Spec.Indexed == j.Spec.Indexed),
		immutableField("spec.template", TemplateHash(old.Template()) == TemplateHash(j.Template())),
	)
}
