package workloads

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
)

var kinds = []string{spec.KindDeployment, spec.KindStatefulSet, spec.KindDaemonSet, spec.KindJob, spec.KindCronJob}

// The names in every history.
const (
	namespace = "team"
	appName   = "app"
	claimName = "data"
	hostPath  = "/srv/app"
)

// The programs that a pod can run.
const (
	works      = "works"
	neverReady = "never-ready"
	// killsAtStart switches its node off before the pod is ready, and killsLater one step after
	// that.
	killsAtStart = "kills-at-start"
	killsLater   = "kills-later"
)

// storage is where the pods of a history keep their data.
type storage string

const (
	noData     storage = "no data"
	inClaim    storage = "a local claim"
	inHostPath storage = "a hostPath"
)

// periods has the minutes between the runs of each schedule, and zoneOffsets has the minutes by
// which each time zone is ahead of UTC. With them, the rules know the due times without the real
// parser.
var (
	periods     = map[string]int{"* * * * *": 1, "*/2 * * * *": 2, "*/4 * * * *": 4, "*/10 * * * *": 10}
	zoneOffsets = map[string]int{"": 0, "Asia/Kathmandu": 345}
)

func oneOf[T any](w *world, values ...T) T { return values[w.random.IntN(len(values))] }

func (w *world) chance(percent int) bool { return w.random.IntN(100) < percent }

// drawManifest returns a random workload of the history's kind.
func (w *world) drawManifest() spec.Workload {
	meta := spec.Meta{Namespace: namespace, Name: appName}
	selector := spec.Selector{Labels: map[string]string{"app": appName}}
	replicas := oneOf[int32](w, 0, 1, 1, 2, 2, 3, 3, 4)
	minReady := oneOf(w, 0, 0, 30*time.Second)
	historyLimit := new(oneOf[int32](w, 0, 1, 10))
	none := &spec.IntOrPercent{}
	switch w.kind {
	case spec.KindDeployment:
		return &spec.Deployment{Meta: meta, Spec: spec.DeploymentSpec{
			Replicas: replicas, Selector: selector, Template: w.drawTemplate(), MinReady: minReady, RevisionHistoryLimit: historyLimit,
			ProgressDeadline: oneOf(w, time.Minute, 10*time.Minute), Paused: w.chance(15),
			Strategy: oneOf(w,
				spec.Strategy{Type: spec.Recreate},
				spec.Strategy{MaxSurge: none, MaxUnavailable: w.drawLimit()},
				spec.Strategy{MaxSurge: w.drawLimit(), MaxUnavailable: none},
				spec.Strategy{MaxSurge: w.drawLimit(), MaxUnavailable: w.drawLimit()}),
		}}
	case spec.KindStatefulSet:
		set := &spec.StatefulSet{Meta: meta, Spec: spec.StatefulSetSpec{
			Replicas: replicas, Selector: selector, Template: w.drawTemplate(), MinReady: minReady, RevisionHistoryLimit: historyLimit,
			PodManagementPolicy: oneOf(w, spec.OrderedReady, spec.Parallel), OrdinalsStart: oneOf[int32](w, 0, 0, 1),
			UpdateStrategy: oneOf(w,
				spec.UpdateStrategy{},
				spec.UpdateStrategy{Type: spec.OnDelete},
				spec.UpdateStrategy{MaxUnavailable: w.drawLimit()},
				spec.UpdateStrategy{MaxUnavailable: w.drawLimit(), Partition: oneOf[int32](w, 1, 2)}),
		}}
		if w.storage == inClaim {
			set.Spec.VolumeClaimTemplates = []spec.ClaimTemplate{{Name: claimName, Spec: localClaim}}
		}
		return set
	case spec.KindDaemonSet:
		return &spec.DaemonSet{Meta: meta, Spec: spec.DaemonSetSpec{
			Selector: selector, Template: w.drawTemplate(), MinReady: minReady, RevisionHistoryLimit: historyLimit,
			UpdateStrategy: oneOf(w,
				spec.DaemonSetUpdateStrategy{},
				spec.DaemonSetUpdateStrategy{Type: spec.OnDelete},
				spec.DaemonSetUpdateStrategy{MaxSurge: none, MaxUnavailable: w.drawLimit()},
				spec.DaemonSetUpdateStrategy{MaxSurge: w.drawLimit(), MaxUnavailable: none}),
		}}
	case spec.KindJob:
		return &spec.Job{Meta: meta, Spec: w.drawJobSpec()}
	}
	notes := map[string]string{"note": oneOf(w, "a", "b")}
	return &spec.CronJob{Meta: meta, Spec: spec.CronJobSpec{
		Schedule:                   oneOf(w, "* * * * *", "*/2 * * * *", "*/4 * * * *", "*/10 * * * *"),
		TimeZone:                   oneOf(w, "", "", "", "Asia/Kathmandu"),
		ConcurrencyPolicy:          oneOf(w, spec.AllowConcurrent, spec.ForbidConcurrent, spec.ReplaceConcurrent),
		StartingDeadline:           oneOf(w, nil, nil, new(20*time.Second), new(3*time.Minute)),
		Suspend:                    w.chance(15),
		SuccessfulJobsHistoryLimit: new(oneOf[int32](w, 0, 1)),
		FailedJobsHistoryLimit:     new(oneOf[int32](w, 0, 1)),
		JobTemplate:                spec.JobTemplate{Labels: notes, Annotations: notes, Spec: w.drawJobSpec()},
	}}
}

var localClaim = spec.PersistentVolumeClaimSpec{
	AccessModes: []spec.AccessMode{spec.ReadWriteOnce}, StorageClassName: spec.StorageLocal, StorageBytes: 1 << 20,
}

