package cluster

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
)

// The tests in this file are rebuilt from public reports about other monitors. In "make soak",
// their checks have the default settings and the faults last for minutes. The coordinator's own
// waits of 60 s are the same in both modes.

const shopURL = "https://shop.example.test/"

func timing(t testing.TB) string { return pick(t, quickly, "") }

// sites returns n checks of one web site each, their names, and the lines for worldConfig.names.
func sites(n int, fields string) (manifest string, checks []string, names string) {
	address := netip.MustParseAddr("192.0.2.101")
	for i := range n {
		name := fmt.Sprint("site-", i+1)
		manifest += checkManifest(name, fields, "http://"+name+".example.test/")
		checks = append(checks, name)
		names += fmt.Sprintf("%s %s.example.test\n", address, name)
		address = address.Next()
	}
	return manifest, checks, names
}

// Sources: louislam/uptime-kuma#84 and #3845.
func TestOnHostsCheckBlamesNoTargetForTheBadRoutesOfOneNode(t *testing.T) {
	manifest, others, names := sites(19, timing(t))
	w := startWorld(t, worldConfig{nodes: 3, names: names + "192.0.2.100 shop.example.test\n"})
	w.certify("shop.example.test", 90*day)
	w.Apply(manifest + checkManifest("shop", timing(t), shopURL))
	w.awaitState("Up 3/3")

	t.Log("node-2 can't reach the shop")
	w.drop("ip saddr " + w.host("node-2") + " ip daddr 192.0.2.100")
	start := time.Now()
	w.awaitState("Up 2/3", "shop")
	w.staysQuiet(time.Minute - time.Since(start))
	w.awaitState("Warning Partial 2/3", "shop")
	w.mustPrint("why check/shop", "is Warning: node-2 fails: connect: timed out")
	warning := "firing CheckWarning " + shopURL
	w.mustBeNotified("webhook", "", warning)
	w.staysQuiet(pick(t, 0, 3*time.Minute) - time.Since(start))
	w.mustHaveHad("shop", "Up Warning")

	t.Log("node-2 can't reach any of the 20 hosts")
	w.drop("ip saddr " + w.host("node-2") + " ip daddr 192.0.2.100-192.0.2.119")
	w.mustBeNotified("webhook", "", warning, "firing CheckNodeSuspect node-2", "resolved CheckWarning "+shopURL)
	for _, g := range w.targets(nil) { // a failing vote would give a warning after a minute
		if display.CountVotes(g, musterv1.Vote_VOTE_FAIL) > 0 {
			w.fail("the vote of node-2 for %s still counts", g.GetTarget())
		}
	}
	w.mustPrint("why check/site-1", "has no vote: the node is suspect")
	w.staysQuiet(pick(t, 2*time.Second, 3*time.Minute))
	if soak(t) {
		w.heal()
		w.awaitState("Up 3/3")
		w.mustBeNotified("webhook", "", warning, "firing CheckNodeSuspect node-2", "resolved CheckWarning "+shopURL,
			"resolved CheckNodeSuspect node-2")
	}
	w.mustHaveHad("shop", "Up Warning Up")
	for _, check := range others {
		w.mustHaveHad(check, "Up")
	}
}

