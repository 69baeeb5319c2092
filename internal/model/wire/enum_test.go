package wire

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"pgregory.net/rapid"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/spec/spectest"
)

var (
	protocols     = []string{"TCP", "UDP"}
	policies      = []string{"", spec.TrafficCluster, spec.TrafficLocal}
	profiles      = []string{"", spec.SeccompUnconfined, spec.SeccompRuntimeDefault}
	configKinds   = []string{spec.KindConfigMap, spec.KindSecret}
	filesKinds    = []string{spec.FilesConfigMap, spec.FilesSecret, spec.FilesDownwardAPI, spec.FilesProjected}
	hostPathTypes = []string{"", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket", "CharDevice", "BlockDevice"}
	stopReasons   = []string{"drain", "move", "taint", "shutdown", "cannot-start", "Partitioned"}
)

// closedSets lists the values of the string fields in package spec that are enums in the API.
var closedSets = map[string][]string{
	"Port.Protocol": protocols, "ServicePort.Protocol": protocols, "EndpointPort.Protocol": protocols,
	"ServiceSpec.InternalPolicy": policies, "ServiceSpec.ExternalPolicy": policies,
	"PodSecurity.Seccomp": profiles, "ContainerSecurity.Seccomp": profiles,
	"EnvFrom.Kind": configKinds, "KeyRef.Kind": configKinds, "Files.Kind": filesKinds, "FileSource.Kind": filesKinds,

	"ServiceSpec.Type":                   {spec.ServiceClusterIP, spec.ServiceNodePort, spec.ServiceLoadBalancer, spec.ServiceExternalName},
	"ServiceSpec.Affinity":               {spec.AffinityNone, spec.AffinityClientIP},
	"PodSpec.DNSPolicy":                  {"", spec.DNSClusterFirst, spec.DNSClusterFirstWithHostNet, spec.DNSDefault, spec.DNSNone},
	"Container.ImagePullPolicy":          {"", string(spec.PullAlways), string(spec.PullIfNotPresent), string(spec.PullNever)},
	"Container.TerminationMessagePolicy": {"", spec.TerminationMessageFile, spec.TerminationMessageFallbackToLogs},
	"ResourceRef.Resource": {
		"limits.cpu", "limits.memory", "limits.ephemeral-storage", "requests.cpu", "requests.memory", "requests.ephemeral-storage",
	},
	"RestartRule.Action":           {spec.ActionRestart, spec.ActionRestartAll},
	"Volume.HostPathType":          hostPathTypes,
	"HTTPAction.Scheme":            {"HTTP", "HTTPS"},
	"HTTPAction.Protocol":          {"", "HTTP1", "HTTP2"},
	"GRPCAction.Mode":              {"", "Plaintext", "TLS"},
	"PodStatus.Fence":              {"", "kernel", "best-effort"},
	"Event.Type":                   {spec.EventNormal, spec.EventWarning},
	"Event.Source":                 {"agent", "coordinator"},
	"Stop.Reason":                  stopReasons,
	"Failover.Cause":               append([]string{string(spec.VerdictLost), string(spec.VerdictAgentDown)}, stopReasons...),
	"NodeInfo.Isolation":           {"full", "user", "none"},
	"NodeInfo.Images":              {spec.ImagesRun, spec.ImagesIgnore, spec.ImagesRefuse},
	"NodeInfo.Network":             {"", spec.NetworkNone, spec.NetworkHostGW},
	"NodeStatus.Member":            {"", "alive", "dead", "left"},
	"NodeStatus.UnreachableReason": {"", string(spec.SessionDown), string(spec.RenewalsLate), string(spec.CutOff)},
}

// drawRecord is like spectest.Draw, but takes the values of closedSets for their fields.
func drawRecord[T any](t *rapid.T) *T {
	var visit func(v reflect.Value)
	visit = func(v reflect.Value) {
		v = reflect.Indirect(v)
		switch v.Kind() {
		case reflect.Slice:
			for i := range v.Len() {
				visit(v.Index(i))
			}
		case reflect.Struct:
			for f, field := range v.Fields() {
				if values := closedSets[v.Type().Name()+"."+f.Name]; values != nil {
					field.SetString(rapid.SampledFrom(values).Draw(t, f.Name))
				} else if f.IsExported() {
					visit(field)
				}
			}
		default:
		}
	}
	record := spectest.Draw[T](t)
	visit(reflect.ValueOf(record))
	return record
}

func TestEveryEnumHasNoGapsAndTextsThatMatchItsNames(t *testing.T) {
	letters := func(s string) string { return regexp.MustCompile(`[-_.]`).ReplaceAllString(strings.ToLower(s), "") }
	checked := 0
	protoregistry.GlobalTypes.RangeEnums(func(e protoreflect.EnumType) bool {
		if !strings.HasPrefix(string(e.Descriptor().FullName()), "muster.") {
			return true
		}
		checked++
		values := e.Descriptor().Values()
		prefix := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")
		for i := 1; i < values.Len(); i++ {
			v := values.Get(i)
			text := Text(e.New(v.Number()))
			isOperator := slices.Contains([]string{"=", "!=", "=~", "!~"}, text)
			textFits := isOperator || letters(prefix+text) == letters(string(v.Name()))
			if int(v.Number()) != i || !textFits {
				t.Errorf("%s is value %d of its enum, with the number %d and the text %q", v.FullName(), i, v.Number(), text)
			}
		}
		return true
	})
	if checked == 0 {
		t.Error("found no enums")
	}
}

// DiagnosisToProto converts these values by number.
func TestDiagnosisKindsHaveTheNumbersOfTheAPI(t *testing.T) {
	for kind, want := range map[diagnosis.Kind]string{
		diagnosis.Healthy: "healthy", diagnosis.Pending: "pending", diagnosis.Starting: "starting", diagnosis.Liveness: "liveness",
		diagnosis.Startup: "startup", diagnosis.OOMKilled: "oom_killed", diagnosis.Crashed: "crashed", diagnosis.Hook: "hook",
		diagnosis.Stopped: "stopped", diagnosis.Moved: "moved", diagnosis.Unready: "unready", diagnosis.Node: "node",
		diagnosis.Deleting: "deleting", diagnosis.Finished: "finished",
	} {
		if got := Text(DiagnosisToProto(&diagnosis.Diagnosis{Kind: kind}).GetKind()); got != want {
			t.Errorf("kind %d is %q, want %q", kind, got, want)
		}
	}
	for kind, want := range map[diagnosis.StepKind]string{
		diagnosis.Started: "started", diagnosis.Attempt: "attempt", diagnosis.Kill: "kill", diagnosis.Ended: "ended",
		diagnosis.Output: "output", diagnosis.Backoff: "backoff", diagnosis.Phase: "phase", diagnosis.State: "state",
		diagnosis.Requested: "requested", diagnosis.Verdict: "verdict",
	} {
		if got := Text(DiagnosisToProto(&diagnosis.Diagnosis{Steps: []diagnosis.Step{{Kind: kind}}}).GetSteps()[0].GetKind()); got != want {
			t.Errorf("step kind %d is %q, want %q", kind, got, want)
		}
	}
}

func TestUnknownValuesNeverBecomeDefaults(t *testing.T) {
	for n, want := range map[musterv1.Protocol]string{-1: "-1", 0: "", 2: "UDP", 3: "3"} {
		if got := Text(n); got != want {
			t.Errorf("the text of %d is %q, want %q", n, got, want)
		}
	}
	_, err := ServiceFromProto(ServiceToProto(&spec.Service{Spec: spec.ServiceSpec{Ports: []spec.ServicePort{{Protocol: "SCTP"}}}}))
	if err == nil || !strings.HasPrefix(err.Error(), "spec.ports[0].protocol: ") {
		t.Errorf("got %v, want an error about the protocol", err)
	}
}

func TestUnknownNumberInAnyEnumFieldIsRejectedByName(t *testing.T) {
	checkEnumFields(t, PodFromProto, "status", "failover_class")
	checkEnumFields(t, ReportedStatusFromProto)
	checkEnumFields(t, DeploymentFromProto)
	checkEnumFields(t, ServiceFromProto)
	checkEnumFields(t, EndpointsFromProto)
	checkEnumFields(t, EventFromProto)
	checkEnumFields(t, FailoverFromProto)
	checkEnumFields(t, NodeInfoFromProto, "check_handlers") // a newer agent may have more
	checkEnumFields(t, CheckFromProto, "status")
	checkEnumFields(t, parseWith(dec.targetRecord))
	checkEnumFields(t, NodeStatusFromProto)
	checkEnumFields(t, parseWith(dec.stop))
}

// checkEnumFields sets each enum field of M and its nested messages in turn to an unknown number,
// and expects an error with the field's path. ignored lists the paths that decode does not read.
func checkEnumFields[M proto.Message, T any](t *testing.T, decode func(M) (T, error), ignored ...string) {
	t.Helper()
	var root M
	root = root.ProtoReflect().New().Interface().(M)
	var visit func(m protoreflect.Message, at string)
	visit = func(m protoreflect.Message, at string) {
		fields := m.Descriptor().Fields()
		for i := range fields.Len() {
			if f := fields.Get(i); f.Enum() != nil && !f.IsList() {
				m.Set(f, protoreflect.ValueOfEnum(1)) // some enums are required
			}
		}
		for i := range fields.Len() {
			f := fields.Get(i)
			switch path := at + f.TextName(); {
			case slices.Contains(ignored, path), f.IsMap():
			case f.Enum() != nil:
				m.Set(f, protoreflect.ValueOfEnum(99))
				if _, err := decode(root); err == nil || err.Error() != fmt.Sprintf("%s: unknown %s value 99", path, f.Enum().Name()) {
					t.Errorf("%T, %s: got the error %v", root, path, err)
				}
				m.Set(f, protoreflect.ValueOfEnum(1))
			case f.Message() != nil && f.IsList():
				visit(m.Mutable(f).List().AppendMutable().Message(), path+"[0].")
				m.Clear(f)
			case f.Message() != nil:
				visit(m.Mutable(f).Message(), path+".")
				m.Clear(f)
			}
		}
	}
	visit(root.ProtoReflect(), "")
}

func TestRouteWithUnknownValuesOpensNothingMore(t *testing.T) {
	_, route := NamedServiceFromProto(&agentv1.NamedService{
		Ports: []*musterv1.EndpointPort{{Name: "new", Protocol: 99}, {Name: "dns", Protocol: musterv1.Protocol_PROTOCOL_UDP}},
		Spec:  &musterv1.ServiceSpec{InternalTrafficPolicy: 99, Ports: []*musterv1.ServicePort{{Port: 1}, {Port: 53}}},
	})
	want := []spec.RoutePort{{Name: "dns", Protocol: "UDP", Port: 53}}
	if !slices.Equal(route.Ports, want) || !route.InternalLocal || route.ExternalLocal {
		t.Errorf("got %+v, want only the port dns, and only the internal policy local", route)
	}
}

func TestPodWithTheExitCodesOfACheckIsRefused(t *testing.T) {
	exec := &musterv1.ExecAction{Command: []string{"true"}, ExitCodes: musterv1.ExitCodes_EXIT_CODES_PLUGIN}
	_, err := parse(&musterv1.Probe{Handler: &musterv1.Probe_Exec{Exec: exec}}, dec.probe)
	if err == nil || !strings.Contains(err.Error(), "exec.exit_codes: only a check") {
		t.Errorf("got %v, want an error that names the field", err)
	}
}
