package cluster

import (
	"strings"
	"testing"
	"time"
)

// All faults run at the same time, because each takes a minute or more.
func TestOnHostsChecksOfLossyTargets(t *testing.T) {
	onlyInSoak(t)
	w := startWorld(t, worldConfig{
		nodes: 3,
		// A request's ID is random: these patterns match 51 of 256, and 41 of 4,096.
		locations: `
			location /20 { if ($request_id ~ "^([0-2]|3[0-2])") { return 503; } return 200; }
			location /1 { if ($request_id ~ "^0([01]|2[0-8])") { return 503; } return 200; }`,
	})
	w.drop("ip daddr 192.0.2.4 ip saddr " + w.host(nodeName(0)) + " numgen random mod 5 == 0")
	w.drop("ip daddr 192.0.2.5 numgen random mod 5 == 0")
	const quick, pings = "periodSeconds: 1,", "periodSeconds: 1, icmp: {count: 5},"
	start := time.Now()
	w.Apply(checkManifest("lossy", quick+pick(t, " alertAfterSeconds: 15,", ""), "http://192.0.2.1/20") +
		checkManifest("almost-well", quick, "http://192.0.2.2/1") + checkManifest("stops", quick, "http://192.0.2.3/") +
		checkManifest("lossy-line", pings, "icmp://192.0.2.4") + checkManifest("lossy-host", pings, "icmp://192.0.2.5"))

	w.awaitState("Up 3/3", "stops")
	w.runOn(internet, "nft", "add chain inet faults stopped { type filter hook input priority 0; ip daddr 192.0.2.3 reject; }")
	w.awaitState("Down", "stops")
	time.Sleep(pick(t, 10*time.Second, time.Minute))
	w.runOn(internet, "nft", "flush chain inet faults stopped")
	w.awaitState("Up 3/3", "stops")

	w.await(5*time.Minute, "the lossy target has an alert", func() bool { return len(w.inbox.alerts("webhook", "lossy")) > 0 })
	t.Log("the alert came after", time.Since(start).Round(time.Second))
	w.await(w.patience(), "both are Flaky, with their share", func() bool { // two nodes can fail together for a moment
		out := w.Muster("get", "checks")
		return strings.Count(out, "% fail now)") == 2 && strings.Count(out, "Flaky: ") == 2
	})
	w.await(w.patience(), "one node shows its loss", func() bool {
		return strings.Count(w.Muster("why", "check/lossy-line"), "echo requests were lost") == 1
	})
	t.Log("\n", w.Muster("get", "checks"), w.Muster("why", "check/lossy-line"))
	time.Sleep(time.Until(start.Add(pick(t, 0, 10*time.Minute))))

	w.mustHaveHad("stops", "Up Down Up")
	w.mustHaveHad("lossy-line", "Up")
	w.mustHaveHad("almost-well", "Up")
	if alerts := w.inbox.alerts("webhook", "lossy"); len(alerts) != 1 || !strings.Contains(alerts[0], "CheckWarning") {
		t.Errorf("the lossy target has the alerts %q", alerts)
	}
}
