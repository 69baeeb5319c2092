// Package spectest generates random values of the types in internal/model/spec for property tests.
// The values need not pass validation, but they are well-formed. For example, a name may be any
// text, but a probe never has two handlers.
package spectest

import (
	"fmt"
	"reflect"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// choices lists the values to generate for each enum type. It omits values that mean "unset", which
// stored objects never contain.
var choices = map[reflect.Type][]any{}

func allow[T any](values ...T) {
	for _, v := range values {
		choices[reflect.TypeFor[T]()] = append(choices[reflect.TypeFor[T]()], v)
	}
}

func init() {
	allow(spec.Fast, spec.Fenced, spec.Stay)
	allow(spec.RestartAlways, spec.RestartOnFailure, spec.RestartNever)
	allow(spec.PhasePending, spec.PhaseRunning, spec.PhaseSucceeded, spec.PhaseFailed)
	allow(spec.Liveness, spec.Readiness, spec.Startup)
	allow(spec.OutcomeSuccess, spec.OutcomeWarning, spec.OutcomeFailure, spec.OutcomeErrored, spec.OutcomeInconclusive)
	allow(spec.ResultUnknown, spec.ResultSuccess, spec.ResultFailure)
	allow(spec.ReasonThreshold, spec.ReasonContainerStarted, spec.ReasonContainerExited, spec.ReasonAgentRestarted)
	allow(spec.VerdictReady, spec.VerdictUnreachable, spec.VerdictAgentDown, spec.VerdictLost, spec.VerdictPartitioned)
	allow(spec.PathGuard, spec.PathGossipUDP, spec.PathGossipTCP, spec.PathPodNetwork)
	allow(spec.PathAnswered, spec.PathSmallOnly, spec.PathSilent, spec.PathRefused, spec.PathOtherMachine)
	allow(spec.FromCoordinator, spec.ToCoordinator, spec.FromNodes, spec.FromSomeNodes)
	allow(spec.TestPoll, spec.TestAny, spec.TestEach)
	allow(spec.LeaseOpen, spec.LeaseSealing, spec.LeaseSealed)
	allow(spec.NoSchedule, spec.PreferNoSchedule, spec.NoExecute)
	allow(spec.TolerationEqual, spec.TolerationExists)
	allow(spec.NodeIn, spec.NodeNotIn, spec.NodeExists, spec.NodeDoesNotExist, spec.NodeGt, spec.NodeLt)
	allow(spec.DoNotSchedule, spec.ScheduleAnyway)
	allow(spec.PolicyHonor, spec.PolicyIgnore)
	allow(spec.In, spec.NotIn, spec.Exists, spec.DoesNotExist)
	allow(spec.RollingUpdate, spec.Recreate)
	allow(spec.UpdateStrategy{Type: spec.OnDelete}, spec.UpdateStrategy{Type: spec.RollingUpdate},
		spec.UpdateStrategy{Type: spec.RollingUpdate, Partition: 2, MaxUnavailable: &spec.IntOrPercent{Value: 3}})
	allow(spec.DaemonSetUpdateStrategy{Type: spec.OnDelete},
		spec.DaemonSetUpdateStrategy{Type: spec.RollingUpdate, MaxSurge: &spec.IntOrPercent{Value: 2}, MaxUnavailable: &spec.IntOrPercent{}})
	allow(spec.AllowConcurrent, spec.ForbidConcurrent, spec.ReplaceConcurrent)
	allow(spec.OrderedReady, spec.Parallel)
	allow(spec.ReadWriteOnce, spec.ReadWriteOncePod, spec.ReadOnlyMany, spec.ReadWriteMany)
	allow(spec.ClaimBound, spec.ClaimLost)
	allow(spec.IfHealthyBudget, spec.AlwaysAllow)
	allow("", check.IPv4, check.IPv6)
	allow("", check.AnyAddress, check.AllAddresses)
	allow(check.Handlers()...)
	allow(check.VoteMissing, check.VotePass, check.VoteWarn, check.VoteFail)
	allow(check.Up, check.Warning, check.Down, check.Unknown)
	allow("", check.ReasonDNS, check.ReasonStatus, check.ReasonSlow, check.ReasonUnconfirmed)
	allow("", check.PhaseConnect, check.PhaseExchange)
	allow("", check.ExitCodesPlugin, check.ExitCodesCommand)
	allow("", check.AuthHeader, check.AuthRawHeader, check.AuthBody)
	// The steps of an attempt are either nil or not empty.
	allow(nil, &[]check.StepResult{{Name: "form", Duration: time.Second, StatusCode: 200}, {Name: "login"}})
	allow(spec.ConditionTrue, spec.ConditionFalse, spec.ConditionUnknown)
}

// Draw returns a random T. Its slices and maps are nil or have up to two elements. Its times are in
// UTC. Its durations are not negative, except in fields where a negative value means "unset".
func Draw[T any](t *rapid.T) *T {
	v := new(T)
	fill(t, reflect.ValueOf(v).Elem())
	return v
}

// Fill is like Draw, but stores the random value in *p, which must be zero.
func Fill(t *rapid.T, p any) { fill(t, reflect.ValueOf(p).Elem()) }

func fill(t *rapid.T, v reflect.Value) {
	if some := choices[v.Type()]; some != nil {
		v.Set(reflect.ValueOf(rapid.SampledFrom(some).Draw(t, v.Type().Name())))
		return
	}
	switch v.Interface().(type) {
	case time.Time:
		if rapid.Bool().Draw(t, "timed") {
			ns := rapid.Int64Range(0, 999_999_999).Draw(t, "ns")
			v.Set(reflect.ValueOf(time.Unix(rapid.Int64Range(1, 1<<33).Draw(t, "s"), ns).UTC()))
		}
		return
	case time.Duration:
		v.SetInt(rapid.Int64Range(0, 1<<60).Draw(t, "duration"))
		return
	}
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(t, field)
		}
		makeConsistent(t, v)
	case reflect.Pointer:
		if v.Type() == reflect.TypeFor[*spec.PodSpec]() || rapid.Bool().Draw(t, "set") {
			v.Set(reflect.New(v.Type().Elem()))
			fill(t, v.Elem())
		}
	case reflect.Slice:
		if n := rapid.IntRange(0, 2).Draw(t, "n"); n > 0 {
			v.Set(reflect.MakeSlice(v.Type(), n, n))
			for i := range n {
				fill(t, v.Index(i))
			}
		}
	case reflect.Map:
		if n := rapid.IntRange(0, 2).Draw(t, "n"); n > 0 {
			v.Set(reflect.MakeMap(v.Type()))
			for i := range n {
				value := reflect.New(v.Type().Elem()).Elem()
				fill(t, value)
				if value.Kind() == reflect.Slice && value.IsNil() {
					// Use an empty slice, because protobuf never decodes a map value as nil.
					value.Set(reflect.MakeSlice(value.Type(), 0, 0))
				}
				v.SetMapIndex(reflect.ValueOf(fmt.Sprintf("key%d", i)), value)
			}
		}
	case reflect.String:
		v.SetString(rapid.StringN(0, 8, 32).Draw(t, "text"))
	case reflect.Bool:
		v.SetBool(rapid.Bool().Draw(t, "bool"))
	case reflect.Int32:
		v.SetInt(int64(rapid.Int32().Draw(t, "n")))
	case reflect.Int64:
		v.SetInt(rapid.Int64().Draw(t, "n"))
	case reflect.Float32, reflect.Float64:
		v.SetFloat(float64(rapid.Float32().Draw(t, "x")))
	case reflect.Uint8:
		v.SetUint(uint64(rapid.Byte().Draw(t, "byte")))
	case reflect.Uint32:
		v.SetUint(uint64(rapid.Uint32().Draw(t, "n")))
	case reflect.Uint64:
		v.SetUint(rapid.Uint64().Draw(t, "n"))
	default:
		panic("no way to draw a " + v.Type().String())
	}
}

