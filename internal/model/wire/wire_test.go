package wire

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/spec/spectest"
)

// kinds is a substitute for kind.Records, because this package cannot import internal/model/kind.
var kinds = []Record{
	NewRecord("pods", PodToProto, PodFromProto),
	NewRecord("nodes", NodeToProto, NodeFromProto),
	NewRecord("events", EventToProto, EventFromProto),
	NewRecord("services", ServiceToProto, ServiceFromProto),
	NewRecord("endpoints", EndpointsToProto, EndpointsFromProto),
	NewRecord("configmaps", ConfigMapToProto, ConfigMapFromProto),
	NewRecord("deployments", DeploymentToProto, DeploymentFromProto),
	NewRecord("budgets", func(b *spec.PodDisruptionBudget) *musterv1.PodDisruptionBudget {
		return PodDisruptionBudgetToProto(b, nil)
	}, PodDisruptionBudgetFromProto),
	NewRecord("checks", func(c *check.Check) *musterv1.Check { return CheckToProto(c, nil) }, CheckFromProto),
}

// records has a generator of random values for each type of stored record.
var records = map[string]func(*rapid.T) any{
	"pods":       func(t *rapid.T) any { return drawRecord[spec.Pod](t) },
	"bindings":   func(t *rapid.T) any { return drawRecord[spec.Binding](t) },
	"stops":      func(t *rapid.T) any { return drawRecord[spec.Stop](t) },
	"podstatus":  func(t *rapid.T) any { return drawRecord[spec.ReportedStatus](t) },
	"probes":     func(t *rapid.T) any { return drawRecord[spec.ProbeRecord](t) },
	"nodes":      func(t *rapid.T) any { return drawRecord[spec.Node](t) },
	"nodeinfo":   func(t *rapid.T) any { return drawRecord[spec.NodeInfo](t) },
	"nodestatus": func(t *rapid.T) any { return drawRecord[spec.NodeStatus](t) },
	"nodelease":  func(t *rapid.T) any { return drawRecord[spec.NodeLease](t) },
	"nodenetwork": func(t *rapid.T) any {
		ip := netip.AddrFrom4([4]byte(rapid.SliceOfN(rapid.Byte(), 4, 4).Draw(t, "ip")))
		return &spec.NodeNetwork{PodCIDR: netip.PrefixFrom(ip, rapid.IntRange(0, 32).Draw(t, "bits"))}
	},
	"endpoints":  func(t *rapid.T) any { return drawRecord[spec.Endpoints](t) },
	"services":   func(t *rapid.T) any { return drawRecord[spec.Service](t) },
	"configmaps": func(t *rapid.T) any { return drawRecord[spec.ConfigMap](t) },
	"secrets": func(t *rapid.T) any {
		s := drawRecord[spec.Secret](t)
		s.Unreadable = ""
		return s
	},
	"deployments":     func(t *rapid.T) any { return drawRecord[spec.Deployment](t) },
	"deploystate":     func(t *rapid.T) any { return drawRecord[spec.DeploymentStatus](t) },
	"deployrevisions": func(t *rapid.T) any { return drawRecord[spec.ControllerRevision](t) },
	"budgets":         func(t *rapid.T) any { return drawRecord[spec.PodDisruptionBudget](t) },
	"budgetstate":     func(t *rapid.T) any { return drawRecord[spec.BudgetState](t) },
	"events":          func(t *rapid.T) any { return drawRecord[spec.Event](t) },
	"failovers":       func(t *rapid.T) any { return drawRecord[spec.Failover](t) },
	"checks":          func(t *rapid.T) any { return drawRecord[check.Check](t) },
	"checkstate":      func(t *rapid.T) any { return drawRecord[check.TargetRecord](t) },
	"leader":          func(t *rapid.T) any { return drawRecord[spec.Leadership](t) },
	"alerts":          func(t *rapid.T) any { return drawRecord[spec.Blob](t) },
	"config":          func(t *rapid.T) any { return drawRecord[spec.Blob](t) },
}

