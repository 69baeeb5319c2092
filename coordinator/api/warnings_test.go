package api

import (
	"maps"
	"testing"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

type warningAlerter struct{ noReceivers }

func (warningAlerter) Warnings() []alert.Warning {
	return []alert.Warning{{Text: "no heartbeat"}, {Text: "ops fails", ReceiverFails: true}}
}

func TestStatusHasReasonsForItsWarningsAboutReceivers(t *testing.T) {
	w := serve(t)
	w.api.deps.Alerter = warningAlerter{}
	c := &check.Check{Meta: spec.Meta{Name: "web"}, Spec: check.Spec{Targets: []string{"http://x/"}}}
	check.Default(c)
	w.put(store.Key{Family: store.Checks, Namespace: c.Namespace, Name: c.Name}, c)
	status, err := (&clusterService{API: w.api}).GetStatus(t.Context(), &musterv1.GetStatusRequest{})
	got := map[string]musterv1.WarningReason{}
	for _, detail := range status.GetWarningDetails() {
		got[status.GetWarnings()[detail.GetIndex()]] = detail.GetReason()
	}
	want := map[string]musterv1.WarningReason{
		"ops fails":        musterv1.WarningReason_WARNING_REASON_RECEIVER_FAILS,
		display.NoReceiver: musterv1.WarningReason_WARNING_REASON_NO_RECEIVER,
	}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}
