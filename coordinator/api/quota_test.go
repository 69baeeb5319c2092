package api

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestConcurrentWritesFillALimitExactly(t *testing.T) {
	testenv.Slow(t, "fills a cluster")
	parse := user{fixture: &fixture{t: t}}.parse
	for name, test := range map[string]struct {
		kind   *kind.Kind
		fit    int
		object func(i int) kind.Message
	}{
		"targets": {kind.Check, check.MaxClusterTargets / check.MaxTargets, func(int) kind.Message {
			return diskCheck(check.MaxTargets, nil).GetCheck()
		}},
		"push checks": {kind.Check, check.MaxPushChecks, func(i int) kind.Message {
			return parse(kind.Check, probing(fmt.Sprint("push://c", i), fmt.Sprintf(`'period': '60s', 'push': {'secretName': 's%d'}`, i)))
		}},
		"silences": {kind.Silence, silence.MaxSilences, func(int) kind.Message {
			return parse(kind.Silence, `'spec': {`+shopMatchers+`, 'duration': '3600s'}`)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			w := serve(t)
			w.faults.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Delay: 50 * time.Millisecond} })
			var stored atomic.Int32
			var writers sync.WaitGroup
			for i := range test.fit + 20 {
				object := test.object(i)
				object.GetMeta().Name = fmt.Sprint("c", i)
				writers.Go(func() {
					_, err := w.api.handlers(test.kind).Update(t.Context(), kind.Request{Object: object, AllowMissing: true})
					if err == nil {
						stored.Add(1)
					} else if Status(err).Code() != codes.InvalidArgument {
						t.Error(err)
					}
				})
			}
			writers.Wait()
			if got := int(stored.Load()); got != test.fit {
				t.Errorf("%d objects were stored, want %d", got, test.fit)
			}
		})
	}
}

func TestAWriteThatHangsAtALimitDelaysOnlyNewObjects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := serve(t)
		u := user{w, t.Context()}
		named := func(name any) string {
			return fmt.Sprintf(`'meta': {'name': 's%v'}, 'spec': {%s, 'duration': '3600s'}`, name, shopMatchers)
		}
		dryRun := func(name any) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			req := kind.Request{Object: u.parse(kind.Silence, named(name)), AllowMissing: true, ValidateOnly: true}
			_, err := w.api.handlers(kind.Silence).Update(ctx, req)
			return err
		}
		for i := range silence.MaxSilences - 1 {
			u.mustApply(kind.Silence, named(i))
		}
		w.faults.On(func(call storetest.Call) storetest.Fault {
			if call.Op == storetest.CommitEach {
				return storetest.Fault{Delay: 4 * time.Second}
			}
			return storetest.Fault{}
		})
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := (user{w, impatient}).apply(kind.Silence, named("last")); err == nil {
			t.Fatal("the write has not hung")
		}
		if err := dryRun(0); err != nil {
			t.Errorf("an edit: %v", err)
		}
		if err := dryRun("new"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a new silence while the last one may still be stored: %v", err)
		}
		if err := u.apply(kind.Silence, named("new")); Status(err).Code() != codes.InvalidArgument {
			t.Errorf("a new silence after the last one: %v", err)
		}
	})
}
