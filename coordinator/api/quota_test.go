package api

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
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
