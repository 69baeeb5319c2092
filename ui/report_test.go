package ui

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// november is the report of three checks. The month begins at the Unix time 1793491200.
const november = `month: "2026-11" running_month: "2026-12"
	reports {namespace: "default" name: "api-eu" display_name: "Orders <API>" targets: 2 objective: 99.95 uptime: 0.998
		start_time {seconds: 1793491200} end_time {seconds: 1796083200} measured {seconds: 2577479} downtime {seconds: 3912}
		excluded {seconds: 14521} paused {seconds: 14400} error_budget {seconds: 1288} error_budget_left {seconds: -2624}
		outage_count: 120 outages_incomplete: true dependency_down {seconds: 121}
		outages {target: "https://secret.test/" node: "secret"
			start_time {seconds: 1794000000} end_time {seconds: 1794003000} duration {seconds: 3000}}
		outages {start_time {seconds: 1796082000} end_time {seconds: 1796083200} duration {seconds: 412} count: 7}}
	reports {namespace: "default" name: "mail" targets: 1 uptime: 1 start_time {seconds: 1794483200} end_time {seconds: 1796083200}
		measured {seconds: 1600000}}
	reports {namespace: "default" name: "shop" display_name: "Web shop" targets: 1 objective: 99.9 uptime: 0.9999
		start_time {seconds: 1793491200} end_time {seconds: 1796083200} measured {seconds: 2592000} downtime {seconds: 250}
		error_budget {seconds: 2592} error_budget_left {seconds: 2342} outage_count: 1
		outages {start_time {seconds: 1795000000} end_time {seconds: 1795000250} duration {seconds: 250} count: 1}}`

func reportCluster() *fakeCluster {
	f := newCluster(1, "text")
	f.responses["ListCheckReports"] = []proto.Message{parse[musterv1.ListCheckReportsResponse](november)}
	return f
}

func TestReportHasDisplayNamesAndNoInternals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := reportCluster()
		s := f.start(t, Config{Site: "Example Hosting"})
		body := get(s, "report?month=2026-11&selector=customer%3Dacme").Body.String()
		_, sheet, _ := strings.Cut(body, "<main")
		for _, want := range []string{
			"November 2026", "Orders &lt;API&gt;", "99.848%", "below 99.95%", "-43m 44s", "4h maintenance", "meets 99.9%",
			"This list is incomplete", "Nov 12, 11:33:20 to the end of the month", "mean of 2 targets", "customer: acme",
			"2m 1s without an answer while a dependency was down",
		} {
			if !strings.Contains(sheet, want) {
				t.Errorf("the report lacks %q:\n%s", want, sheet)
			}
		}
		for _, internal := range []string{"api-eu", "secret", "default", "muster"} {
			if strings.Contains(sheet, internal) {
				t.Errorf("the report shows %q", internal)
			}
		}
		_, sheet, _ = strings.Cut(get(s, "report?selector=tier+in+(a,b),customer!%3Dglobex").Body.String(), "<main")
		if !strings.Contains(sheet, "tier: a, b") || strings.Contains(sheet, "globex") {
			t.Errorf("want only the selected values in:\n%s", sheet)
		}
		for format, want := range map[string]string{"csv": "\nmail,default,", "outages": ",3000,", "json": `"downtimeSeconds": 250`} {
			link := "report?format=" + format + "&month=2026-11&namespace=&selector=customer%3Dacme"
			file := get(s, link)
			isLinked := strings.Contains(body, strings.ReplaceAll(link, "&", "&amp;"))
			if !isLinked || !strings.Contains(file.Body.String(), want) || !strings.Contains(file.Header().Get("Content-Disposition"), "2026-11.") {
				t.Errorf("%s: linked %t, got %v %s", format, isLinked, file.Header(), file.Body)
			}
		}
		f.setDown(true)
		if w := get(s, "report?selector=typed"); w.Code != http.StatusServiceUnavailable || !strings.Contains(w.Body.String(), `value="typed"`) {
			t.Errorf("without a cluster: %d %s", w.Code, w.Body)
		}
	})
}

func TestReportIsOnlyForTheTeam(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		team, public := reportCluster().start(t, Config{}), reportCluster().start(t, Config{Public: true})
		for _, path := range []string{"report", "report?format=csv"} {
			if code := request(team, "GET http://localhost/"+path).Code; code != http.StatusUnauthorized {
				t.Errorf("%s without a token: %d", path, code)
			}
			if code := get(public, path).Code; code != http.StatusNotFound {
				t.Errorf("%s on the public page: %d", path, code)
			}
		}
	})
}

func TestVisitorsCauseFewReadsOfReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := reportCluster()
		s := f.start(t, Config{})
		began := time.Now()
		var visitors sync.WaitGroup
		for i := range 100 {
			visitors.Go(func() { get(s, fmt.Sprint("report?format=csv&selector=n", i)) })
		}
		visitors.Wait()
		f.mu.Lock()
		defer f.mu.Unlock()
		if calls := f.calls["ListCheckReports"]; calls == 0 || calls > 1+int(2*time.Since(began).Seconds()) {
			t.Errorf("%d calls in %v", calls, time.Since(began))
		}
	})
}
