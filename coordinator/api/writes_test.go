package api

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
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

func TestAnUpdateChangesAnObjectThatTheCacheHasNotShownYet(t *testing.T) {
	w := serve(t)
	other := &spec.ConfigMap{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "other"}}
	appear := sync.OnceFunc(func() { w.put(store.ConfigMaps.Key(other.Key()), other) })
	w.faults.On(func(storetest.Call) storetest.Fault {
		appear()
		return storetest.Fault{}
	})
	resp, err := w.applyConfigMap("a")
	if err != nil || resp.Result != musterv1.WriteResult_WRITE_RESULT_CONFIGURED || resp.Object.GetMeta().GetUid() != other.UID {
		t.Errorf("got %+v and %v", resp, err)
	}
}