// Sources: louislam/uptime-kuma#774 and #2286.
func TestOnHostsCheckOfTheUplinkIsTheOnlyOneToNotifyWhenItFails(t *testing.T) {
	manifest, dependents, names := sites(50, timing(t)+"dependsOn: uplink,")
	w := startWorld(t, worldConfig{nodes: 3, names: names})
	pinged := []string{"icmp://192.0.2.1", "icmp://192.0.2.2", "icmp://192.0.2.3"}
	w.Apply(checkManifest("uplink", timing(t), pinged...) + manifest)
	w.awaitState("Up 3/3")
	var want []string
	expect := func(what string, targets ...string) {
		t.Helper()
		for _, target := range targets {
			want = append(want, what+" "+target)
		}
		w.mustBeNotified("webhook", "", want...)
	}

	t.Log("the uplink fails, and with it the name server")
	w.net.Cut(internet)
	start := time.Now()
	w.awaitState("Down", "uplink")
	w.awaitState("Unknown Dependency", dependents...)
	w.mustPrint("why check/site-1", "is Unknown: the check uplink is Down")
	expect("firing CheckDown", pinged...)
	w.staysQuiet(pick(t, 15*time.Second, 5*time.Minute) - time.Since(start))

	t.Log("the uplink returns")
	w.net.Heal(internet)
	w.awaitState("Up 3/3")
	expect("resolved CheckDown", pinged...)
	w.staysQuiet(pick(t, 2*time.Second, 90*time.Second))
	for _, check := range dependents {
		w.mustHaveHad(check, "Up Unknown Up")
	}

	t.Log("one of the three hosts dies, and then a site fails")
	w.drop("ip daddr 192.0.2.1")
	expect("firing CheckDown", pinged[0])
	w.breakSite("site-1.example.test")
	expect("firing CheckDown", "http://site-1.example.test/")
	w.mustHaveHad("site-1", "Up Unknown Up Down")
}

// Sources: TwiN/gatus#856 and #247.
func testRenewedCertificate(t *testing.T, w *world) {
	old := w.certify("shop.example.test", 10*day+time.Hour)
	w.Apply(checkManifest("shop", timing(t), shopURL))
	w.awaitState("Warning CertificateExpires 3/3", "shop")
	w.mustPrint("why check/shop", "the certificate expires in 10 days")
	want := []string{"firing CheckWarning " + shopURL}
	w.mustBeNotified("webhook", "shop", want...)
	w.mustHaveHad("shop", "Warning")

	repair := w.breakSite("shop.example.test")
	w.awaitState("Down Status 0/3", "shop")
	w.mustBeNotified("webhook", "shop", append(want, "firing CheckDown "+shopURL, "resolved CheckWarning "+shopURL)...)
	repair()
	w.awaitState("Warning CertificateExpires 3/3", "shop")
	if got := w.target("shop").GetLast().GetCertificateExpiry().AsTime(); !got.Equal(old) {
		t.Errorf("the certificate expires at %v, want %v", got, old)
	}

	renewed, replaced := w.certify("shop.example.test", 90*day), time.Now() // nginx keeps its connections and ticket keys
	w.await(w.patience(), "each node has made a new attempt", func() bool {
		r, err := w.api.Checks.ListCheckResults(t.Context(), &musterv1.ListCheckResultsRequest{Name: "shop"})
		w.noError(err)
		nodes := map[string]bool{}
		for _, result := range r.GetResults() {
			if a := result.GetAttempt(); a.GetTime().AsTime().After(replaced) && a.GetCertificateExpiry() != nil {
				nodes[result.GetNode()] = true
				if !a.GetCertificateExpiry().AsTime().Equal(renewed) {
					w.fail("%s sees the expiry %v, want %v", result.GetNode(), a.GetCertificateExpiry().AsTime(), renewed)
				}
			}
		}
		return len(nodes) == 3
	})
	w.awaitState("Up 3/3", "shop")
	w.mustPrint("why check/shop", "The certificate is valid until "+renewed.Local().Format(time.DateTime))
	w.mustHaveHad("shop", "Warning Down Warning Up")
}