func TestEveryRecordRoundTrips(t *testing.T) {
	for family, draw := range records {
		t.Run(family, func(t *testing.T) {
			t.Parallel()
			rapid.Check(t, func(t *rapid.T) {
				want := draw(t)
				codec := Codec{Kinds: kinds, Secrets: fakeSealer{}, Specs: &SpecCache{}}
				data, err := codec.Encode(want)
				if err != nil {
					t.Fatal(err)
				}
				got, err := codec.Decode(family, data)
				if err != nil {
					t.Fatal(err)
				}
				if diff := cmp.Diff(want, got, cmp.Comparer(func(a, b netip.Prefix) bool { return a == b })); diff != "" {
					t.Fatal(diff)
				}
				again, err := codec.Encode(got)
				if err != nil || !bytes.Equal(data, again) {
					t.Fatalf("equal records have different bytes: %v", err)
				}
			})
		})
	}
}

// fakeSealer only pretends to encrypt Secrets. Open still fails unless it gets the same path as
// Seal.
type fakeSealer struct{}

func (fakeSealer) Seal(path string, plain []byte) ([]byte, string, error) {
	return append([]byte(path+"\x00"), plain...), "key", nil
}

func (fakeSealer) Open(path, _ string, sealed []byte) ([]byte, error) {
	plain, ok := bytes.CutPrefix(sealed, []byte(path+"\x00"))
	if !ok {
		return nil, errors.New("sealed for another path")
	}
	return plain, nil
}

func TestUndecryptableSecretDecodesWithoutData(t *testing.T) {
	secret := &spec.Secret{
		Meta: spec.Meta{Namespace: "default", Name: "db"}, Type: "Opaque", Data: map[string][]byte{"password": []byte("hunter2")},
	}
	sealed, err := Codec{Secrets: fakeSealer{}}.Encode(secret)
	if err != nil {
		t.Fatal(err)
	}
	got, err := Codec{}.Decode("secrets", sealed)
	if err != nil {
		t.Fatal(err)
	}
	if s := got.(*spec.Secret); s.Name != "db" || s.Type != "Opaque" || s.Data != nil || s.Unreadable == "" {
		t.Errorf("decoded without a key as %+v", s)
	}
	if _, err := (Codec{}).Encode(secret); err == nil {
		t.Error("a secret is encoded in the clear")
	}
}

func TestCodecRejectsUnknownTypesAndBadInput(t *testing.T) {
	if _, err := (Codec{}).Encode(3); err == nil || err.Error() != "type int cannot be stored" {
		t.Errorf("Encode(3): %v", err)
	}
	if _, err := (Codec{}).Encode(spec.Pod{}); err == nil {
		t.Error("Encode accepted a pod that is not a pointer")
	}
	const want = `unknown family "toasters": a newer version of muster wrote it`
	if _, err := (Codec{}).Decode("toasters", nil); err == nil || err.Error() != want {
		t.Errorf("Decode toasters: %v", err)
	}
	for family := range records {
		if _, err := (Codec{Kinds: kinds}).Decode(family, []byte{0xff}); err == nil {
			t.Errorf("%s: Decode accepted a truncated message", family)
		}
	}
	if Equal(3, 3) {
		t.Error("Equal is true for a type that cannot be stored")
	}
}

