package claims

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	oneNode   = spec.ReadWriteOnce
	onePod    = spec.ReadWriteOncePod
	manyNodes = spec.ReadWriteMany
)

func newClaim(class string, mode spec.AccessMode, c Claim) *Claim {
	c.PersistentVolumeClaim = &spec.PersistentVolumeClaim{}
	c.Spec = spec.PersistentVolumeClaimSpec{StorageClassName: class, AccessModes: []spec.AccessMode{mode}}
	return &c
}

func local(c Claim) *Claim { return newClaim(spec.StorageLocal, oneNode, c) }

func on(node string) *Claim { return local(Claim{Volume: &spec.PersistentVolume{Node: node}}) }

func shared(id string, mode spec.AccessMode, rivals ...Rival) *Claim {
	return newClaim(spec.StorageShared, mode, Claim{Volume: &spec.PersistentVolume{SharedID: id}, Rivals: rivals})
}

func newShared() *Claim { return newClaim(spec.StorageShared, manyNodes, Claim{}) }

// sharing returns the ready nodes n0, n1 and so on, with the given shared directories.
func sharing(ids ...string) (nodes []Node) {
	for i, id := range ids {
		nodes = append(nodes, Node{Name: fmt.Sprint("n", i), Ready: true, Info: &spec.NodeInfo{Shared: spec.SharedStorage{ID: id}}})
	}
	return nodes
}

// input names the claims c0, c1 and so on, and gives them to a pod. A nil claim does not exist.
func input(nodes []Node, all ...*Claim) Input {
	in := Input{Pod: &spec.Pod{Spec: &spec.PodSpec{}}, Claims: map[string]*Claim{}, Nodes: slices.Values(nodes)}
	for i, c := range all {
		name := fmt.Sprint("c", i)
		in.Pod.Spec.Volumes = append(in.Pod.Spec.Volumes, spec.Volume{Claim: &spec.ClaimVolume{ClaimName: name}})
		if c != nil {
			c.Name, c.UID = name, "uid-"+name
			in.Claims[name] = c
		}
	}
	return in
}

func inBothOrders(in Input, test func(Set)) {
	test(Resolve(in))
	slices.Reverse(in.Pod.Spec.Volumes)
	test(Resolve(in))
}

func TestConstraintsOfClaimsAddUpInAnyOrder(t *testing.T) {
	const missing = `persistentvolumeclaim "c0" not found: create it with "muster apply -f FILE"`
	nodes := sharing("", "", "", "unmounted", "x", "x", "y")
	for name, tt := range map[string]struct {
		claims []*Claim
		want   Set
	}{
		"none":                  {},
		"new":                   {[]*Claim{local(Claim{}), local(Claim{})}, Set{NewVolumes: 2}},
		"with data and new":     {[]*Claim{on("a"), local(Claim{})}, Set{Node: "a", NewVolumes: 1}},
		"two on one node":       {[]*Claim{on("a"), on("a")}, Set{Node: "a"}},
		"found after a restore": {[]*Claim{local(Claim{Restored: true, FoundOn: "a"})}, Set{Node: "a", NewVolumes: 1}},
		"missing":               {[]*Claim{nil, on("a")}, Set{Node: "a", Missing: missing}},
		"new and shared":        {[]*Claim{newShared()}, Set{Shared: true, SharedID: "x"}},
		"in a rare directory":   {[]*Claim{newShared(), shared("y", onePod), shared("y", oneNode)}, Set{Shared: true, SharedID: "y"}},
		"shared and in use":     {[]*Claim{shared("x", oneNode, Rival{Node: "a"})}, Set{Node: "a", Shared: true, SharedID: "x"}},
		"shared and local":      {[]*Claim{shared("x", oneNode), on("a")}, Set{Node: "a", Shared: true, SharedID: "x"}},
	} {
		inBothOrders(input(nodes, tt.claims...), func(got Set) {
			got.All = nil
			if !reflect.DeepEqual(got, tt.want) {
				t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
			}
		})
	}
}

