package operator

import (
	"crypto/tls"
	"net"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// decision runs one step of a start, and returns "create", "join" or "wait".
func decision(t *testing.T, api *fakeAPI, s *Start) string {
	switch token, wait := s.decide(t.Context(), api.client); {
	case wait != nil:
		return "wait"
	case token != "":
		return "join"
	}
	return "create"
}

func TestOnlyTheFirstCreatesAndOnlyIfAllAreEmpty(t *testing.T) {
	api := newFakeAPI(t)
	all := []string{freeAddress(), freeAddress(), freeAddress()}
	newStart := func(i int) *Start { return &Start{Secret: "s", Address: all[i], All: all} }
	expect := func(s *Start, want, when string) {
		t.Helper()
		for range 3 {
			if got := decision(t, api, s); got != want {
				t.Fatalf("%s: got %s, want %s", when, got, want)
			}
		}
	}
	first := newStart(0)
	expect(first, "wait", "the others are silent")
	expect(newStart(1), "wait", "it is not the first")
	expect(first, "wait", "one is silent")
	expect(newStart(2), "wait", "it is not the first")
	expect(first, "create", "all are empty")
	expect(newStart(0), "wait", "the confirmations are from before its start")

	api.set("s", secretData{tokenKey: []byte("t")})
	expect(newStart(0), "wait", "the Secret has a token, and no coordinator runs")
	defer must(net.Listen("tcp", all[2])).Close()
	expect(newStart(0), "join", "another coordinator runs")
	api.set("s", nil)
	expect(newStart(0), "wait", "the Secret was emptied while another coordinator runs")
}

func TestALoneCoordinatorCreatesOnlyWithoutAToken(t *testing.T) {
	api := newFakeAPI(t)
	all := []string{freeAddress()}
	api.set("used", secretData{tokenKey: []byte("t")})
	for secret, want := range map[string]string{"new": "create", "used": "wait", "missing": "wait"} {
		if got := decision(t, api, &Start{Secret: secret, Address: all[0], All: all}); got != want {
			t.Errorf("Secret %s: got %s, want %s", secret, got, want)
		}
	}
}

func TestACoordinatorWithAClusterNeedsNoKubernetes(t *testing.T) {
	s := &Start{HasCluster: func() bool { return true }}
	if token := s.AwaitToken(t.Context(), nil, quiet); token != "" {
		t.Errorf("got the token %q", token)
	}
}

func (p *pod) status(path string) int {
	client := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}, Timeout: 5 * time.Second}
	defer client.CloseIdleConnections()
	resp, err := client.Get("https://" + p.metrics + path)
	if err != nil {
		return 0
	}
	resp.Body.Close()
	return resp.StatusCode
}

func TestALostClaimIsReplacedInTheSameCluster(t *testing.T) {
	t.Parallel()
	api := newFakeAPI(t)
	all := []string{freeAddress(), freeAddress(), freeAddress()}
	settings := coordinator.DefaultSettings()
	pods := []*pod{startPod(t, api, all, 0, settings), startPod(t, api, all, 1, settings), startPod(t, api, all, 2, settings)}
	awaitThree := func(op *operator) {
		t.Helper()
		eventually(t, "the Secrets are filled", func() bool { return op.renewSecrets(t.Context()) == nil })
		eventually(t, "three ready coordinators have a vote", func() bool {
			list, _ := op.muster.Coordinators.ListCoordinators(t.Context(), &musterv1.ListCoordinatorsRequest{})
			unready := func(p *pod) bool { return p.status("/readyz") != http.StatusOK }
			return len(list.GetCoordinators()) == 3 && list.GetFailuresTolerated() == 1 && !slices.ContainsFunc(pods, unready)
		})
	}
	awaitThree(newOperator(t, api, pods[0]))
	op := newOperator(t, api, pods[1])

	t.Log("the first one returns without its data and with another setting, and the Secret is empty")
	pods[0].stop()
	eventually(t, "the leader misses it", func() bool {
		list, _ := op.muster.Coordinators.ListCoordinators(t.Context(), &musterv1.ListCoordinatorsRequest{})
		return len(list.GetCoordinators()) == 3 && !list.GetCoordinators()[0].GetReachable()
	})
	api.set("m-coordinator", nil)
	settings.Alerts.RepeatInterval = time.Hour
	pods[0] = startPod(t, api, all, 0, settings)
	awaitThree(op)
	if newOperator(t, api, pods[0]).muster.Target.CA != op.muster.Target.CA {
		t.Error("it has another CA")
	}

	t.Log("a coordinator without a leader is alive, but not ready")
	pods[1].stop()
	pods[2].stop()
	eventually(t, "it is not ready", func() bool { return pods[0].status("/readyz") == http.StatusServiceUnavailable })
	if got := pods[0].status("/healthz"); got != http.StatusOK {
		t.Errorf("/healthz has the status %d", got)
	}
}