func TestDecodeErrorsNameTheField(t *testing.T) {
	pod := func(change func(*musterv1.Pod)) error {
		pb := PodToProto(&spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Liveness: &spec.Probe{}}}}})
		change(pb)
		_, err := PodFromProto(pb)
		return err
	}
	liveness := func(pb *musterv1.Pod) *musterv1.Probe { return pb.GetSpec().GetContainers()[0].GetLiveness() }
	tooLong := &durationpb.Duration{Seconds: math.MaxInt64 / int64(time.Second)}
	for _, c := range []struct {
		want string
		err  error
	}{
		{"spec.restart_policy: unknown RestartPolicy value 9", pod(func(pb *musterv1.Pod) { pb.Spec.RestartPolicy = 9 })},
		{"spec.containers[0].restart_policy: ", pod(func(pb *musterv1.Pod) { pb.Spec.Containers[0].RestartPolicy = -1 })},
		{
			"spec.containers[0].liveness.period: ", pod(func(pb *musterv1.Pod) {
				liveness(pb).Period = &durationpb.Duration{Seconds: 1, Nanos: -1}
			}),
		},
		{"spec.containers[0].liveness.timeout: 9223372036 s is out of range", pod(func(pb *musterv1.Pod) { liveness(pb).Timeout = tooLong })},
		{"spec.containers[0].liveness.termination_grace: ", pod(func(pb *musterv1.Pod) { liveness(pb).TerminationGrace = tooLong })},
		{"spec.termination_grace: ", pod(func(pb *musterv1.Pod) { pb.Spec.TerminationGrace = &durationpb.Duration{Seconds: -tooLong.Seconds} })},
		{"meta.create_time: ", pod(func(pb *musterv1.Pod) { pb.Meta.CreateTime = &timestamppb.Timestamp{Nanos: -1} })},
		{"status.phase: ", func() error {
			_, err := PodStatusFromProto(&musterv1.PodStatus{Phase: 77})
			return err
		}()},
		{"spec.selector.match_expressions[0].operator: ", func() error {
			_, err := DeploymentFromProto(&musterv1.Deployment{Spec: &musterv1.DeploymentSpec{
				Selector: &musterv1.LabelSelector{MatchExpressions: []*musterv1.LabelExpression{{Key: "a"}}},
			}})
			return err
		}()},
		{"class: ", func() error {
			_, err := FailoverFromProto(&musterv1.Failover{})
			return err
		}()},
		{"unknown ProbeKind value 0", func() error {
			_, err := ProbeKindFromProto(0)
			return err
		}()},
		{"unknown ProbeResult value 0", func() error {
			_, err := ProbeResultFromProto(0)
			return err
		}()},
		{"unknown FailoverClass value 0", func() error {
			_, err := FailoverClassFromProto(0)
			return err
		}()},
	} {
		if c.err == nil || !strings.HasPrefix(c.err.Error(), c.want) {
			t.Errorf("%v, want %s…", c.err, c.want)
		}
	}
}

func TestNilMessagesDecodeAsUnset(t *testing.T) {
	p, err := PodFromProto(nil)
	if err != nil || p.Spec.TerminationGrace != spec.UnsetGrace {
		t.Errorf("got %+v, %v; want an unset grace period", p, err)
	}
	if d, err := DeploymentFromProto(nil); err != nil || d.Spec.Replicas != 1 {
		t.Errorf("got %+v, %v; want the default of 1 replica", d, err)
	}
	zero := int32(0)
	if d, err := DeploymentFromProto(&musterv1.Deployment{Spec: &musterv1.DeploymentSpec{Replicas: &zero}}); err != nil ||
		d.Spec.Replicas != 0 {
		t.Errorf("got %+v, %v; want 0 replicas", d, err)
	}
}

// The lists in enum.go are correct only if their values are in the right order. This test checks
// the order by comparing each value with its name in the proto file.
func TestEveryEnumValueMapsToThePlainValueOfTheSameName(t *testing.T) {
	checkEnum(t, encodeProbeKind, decodeProbeKind)
	checkEnum(t, encodeResult, decodeResult)
	checkEnum(t, encodeOutcome, decodeOutcome)
}

func checkEnum[E protoEnum, T any](t *testing.T, toProto func(T) E, fromProto func(*parser, E) T) {
	t.Helper()
	values := E(0).Descriptor().Values()
	prefix := strings.TrimSuffix(string(values.Get(0).Name()), "UNSPECIFIED")
	for i := 1; i < values.Len(); i++ {
		e := E(values.Get(i).Number())
		want := strings.ReplaceAll(strings.TrimPrefix(fmt.Sprint(e), prefix), "_", "")
		if got, err := parseEnum(e, fromProto); err != nil || !strings.EqualFold(fmt.Sprint(got), want) || toProto(got) != e {
			t.Errorf("%v decodes to %v, %v, which encodes to %v", e, got, err, toProto(got))
		}
	}
}

