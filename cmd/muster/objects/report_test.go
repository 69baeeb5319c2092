package objects

import (
	"net/http"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestReportOutlivesTheCheck(t *testing.T) {
	testenv.Slow(t, "waits for an outage")
	t.Parallel()
	s, url, status := checkShell(t)
	s.shows("report", `^no checks of 20\d\d-\d\d in namespace "default"`)
	s.shows("create check shop "+url+" --objective 100", `--objective.*below 100(?s:.*)exit 1`)
	s.shows("create check shop "+url+" --objective 0", `--objective must not be 0(?s:.*)exit 2`)
	s.ok("create", "check", "shop", url, "--period", "1s", "--objective", "99.9", "--label", "customer=acme", "--display-name", "=Shop")
	s.ok("create", "check", "other", url, url+"b", "--period", "1s", "-n", "lab")
	s.shows("describe check shop", `objective: +99.9\n`)
	status.Store(http.StatusServiceUnavailable)
	s.ok("wait", "--for=jsonpath={.status.verdict}=Down", "check/shop")
	s.shows("report --outages", `^NAME +START +END +DOWN +TARGET +REASON\nshop +\S+Z +ongoing +\d+s +http\S+ +Status\n`)
	s.ok("delete", "check", "shop")

	month := time.Now().UTC().Format("2006-01")
	s.shows("report -l customer=acme --month "+month,
		`^NAME +UPTIME +MEASURED +EXCLUDED +DOWN +OUTAGES +OBJECTIVE +BUDGET-LEFT +FROM +TO +NOTE\n`+
			`shop +[\d.]+% +\d+s +\d+s +[1-9]\d*s +1 +99.9% +-\d+s +\S+Z +\S+Z +deleted\nexit 0`)
	s.shows("report -A", `\nshop +default .*\nother +lab .* mean of 2 targets\n`)
	s.shows("report -A -l customer=none", `^no checks of \S+ match`)
	s.shows("report -o csv", `^name,namespace,.*\nshop,default,'=Shop,`+month+`,.*,1,false,99.9,0,-\d+,1,true,0\nexit 0`)
	s.shows("report -o csv --outages", `^name,.*\nshop,default,\S+Z,\S+Z,\d+,1,http\S+,,Status,false\nexit 0`)
	s.shows("report -o json", `(?s)"kind": "List".*"name": "shop".*"errorBudgetLeftSeconds": -\d.*"durationSeconds": \d`)
	for arguments, message := range map[string]string{
		"--month 2999-01": "--month: .*is in the future", "--month 2001-01": "--month: .*is too old: totals are kept for 25 months",
		"--month november": "want YYYY-MM", "--month=": "want YYYY-MM", "-l a=(": "-l: ", "-o yaml": "want one of csv, json",
	} {
		s.shows("report "+arguments, `(?s)`+message+`.*exit 2`)
	}
}