func TestOneUnusableClaimBlocksThePodEvenIfAUserAcceptsTheRisk(t *testing.T) {
	deleted := on("a")
	lost := on("a")
	forgotten := local(Claim{})
	deleted.DeleteTime = deleted.DeleteTime.AddDate(2000, 0, 0)
	lost.Lost = true
	forgotten.Earlier.Node, forgotten.Earlier.UID = "b", "old"
	rival, withheld := Rival{Node: "b"}, Rival{Name: "p", Node: "a", Withheld: "it may write"}
	for _, tt := range []struct {
		claim *Claim
		want  string
	}{
		{deleted, "is being deleted"},
		{lost, "has lost its data on node a"},
		{forgotten, "node b has data of an earlier claim with this name: rename volumes/old to volumes/uid-c0"},
		{local(Claim{Restored: true}), "may have data from before the restore"},
		{on("b"), "another claim of the pod is on node"},
		{shared("x", oneNode, rival), "another claim of the pod is on node"},
		{shared("y", manyNodes), "another shared directory"},
		{shared("x", onePod, rival), "ReadWriteOncePod"},
		{newClaim(spec.StorageLocal, onePod, Claim{Rivals: []Rival{rival}}), "ReadWriteOncePod"},
		{shared("x", oneNode, withheld, Rival{Node: "a"}), "is in use by pod p: it may write"},
		{shared("x", onePod, withheld), "is in use by pod p: it may write"},
	} {
		in := input(nil, tt.claim, local(Claim{}), on("a"), shared("x", manyNodes))
		in.MayStartEmpty = true
		inBothOrders(in, func(got Set) {
			if !strings.Contains(got.Blocked, tt.want) {
				t.Errorf("got %q, want %q", got.Blocked, tt.want)
			}
		})
	}
}

func TestOnlyANewLocalClaimIsInDoubtWhileANodeIsAbsentAfterARestore(t *testing.T) {
	nodes := sharing("x", "x")
	nodes[1].Restored = true
	for c, doubt := range map[*Claim]bool{local(Claim{}): true, local(Claim{FoundOn: "a"}): false, newShared(): false} {
		for _, accepted := range []bool{false, true} {
			in := input(nodes, c, on("a"))
			in.MayStartEmpty = accepted
			inBothOrders(in, func(got Set) {
				if got.InDoubt != doubt || strings.Contains(got.Blocked, "node n1") != (doubt && !accepted) {
					t.Errorf("%+v, accepted %t: got %+v", c, accepted, got)
				}
			})
		}
	}
}