// attempt generates a random attempt that ResultsToProto can encode without loss. Its times have
// microsecond precision, and its Instance and Output fields are empty.
func attempt(t *rapid.T, base time.Time) spec.Attempt {
	us := func(name string, most int64) time.Duration {
		return time.Duration(rapid.Int64Range(0, most).Draw(t, name)) * time.Microsecond
	}
	measured := func(name string) time.Duration {
		if rapid.Bool().Draw(t, name+" not measured") {
			return -1
		}
		return us(name, math.MaxUint32-2)
	}
	d := spectest.Draw[spec.Attempt](t)
	return spec.Attempt{
		Start: base.Add(us("start", 1e12)), Outcome: d.Outcome, Result: d.Result, Duration: us("duration", math.MaxUint32-1),
		CPU: measured("cpu"), Lag: measured("lag"),
	}
}

func TestResultBatchRoundTrips(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base := time.Unix(1_700_000_000, 123_456_000).UTC()
		want := &Results{Dropped: rapid.Uint64().Draw(t, "dropped"), Results: []HandleAttempt{}}
		for range rapid.IntRange(0, 20).Draw(t, "results") {
			want.Results = append(want.Results, HandleAttempt{Handle: rapid.Uint32().Draw(t, "handle"), Attempt: attempt(t, base)})
		}
		for range rapid.IntRange(0, 5).Draw(t, "changes") {
			s := spectest.Draw[spec.ProbeState](t)
			// These fields are not sent. The receiver looks them up by Handle, the number that
			// identifies the probe.
			s.ID = spec.ProbeID{}
			s.Pod = spec.ObjectName{}
			s.Handler = ""
			s.Period = 0
			if s.Last != nil {
				s.Last.Start = s.Last.Start.Truncate(time.Microsecond)
			}
			want.Changes = append(want.Changes, HandleState{Handle: rapid.Uint32().Draw(t, "handle"), State: *s})
		}
		data, err := proto.Marshal(ResultsToProto(want))
		if err != nil {
			t.Fatal(err)
		}
		var pb agentv1.ResultBatch
		if err := proto.Unmarshal(data, &pb); err != nil {
			t.Fatal(err)
		}
		got, err := ResultsFromProto(&pb)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(want, &Results{Results: received(got), Changes: got.Changes, Dropped: got.Dropped}); diff != "" {
			t.Fatal(diff)
		}
	})
}

func TestAttemptHasSameStartTimeInResultsAndChanges(t *testing.T) {
	first := time.Unix(1_700_000_000, 123_456_789)
	second := spec.Attempt{Start: first.Add(1_000_000_500), Outcome: spec.OutcomeFailure, Result: spec.ResultFailure}
	got, err := ResultsFromProto(ResultsToProto(&Results{
		Results: []HandleAttempt{{1, spec.Attempt{Start: first, Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess}}, {1, second}},
		Changes: []HandleState{{1, spec.ProbeState{Verdict: spec.ResultFailure, Last: &second}}},
	}))
	if err != nil {
		t.Fatal(err)
	}
	if alone, with := received(got)[1].Attempt.Start, got.Changes[0].State.Last.Start; !alone.Equal(with) {
		t.Errorf("start time is %v in the results but %v in the changes", alone, with)
	}
}

func received(r *ReceivedResults) []HandleAttempt {
	all := []HandleAttempt{}
	for h, a := range r.Attempts() {
		all = append(all, HandleAttempt{Handle: h, Attempt: *a})
	}
	return all
}

