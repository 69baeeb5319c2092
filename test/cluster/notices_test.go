package cluster

import (
	"fmt"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestOnHostsMaintenanceHidesAnOutageAcrossATakeover(t *testing.T) {
	needProgram(t, "nginx")
	m := startThreeMachines(t, machinesConfig{options: []Option{WithCoordinator("--cluster-alerts=false")}})
	w := &world{Cluster: m.Cluster, api: m.api, inbox: m.inbox, files: t.TempDir()}
	startNginx := func(port int) (url string, stop func()) {
		address := fmt.Sprint(m.host(outsideHost), ":", port)
		_, stop = w.daemon(outsideHost, "nginx", "-e", "stderr", "-c", w.write(address+".conf", fmt.Sprintf(`
daemon off; master_process off; pid %[2]s/%[1]s.pid; error_log stderr; events {}
http {
	access_log off;
	client_body_temp_path %[2]s; proxy_temp_path %[2]s; fastcgi_temp_path %[2]s; uwsgi_temp_path %[2]s; scgi_temp_path %[2]s;
	server { listen %[1]s; return 200; }
}`, address, w.files)))
		w.awaitPort(outsideHost, address)
		return "http://" + address + "/", stop
	}
	createCheck := func(name, url string) {
		m.Muster("create", "check", name, url, "--label", "team=shop", "--period", "2s", "--alert-after", "1s", "-o", "json")
	}
	returningURL, stopReturning := startNginx(8080)
	brokenURL, stopBroken := startNginx(8081)
	createCheck("returning", returningURL)
	w.awaitState("Up 3/3")
	m.Muster("create", "notice", "upgrade", "-l", "team=shop", "--message", "Upgrade", "--for", "1h")
	createCheck("broken", brokenURL)
	if g := w.target("broken"); g.GetPausedBy() != "upgrade" {
		t.Fatalf("a check that is created inside the window: %v", g)
	}
	stopReturning()
	stopBroken()
	w.awaitState("Down")

	leader := m.awaitHealthy()
	m.powerOff(leader)
	m.awaitLeader((leader+1)%3, (leader+2)%3)
	startNginx(8080)
	m.await("the new leader sees that nginx has returned", func() bool {
		r := pollCall(m.api.Checks.GetCheck, &musterv1.GetCheckRequest{Name: "returning"})
		return r.GetCheck().GetStatus().GetUp() == 1
	})

	// The window closes by itself, and the test does not depend on the speed of the steps above.
	closes := time.Now().Add(5 * time.Second)
	m.Apply(`{apiVersion: muster.dev/v1, kind: Notice, metadata: {name: upgrade},
  spec: {selector: {matchLabels: {team: shop}}, endTime: "` + closes.Format(time.RFC3339Nano) + `"}}`)
	m.await("an alert arrives", func() bool { return len(m.inbox.bodies("")) > 0 })
	if early := time.Until(closes); early > 0 {
		t.Errorf("an alert has arrived %v before the end of the window", early)
	}
	w.mustBeNotified("webhook", "", "firing CheckDown "+brokenURL)
	if g := w.target("returning"); g.GetPaused() || g.GetUptime() != 1 {
		t.Errorf("after the window: %v", g)
	}
}