func TestAClaimIsExclusiveIfOneBindingConstrainsTheNext(t *testing.T) {
	s := Resolve(input(nil,
		local(Claim{}), newShared(), shared("x", oneNode), newClaim(spec.StorageLocal, onePod, *on("a")),
		on("a"), shared("x", manyNodes), shared("x", spec.ReadOnlyMany)))
	if got, want := s.Exclusive(), []string{"uid-c0", "uid-c1", "uid-c2", "uid-c3"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestABindingRecordsWhatItsPodCanWriteInAnyOrderOfClaims(t *testing.T) {
	one, many := shared("x", oneNode), shared("x", manyNodes)
	writer := spec.Binding{Class: spec.Fenced, SharedClaims: true, WritesShared: true}
	for name, tt := range map[string]struct {
		class         spec.FailoverClass
		written, read []*Claim
		want          spec.Binding
	}{
		"no claim":          {want: spec.Binding{Class: spec.Fenced}},
		"local":             {written: []*Claim{on("a")}, want: spec.Binding{Class: spec.Stay}},
		"local and shared":  {written: []*Claim{on("a"), one}, want: spec.Binding{Class: spec.Stay, WritesShared: true}},
		"writes only local": {written: []*Claim{on("a")}, read: []*Claim{one}, want: spec.Binding{Class: spec.Stay}},
		"reads":             {read: []*Claim{one}, want: spec.Binding{Class: spec.Fenced, SharedClaims: true}},
		"reads and writes":  {written: []*Claim{many}, read: []*Claim{one}, want: writer},
		"fast, local":       {class: spec.Fast, written: []*Claim{on("a")}, want: spec.Binding{Class: spec.Fast}},
		"fast, many nodes":  {class: spec.Fast, written: []*Claim{many}, want: spec.Binding{Class: spec.Fast, SharedClaims: true}},
		"fast, one node":    {class: spec.Fast, written: []*Claim{one}, want: writer},
		"fast, both modes":  {class: spec.Fast, written: []*Claim{many}, read: []*Claim{one}, want: writer},
	} {
		in := input(nil, slices.Concat(tt.read, tt.written)...)
		in.Pod.Annotations = map[string]string{spec.AnnotationFailover: string(tt.class)}
		for i := range tt.read {
			in.Pod.Spec.Volumes[i].Claim.ReadOnly = true
		}
		for _, caches := range []bool{false, true} {
			tt.want.LateWrites = caches && tt.want.WritesShared
			inBothOrders(in, func(s Set) {
				var got spec.Binding
				s.FillBinding(&got, in.Pod, &spec.NodeInfo{Shared: spec.SharedStorage{LateWrites: caches}})
				if got != tt.want {
					t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
				}
			})
		}
	}
}

func TestOnlyTheFirstAgentOfANewLocalClaimMayCreateItsData(t *testing.T) {
	info := &spec.NodeInfo{DataDirID: "dir", Shared: spec.SharedStorage{ID: "x"}}
	for c, want := range map[*Claim]spec.PersistentVolume{
		local(Claim{}):               {Node: "a", DataDirID: "dir"},
		local(Claim{Restored: true}): {Node: "a"},
		newShared():                  {SharedID: "x"},
	} {
		if got := c.NewVolume("a", info); *got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestAReleaseNamesThePlaceOfTheData(t *testing.T) {
	for c, want := range map[*Claim]*spec.PersistentVolume{
		local(Claim{}):             nil,
		on("a"):                    {Node: "a", Released: true},
		local(Claim{FoundOn: "b"}): {Node: "b", Released: true},
		shared("x", oneNode):       {SharedID: "x", Released: true},
	} {
		if got := c.Release(); !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestReleasedDataIsGoneOnlyWithEvidence(t *testing.T) {
	deleted := func(uid string) *spec.NodeInfo {
		return &spec.NodeInfo{Shared: spec.SharedStorage{Deleted: []string{uid}}}
	}
	for name, tt := range map[string]struct {
		deleter       Node
		local, shared bool
	}{
		"no node":            {local: true},
		"no agent":           {deleter: Node{Name: "a"}},
		"not ready":          {deleter: Node{Name: "a", Info: &spec.NodeInfo{}}},
		"reports the data":   {deleter: Node{Name: "a", Ready: true, Info: &spec.NodeInfo{Volumes: map[string]string{"uid": ""}}}},
		"deleted other data": {deleter: Node{Name: "a", Ready: true, Info: deleted("other")}, local: true},
		"deleted this data":  {deleter: Node{Name: "a", Info: deleted("uid")}, shared: true},
	} {
		for id, want := range map[string]bool{"": tt.local, "x": tt.shared} {
			if got := Gone("uid", &spec.PersistentVolume{SharedID: id}, tt.deleter); got != want {
				t.Errorf("%s, shared directory %q: got %t", name, id, got)
			}
		}
	}
}

func TestOnlyAReadyNodeWithTheSameDirectoryTakesOverADeletion(t *testing.T) {
	nodes := sharing("", "y", "x", "x", "x")
	nodes[2].Ready = false
	for _, tt := range []struct {
		id      string
		deleter Node
		want    string
	}{{"x", Node{}, "n3"}, {"x", nodes[1], "n3"}, {"x", nodes[2], "n3"}, {"x", nodes[4], ""}, {"z", Node{}, ""}, {"", nodes[2], ""}} {
		if got := NextDeleter(&spec.PersistentVolume{SharedID: tt.id}, tt.deleter, slices.Values(nodes)); got != tt.want {
			t.Errorf("directory %q after node %q: got %q, want %q", tt.id, tt.deleter.Name, got, tt.want)
		}
	}
}

func TestAWaitNamesTheCommandThatEndsIt(t *testing.T) {
	const giveUp = `"muster delete pvc c0 --wait=false -n shop"`
	volume := &spec.PersistentVolume{Node: "a"}
	deleted := func(users ...Rival) *Claim {
		c := local(Claim{Volume: volume, Users: users})
		c.DeleteTime = c.DeleteTime.AddDate(2000, 0, 0)
		return c
	}
	for name, tt := range map[string]struct {
		claim *Claim
		want  string
	}{
		"the data is lost":         {local(Claim{Volume: volume, Lost: true}), giveUp},
		"the node is lost":         {local(Claim{Volume: volume, NodeLost: true, NodeCordoned: true}), giveUp},
		"the node is drained":      {local(Claim{Volume: volume, NodeCordoned: true}), `"muster uncordon a"`},
		"no node reports the data": {local(Claim{Restored: true}), giveUp},
		"one pod at a time":        {shared("x", onePod, Rival{Name: "p"}), `"muster delete pod p -n shop"`},
		"deleted and in use":       {deleted(Rival{Name: "p"}, Rival{Name: "q"}), `"muster delete pod p q -n shop"`},
		"in use on a lost node":    {deleted(Rival{Name: "p", Stuck: true}), `"muster delete pod p --allow-second-copy -n shop"`},
	} {
		tt.claim.Namespace = "shop"
		if got := Resolve(input(nil, tt.claim)); !strings.Contains(got.Blocked+got.Remedy, tt.want) {
			t.Errorf("%s: got %+v, want %s", name, got, tt.want)
		}
	}
}