func TestInvalidResultBatchIsRejected(t *testing.T) {
	batch := func(n int) *agentv1.ResultBatch {
		r := &Results{Results: make([]HandleAttempt, n)}
		for i := range r.Results {
			r.Results[i].Attempt = spec.Attempt{Start: time.Unix(1, 0), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess}
		}
		return ResultsToProto(r)
	}
	if _, err := ResultsFromProto(batch(MaxResults)); err != nil {
		t.Errorf("%d results: %v", MaxResults, err)
	}
	for want, spoil := range map[string]func(*agentv1.ResultBatch){
		"outcome: 1 entries, handle has 2":       func(b *agentv1.ResultBatch) { b.Outcome = b.Outcome[:1] },
		"start_us: 3 entries, handle has 2":      func(b *agentv1.ResultBatch) { b.StartUs = append(b.StartUs, 1) },
		"duration_us: 0 entries, handle has 2":   func(b *agentv1.ResultBatch) { b.DurationUs = nil },
		"cpu_us: 1 entries, handle has 2":        func(b *agentv1.ResultBatch) { b.CpuUs = b.CpuUs[:1] },
		"lag_us: 1 entries, handle has 2":        func(b *agentv1.ResultBatch) { b.LagUs = b.LagUs[:1] },
		"outcome: unknown ProbeOutcome value 15": func(b *agentv1.ResultBatch) { b.Outcome[1] = 0x2f },
		"outcome: unknown ProbeResult value 9":   func(b *agentv1.ResultBatch) { b.Outcome[1] = 0x91 },
		"base: ":                                 func(b *agentv1.ResultBatch) { b.Base = &timestamppb.Timestamp{Nanos: -1} },
		"changes[0].verdict: ":                   func(b *agentv1.ResultBatch) { b.Changes = []*agentv1.ProbeChange{{}} },
		"2 results and 20001 changes, at most 20000 each": func(b *agentv1.ResultBatch) {
			b.Changes = make([]*agentv1.ProbeChange, MaxResults+1)
		},
	} {
		b := batch(2)
		spoil(b)
		if _, err := ResultsFromProto(b); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%v, want %s…", err, want)
		}
	}
	b := batch(MaxResults + 1)
	if _, err := ResultsFromProto(b); err == nil || !strings.Contains(err.Error(), "20001 results") {
		t.Errorf("%d results: %v", MaxResults+1, err)
	}
}

// FuzzDecode checks that no input makes a decoder panic, and that every accepted record
// round-trips.
func FuzzDecode(f *testing.F) {
	families := make([]string, 0, len(records))
	for family := range records {
		families = append(families, family)
	}
	f.Add([]byte{})
	f.Add([]byte("\x0a\x04\x0a\x02ns"))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, family := range families {
			codec := Codec{Kinds: kinds, Secrets: fakeSealer{}, Specs: &SpecCache{}}
			v, err := codec.Decode(family, data)
			if s, ok := v.(*spec.Secret); err != nil || ok && s.Unreadable != "" {
				continue
			}
			kept, err := codec.Encode(v)
			if err != nil {
				t.Fatalf("%s: %v", family, err)
			}
			again, err := codec.Decode(family, kept)
			if encoded, _ := codec.Encode(again); err != nil || !bytes.Equal(kept, encoded) {
				t.Fatalf("%s: a round trip changed the record: %v", family, err)
			}
		}
		var b agentv1.ResultBatch
		if proto.Unmarshal(data, &b) == nil {
			_, _ = ResultsFromProto(&b)
		}
	})
}

// By default, goverter encodes a zero struct as an empty message instead of omitting it. Adding a
// struct field would then change the encoding of all existing records.
func TestZeroStructsAreLeftOutOfRecords(t *testing.T) {
	pod := PodToProto(&spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{}}}})
	service := ServiceToProto(&spec.Service{Spec: spec.ServiceSpec{Ports: []spec.ServicePort{{}}}})
	status := PodStatusToProto(&spec.PodStatus{Containers: []spec.ContainerStatus{{}}})
	for got, want := range map[proto.Message]proto.Message{
		pod.GetMeta():     &musterv1.ObjectMeta{},
		pod.GetSpec():     &musterv1.PodSpec{Containers: []*musterv1.Container{{}}, TerminationGrace: durationpb.New(0)},
		service.GetSpec(): &musterv1.ServiceSpec{Ports: []*musterv1.ServicePort{{}}},
		status:            &musterv1.PodStatus{Containers: []*musterv1.ContainerStatus{{}}},
	} {
		if !proto.Equal(got, want) {
			t.Errorf("%T: got %v, want %v", got, got, want)
		}
	}
}

func TestFlagsThatOnlyVersion010ReadsAreStillSent(t *testing.T) {
	if !NodeInfoToProto(&spec.NodeInfo{GossipAddress: "10.0.0.1:7702"}).GetTestsPaths() {
		t.Error("a node lacks tests_paths")
	}
	if !enc.pathTest(&spec.NodePathTest{GossipAddress: "10.0.0.1:7702"}).GetEchoes() {
		t.Error("a test lacks echoes")
	}
}
