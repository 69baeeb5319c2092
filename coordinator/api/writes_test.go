package api

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

func (w *fixture) applyConfigMap(name string) (kind.Response, error) {
	object := &musterv1.ConfigMap{Meta: &musterv1.ObjectMeta{Name: name, Labels: map[string]string{"applied": "true"}}}
	return w.api.handlers(kind.ConfigMap).Update(w.t.Context(), kind.Request{Object: object, AllowMissing: true})
}

func TestConcurrentCreationsShareACommitAndReadNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := serve(t)
		var calls []storetest.Op
		w.faults.On(func(c storetest.Call) storetest.Fault {
			calls = append(calls, c.Op)
			return storetest.Fault{Delay: time.Second}
		})
		var writers sync.WaitGroup
		for i := range 20 {
			writers.Go(func() {
				name := fmt.Sprint("c", i)
				resp, err := w.applyConfigMap(name)
				stored := w.cache.View().Lookup(store.Key{Family: store.ConfigMaps, Namespace: "default", Name: name})
				if err != nil || stored == nil || stored.Revision != resp.Object.GetMeta().GetRevision() {
					t.Errorf("got %v and %v, and the cache has %v", resp.Object, err, stored)
				}
			})
			synctest.Wait()
		}
		writers.Wait()
		if !slices.Equal(calls, []storetest.Op{storetest.CommitEach, storetest.CommitEach}) {
			t.Errorf("got %v, want one commit for the first object, and one for all others", calls)
		}
	})
}

// putBeforeNextCall makes another writer overtake the API's next call to the store.
func (w *fixture) putBeforeNextCall(key store.Key, value store.Value) {
	put := sync.OnceFunc(func() { w.put(key, value) })
	w.faults.On(func(storetest.Call) storetest.Fault {
		put()
		return storetest.Fault{}
	})
}

func TestAnUpdateChangesAnObjectThatTheCacheHasNotShownYet(t *testing.T) {
	w := serve(t)
	other := &spec.ConfigMap{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "other"}}
	w.putBeforeNextCall(store.ConfigMaps.Key(other.Key()), other)
	resp, err := w.applyConfigMap("a")
	if err != nil || resp.Result != musterv1.WriteResult_WRITE_RESULT_CONFIGURED || resp.Object.GetMeta().GetUid() != other.UID {
		t.Errorf("got %+v and %v", resp, err)
	}
}

func TestConcurrentDeletionsOfNodesLoseNoFreedCIDR(t *testing.T) {
	const nodes = 3 * conflictTries
	w := serve(t)
	cidr := func(i int) netip.Prefix { return netip.MustParsePrefix(fmt.Sprintf("10.77.%d.0/24", i)) }
	for i := range nodes {
		name := fmt.Sprint("n", i)
		w.put(store.Key{Family: store.Nodes, Name: name}, &spec.Node{Meta: spec.Meta{Name: name}})
		w.put(store.Key{Family: store.NodeNetworks, Name: name}, &spec.NodeNetwork{PodCIDR: cidr(i)})
	}
	key := store.Key{Family: store.Config, Name: "freedcidrs"}
	w.putBeforeNextCall(key, store.EncodeJSON(podnet.Freed{CIDRs: []netip.Prefix{cidr(nodes)}}))
	var deletions sync.WaitGroup
	for i := range nodes {
		deletions.Go(func() {
			if _, err := w.nodes.DeleteNode(t.Context(), &musterv1.DeleteNodeRequest{Name: fmt.Sprint("n", i)}); err != nil {
				t.Error(err)
			}
		})
	}
	deletions.Wait()
	var freed podnet.Freed
	if err := w.cache.View().Lookup(key).DecodeJSON(&freed); err != nil || len(freed.CIDRs) != nodes+1 {
		t.Errorf("got %v and %v, want %d CIDRs", freed.CIDRs, err, nodes+1)
	}
}

func TestLabellingAnOutpostDoesNotUndoItsDeletion(t *testing.T) {
	w := serve(t)
	key := store.Key{Family: store.NodeInfo, Name: "o"}
	w.put(key, &spec.NodeInfo{Outpost: true})
	w.putBeforeNextCall(key, nil)
	node := &musterv1.Node{Meta: &musterv1.ObjectMeta{Name: "o", Labels: map[string]string{"a": "b"}}}
	_, err := (&nodeService{API: w.api}).UpdateNode(w.user("ada", identity.RoleAdmin).ctx, &musterv1.UpdateNodeRequest{Node: node})
	if info := w.cache.View().Lookup(key); !errors.Is(err, store.ErrConflict) || info != nil {
		t.Errorf("got %v and the record %v, want a conflict", err, info)
	}
}