// makeConsistent adjusts the fields of a struct that depend on each other.
func makeConsistent(t *rapid.T, v reflect.Value) {
	// maybeUnset randomly sets durations to -1, which means "not measured" or "not reached".
	maybeUnset := func(ds ...*time.Duration) {
		for _, d := range ds {
			if rapid.Bool().Draw(t, "not") {
				*d = -1
			}
		}
	}
	switch x := v.Addr().Interface().(type) {
	case *spec.Meta:
		if !x.Deleting() {
			x.DeleteGrace = 0
		}
	case *spec.PodSpec:
		if rapid.Bool().Draw(t, "unset grace") {
			x.TerminationGrace = spec.UnsetGrace
		}
	case *spec.Port:
		x.HostPort = 0
	case *spec.PortRef:
		if x.Name != "" {
			x.Number = 0
		}
	case *spec.Handler:
		keepOneField(t, v)
	case *spec.Hook:
		keepOneField(t, v)
	case *spec.ContainerState:
		keepOneField(t, v)
	case *spec.Attempt:
		maybeUnset(&x.CPU, &x.Lag)
	case *spec.FailoverPhases:
		maybeUnset(&x.Detect, &x.Confirm, &x.Fence, &x.Place, &x.Deliver, &x.Start, &x.Ready)
	}
}

// keepOneField clears all fields of a struct except a random one.
func keepOneField(t *rapid.T, v reflect.Value) {
	keep := rapid.IntRange(0, v.NumField()-1).Draw(t, "which")
	for i := range v.NumField() {
		if i != keep {
			v.Field(i).SetZero()
		}
	}
}
