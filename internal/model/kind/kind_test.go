package kind

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

func TestNamesAndFamiliesAreUnique(t *testing.T) {
	owners := map[string]*Kind{}
	for _, k := range Listable() {
		names := append([]string{k.Singular(), k.Plural()}, k.ShortNames...)
		if !k.ReadOnly {
			names = append(names, "family "+k.Family)
		}
		for _, name := range names {
			if other := owners[name]; other != nil && other != k {
				t.Errorf("%s and %s share %q", other.Name, k.Name, name)
			}
			owners[name] = k
		}
		if k.Form != nil && k.Form.Kind != k.Name {
			t.Errorf("%s has the form of %s", k.Name, k.Form.Kind)
		}
	}
}

// This test also fails if a kind has the same Family as one of muster's internal records, because
// Decode then returns the wrong type.
func TestEveryKindSurvivesTheStore(t *testing.T) {
	codec := wire.Codec{Kinds: Records()}
	for _, k := range All() {
		want, err := k.FromProto(k.NewMessage(spec.ObjectName{Name: "a"}))
		if err != nil {
			t.Fatal(err)
		}
		data, err := codec.Encode(want)
		if k == Secret {
			if err == nil {
				t.Error("a Secret was encoded without a key")
			}
			continue
		}
		got, decodeErr := codec.Decode(k.Family, data)
		if err != nil || decodeErr != nil || !proto.Equal(k.ToProto(got.(spec.Object)), k.ToProto(want)) {
			t.Errorf("%s: got %+v, %v, %v; want %+v", k.Name, got, err, decodeErr, want)
		}
	}
}

// The structs Request and Response must have every field of the protobuf messages of Get, List and
// the other standard methods. A missing field would be dropped silently during conversion.
func TestStandardMethodsCarryEveryField(t *testing.T) {
	since := &durationpb.Duration{Seconds: 1}
	typedOnly := []string{
		"DeletePodRequest.grace", "DeletePodRequest.allow_second_copy", "DeleteNodeRequest.force", "DeleteNodeResponse.token_id",
	}
	var checkFilled func(m protoreflect.Message)
	checkFilled = func(m protoreflect.Message) {
		for i := range m.Descriptor().Fields().Len() {
			switch f := m.Descriptor().Fields().Get(i); {
			case f.Name() == "filter":
				checkFilled(m.Get(f).Message())
			case !m.Has(f) && !slices.Contains(typedOnly, strings.TrimPrefix(string(f.FullName()), "muster.v1.")):
				t.Errorf("%s is missing from Request or Response", f.FullName())
			}
		}
	}
	check := func(d protoreflect.MessageDescriptor, full, empty any) {
		want := pack(d, full)
		checkFilled(want.ProtoReflect())
		unpack(want, empty)
		if got := pack(d, empty); !proto.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", d.Name(), got, want)
		}
	}
	for _, k := range All() {
		object := k.NewMessage(spec.ObjectName{Name: "a"})
		for _, v := range Verbs {
			m := k.method(v)
			if m == nil {
				if v == Get || v == List || v == Watch || k.Form != nil && v != Create {
					t.Errorf("%s has no %s method", k.Name, v)
				}
				continue
			}
			check(m.Input(), &Request{"ns", "a", "uid", "k=v", "node", "Pod", 1, "token", 2, since, "c", 1, 1, object, true, true}, &Request{})
			details := []*musterv1.WarningDetail{{Index: 1, Field: "spec"}}
			check(m.Output(), &Response{object, 1, []string{"w", "x"}, details, []Message{object, object}, "token", 2, 3}, &Response{})
		}
	}
}

func TestObjectWithOnlyANameCanBeEncoded(t *testing.T) {
	for _, k := range All() {
		if object, err := k.Encode(k.NewMessage(spec.ObjectName{Name: "a"})); err != nil || object.(manifest.JSON)["kind"] != k.Name {
			t.Errorf("%s: got %v, %v", k.Name, object, err)
		}
	}
}

func TestEveryKindShowsTheObjectsOfItsList(t *testing.T) {
	for _, k := range Listable() {
		object := newMessage(k.method(List).Output().Fields().Get(0).Message())
		if k.ReadOnly {
			if value, err := k.Encode(object); value == nil || err != nil {
				t.Errorf("%s: Encode returned %v, %v", k.Name, value, err)
			}
		}
		if id, row := k.ID(object), k.Row(object); id.Name != "" || len(row) != len(k.Columns) {
			t.Errorf("%s: ID %v, row %q for the columns %v", k.Name, id, row, k.Columns)
		}
	}
}

func TestRequestsOfReadOnlyKindsCarryTheFilter(t *testing.T) {
	const liveness, failure = musterv1.ProbeKind_PROBE_KIND_LIVENESS, musterv1.ProbeResult_PROBE_RESULT_FAILURE
	req := Request{
		Namespace: "ns", Name: "web", LabelSelector: "k=v", Node: "n", InvolvedKind: "Pod", PageSize: 5,
		Container: "c", ProbeKind: liveness, Verdict: failure,
	}
	filter := &musterv1.ProbeFilter{
		Namespace: "ns", Pod: "web", LabelSelector: "k=v", Node: "n", Container: "c", Kind: liveness, Verdict: failure,
	}
	for _, c := range []struct{ got, want proto.Message }{
		{Probe.RequestMessage(List, req), &musterv1.ListProbesRequest{Filter: filter, PageSize: 5}},
		{Probe.RequestMessage(Watch, req), &musterv1.WatchProbesRequest{Filter: filter}},
		{Failover.RequestMessage(List, req), &musterv1.ListFailoversRequest{Namespace: "ns", Pod: "web", PageSize: 5}},
		{Member.RequestMessage(List, req), &musterv1.ListMembersRequest{}},
	} {
		if !proto.Equal(c.got, c.want) {
			t.Errorf("got %T %[1]v, want %T %[2]v", c.got, c.want)
		}
	}
}