// Sources: louislam/uptime-kuma#4085 and #6475.
func TestOnHostsCheckNotifiesOnceAlthoughTheCoordinatorRestarts(t *testing.T) {
	w := startWorld(t, worldConfig{
		nodes: 3, names: "192.0.2.100 shop.example.test blog.example.test\n",
		// The cluster sends no MonitoringGap, and stores no frames.
		coordinatorFlags: []string{"--alertmanager", alertmanagerURL, "--cluster-alerts=false", "--check-history-targets=0"},
	})
	w.startAlertmanager(t)
	w.certify("shop.example.test", 90*day)
	w.Apply(checkManifest("shop", timing(t), shopURL) + checkManifest("blog", timing(t), "http://blog.example.test/"))
	w.awaitState("Up 3/3")
	repair := w.breakSite("shop.example.test")
	w.mustBeNotified("webhook", "", "firing CheckDown "+shopURL)
	w.mustBeNotified("alertmanager", "", "firing CheckDown "+shopURL)
	// Delivery is at least once: a coordinator that dies before it has stored the delivery repeats
	// it.
	w.await(w.patience(), "the delivery is known", func() bool {
		transitions := w.history(w.target("shop")).GetTransitions()
		return transitions[len(transitions)-1].GetNotifyTime() != nil
	})
	awaitSteadyRevision(w)

	restart := func(stop time.Duration, shop, blog string) (stopped time.Duration) {
		killServer(w.Cluster, "coordinator")
		start := time.Now()
		w.staysQuiet(stop)
		w.StartCoordinator()
		stopped = time.Since(start)
		w.awaitState("Up 3/3", "blog")
		w.await(w.patience(), "the nodes have sent their votes again", func() bool {
			return display.CountVotes(w.target("shop"), musterv1.Vote_VOTE_FAIL) == 3
		})
		w.staysQuiet(pick(t, 2*time.Second, 150*time.Second)) // in soak, beyond the grace and the repetition for Alertmanager
		w.mustBeNotified("webhook", "", "firing CheckDown "+shopURL)
		w.mustHaveHad("shop", shop)
		w.mustHaveHad("blog", blog)
		return stopped
	}
	notMeasured := func(check string) (sum time.Duration) {
		for _, d := range w.history(w.target(check)).GetDays() {
			sum += d.GetNotMeasured().AsDuration()
		}
		return sum
	}
	t.Log("the coordinator is killed and starts again")
	restart(0, "Up Down", "Up")

	t.Log("the coordinator stays away")
	before, stop := map[string]time.Duration{"shop": notMeasured("shop"), "blog": notMeasured("blog")}, pick(t, time.Minute, 5*time.Minute)
	stopped := restart(stop, "Up Down Unknown Down", "Up Unknown Up")
	for check, was := range before {
		got := notMeasured(check) - was
		t.Logf("check/%s: %v are not measured after a stop of %v", check, got.Round(time.Second), stopped.Round(time.Second))
		if got < stop || got > stopped+30*time.Second { // the coordinator records every 15 s that it runs
			t.Errorf("check/%s: want about as much as the stop", check)
		}
	}

	t.Log("all targets are Up")
	repair()
	for _, receiver := range []string{"webhook", "alertmanager"} {
		w.mustBeNotified(receiver, "", "firing CheckDown "+shopURL, "resolved CheckDown "+shopURL)
	}
	w.awaitState("Up 3/3")
	revision := awaitSteadyRevision(w)
	w.staysQuiet(pick(t, 3*time.Second, 10*time.Minute))
	if got := storeRevision(w); got != revision {
		t.Errorf("the store's revision went from %d to %d\n%s", revision, got, w.Muster("get", "events"))
	}
}

func storeRevision(w *world) int64 {
	var status struct{ Revision int64 }
	w.noError(w.JSON(&status, "status"))
	return status.Revision
}

// awaitSteadyRevision waits until the store has had no write for two seconds, and returns its
// revision.
func awaitSteadyRevision(w *world) (revision int64) {
	w.await(w.patience(), "the store's revision is steady", func() bool {
		revision = storeRevision(w)
		w.staysQuiet(2 * time.Second)
		return storeRevision(w) == revision
	})
	return revision
}

// lines returns the lines of a text that contain a word.
func lines(text, word string) (found []string) {
	for line := range strings.Lines(text) {
		if strings.Contains(line, word) {
			found = append(found, strings.TrimSpace(line))
		}
	}
	return found
}
