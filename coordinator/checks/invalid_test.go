package checks

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/model/wire/wiretest"
)

func TestOutageIsNoticedDespiteUnknownValuesAndInvalidReports(t *testing.T) {
	for path := range wiretest.WithUnknownEnum(&agentv1.VoteReport{}) {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			f.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{
				CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP},
			})
			call := f.open("n1")
			f.apply()
			var handle uint64
			f.Do(func(table *verdict.Table, _ time.Time) {
				_, targets := table.Assignment("n1", shop)
				handle = targets[0].Handle
			})
			now := time.Now()
			attempt := &check.Attempt{Time: now, Outcome: spec.OutcomeFailure, Reason: check.ReasonRefused, Message: "the cause"}
			request := wire.VoteRequestToProto([]check.VoteReport{{Handle: handle, Vote: check.VoteFail, Since: now, Attempt: attempt}}, nil, now)
			for changed, report := range wiretest.WithUnknownEnum(request.GetReports()[0]) {
				if changed == path {
					request = &agentv1.VoteRequest{SendTime: request.GetSendTime(), Reports: []*agentv1.VoteReport{{Handle: handle}, report}}
				}
			}
			if err := call.send(request); err != nil {
				t.Fatalf("%s: the stream has ended: %v", path, err)
			}
			f.sleep(2 * time.Second)
			if got := f.want(check.Down); got.Message != "the cause" {
				t.Errorf("%s: got %+v", path, got)
			}
			f.readEverything()
		})
	}
}