// drawLimit returns a positive maxSurge or maxUnavailable.
func (w *world) drawLimit() *spec.IntOrPercent {
	if w.chance(30) {
		return &spec.IntOrPercent{Value: oneOf[int32](w, 1, 34, 50, 100), Percent: true}
	}
	return &spec.IntOrPercent{Value: oneOf[int32](w, 1, 1, 2)}
}

func (w *world) drawJobSpec() spec.JobSpec {
	s := spec.JobSpec{
		Template:         w.drawTemplate(),
		Parallelism:      new(oneOf[int32](w, 0, 1, 1, 1, 1, 2, 2, 3)),
		BackoffLimit:     new(oneOf[int32](w, 0, 1, 6, 6)),
		ActiveDeadline:   oneOf(w, nil, nil, nil, new(45*time.Second), new(5*time.Minute)),
		TTLAfterFinished: oneOf(w, nil, nil, new(time.Duration(0)), new(time.Minute)),
		Suspend:          w.chance(10),
	}
	if w.chance(85) {
		s.Completions = new(oneOf[int32](w, 1, 1, 2, 4))
		s.Indexed = w.chance(50)
	}
	s.Template.Spec.RestartPolicy = oneOf(w, spec.RestartNever, spec.RestartNever, spec.RestartOnFailure)
	return s
}

// drawTemplate returns a template with a unique label "version". Only an update has a faulty
// program.
func (w *world) drawTemplate() spec.PodTemplate {
	program := works
	if w.app() != nil && !w.runsJobs() && !w.calm {
		program = oneOf(w, works, works, works, works, neverReady, killsAtStart, killsLater)
	}
	t := spec.PodTemplate{
		Labels: map[string]string{"app": appName, "version": w.unique(program + "-")},
		Spec:   spec.PodSpec{Containers: []spec.Container{{Name: "main", Command: []string{program}}}},
	}
	if w.kind == spec.KindDaemonSet && w.chance(15) {
		t.Spec.NodeSelector = map[string]string{"disk": "ssd"}
	}
	switch w.storage {
	case noData:
		return t
	case inClaim:
		t.Spec.Volumes = []spec.Volume{{Name: claimName, Claim: &spec.ClaimVolume{ClaimName: claimName}}}
	case inHostPath:
		t.Spec.Volumes = []spec.Volume{{Name: claimName, HostPath: hostPath}}
	}
	t.Spec.Containers[0].Mounts = []spec.Mount{{Volume: claimName, Path: "/data"}}
	return t
}

// admit applies the defaults to a manifest, and validates it.
func admit(manifest spec.Workload) []validation.FieldError {
	switch m := manifest.(type) {
	case *spec.Deployment:
		return append(spec.DefaultDeployment(m), spec.ValidateDeployment(m, spec.Options{})...)
	case *spec.StatefulSet:
		return append(spec.DefaultStatefulSet(m), spec.ValidateStatefulSet(m, spec.Options{})...)
	case *spec.DaemonSet:
		return append(spec.DefaultDaemonSet(m), spec.ValidateDaemonSet(m, spec.Options{})...)
	case *spec.Job:
		return append(spec.DefaultJob(m), spec.ValidateJob(m, spec.Options{})...)
	case *spec.CronJob:
		return append(spec.DefaultCronJob(m), spec.ValidateCronJob(m, spec.Options{})...)
	}
	panic(fmt.Sprintf("%T is not a workload", manifest))
}

// mutableFields has the paths of the fields that an update may change, by kind. Reflection finds
// them, so a new field fails the test until drawManifest varies it, or until it is listed here as
// immutable.
var mutableFields = map[string][]string{
	spec.KindDeployment: fieldsExcept(reflect.TypeFor[spec.DeploymentSpec](), "Selector"),
	spec.KindStatefulSet: fieldsExcept(reflect.TypeFor[spec.StatefulSetSpec](),
		"Selector", "VolumeClaimTemplates", "ServiceName", "PodManagementPolicy"),
	spec.KindDaemonSet: fieldsExcept(reflect.TypeFor[spec.DaemonSetSpec](), "Selector"),
	spec.KindJob:       fieldsExcept(reflect.TypeFor[spec.JobSpec](), "Template", "Completions", "Indexed"),
	spec.KindCronJob:   fieldsExcept(reflect.TypeFor[spec.CronJobSpec]()),
}

// fieldsExcept returns paths such as "Strategy" and "Strategy.Type". A pod template counts as one
// field.
func fieldsExcept(t reflect.Type, immutable ...string) (paths []string) {
	for f := range t.Fields() {
		if slices.Contains(immutable, f.Name) {
			continue
		}
		paths = append(paths, f.Name)
		if f.Type.Kind() == reflect.Struct && f.Name != "Template" {
			for _, inner := range fieldsExcept(f.Type) {
				paths = append(paths, f.Name+"."+inner)
			}
		}
	}
	return paths
}

// field returns the field of a workload at a path such as "Spec.Replicas".
func field(o spec.Workload, path string) reflect.Value {
	v := reflect.ValueOf(o).Elem()
	for name := range strings.SplitSeq(path, ".") {
		v = v.FieldByName(name)
	}
	return v
}

// summary describes a manifest in one line.
func summary(o spec.Workload) string {
	t := o.Template()
	template, _ := json.Marshal(t)
	all, _ := json.Marshal(field(o, "Spec").Interface())
	short := fmt.Sprintf("%s %s %v", t.Labels["version"], t.Spec.RestartPolicy, t.Spec.NodeSelector)
	return strings.NewReplacer(string(template), short, `"`, "", "000000000,", "s,").Replace(string(all))
}
