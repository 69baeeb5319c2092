package objects

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func noticeManifest(name, fields string) string {
	return "---\n{apiVersion: muster.dev/v1, kind: Notice, metadata: {name: " + name + "}, " +
		"spec: {selector: {matchLabels: {team: shop}}, " + fields + "}}\n"
}

func TestNoticePausesChecksUntilItIsResumed(t *testing.T) {
	testenv.Slow(t, "waits for real probes")
	t.Parallel()
	s, url, _ := checkShell(t)
	s.shows("create notice work -l team=shop --message Upgrade --for 1d", `(?s)^notice/work created\n.*selects no check.*exit 0`)
	s.ok("create", "check", "a", url, "--label", "team=shop", "-o", "json")
	s.shows("get notices", `^NAME +TYPE +ACTIVE +NEXT +CHECKS +MESSAGE\nwork +Maintenance +true +ends in \S+ +1 +Upgrade\n`)
	s.shows("get checks", `a .*Paused for \S+ \(notice/work\)`)
	s.shows("get check a -o yaml", `pausedBy: work\n +pausedUntil: `)
	s.shows("why check/a", `paused by notice/work`)
	s.shows("describe notice work", `(?s)Active: +true.*endTime`)
	s.shows("resume check/a", `^check/a is still paused by notice/work; .*\nexit 0`)
	s.shows("pause notice/work --for 1h", `(?s)want check/NAME.*exit 2`)
	s.shows("resume notice/work", `^notice/work ended\nexit 0`)
	s.shows("resume notice/work check/a", `^notice/work is not active\ncheck/a is not paused\nexit 0`)

	s.shows("create notice cards -l team --message Cards --type Incident --public", `^notice/cards created\nexit 0`)
	s.shows("get notices", `cards +Incident +true +<none> +1 +Cards\nwork +Maintenance +false +<none>`)
	s.shows("resume check/a notice/cards", `^check/a is not paused\nnotice/cards ended\nexit 0`)

	weekly := []string{"create", "notice", "weekly", "-l", "team", "--schedule", "30 2 * * 0", "--time-zone", "Europe/Berlin", "--for", "1h"}
	s.ok(append(weekly, "--dry-run")...)
	s.ok(weekly...)
	s.shows("describe notice weekly", `(?s)Start: +\d{4}-.*duration: +1h.*timeZone: +Europe/Berlin`)
	s.ok("create", "notice", "short", "-l", "team", "--type", "Incident", "--for", "3s")
	s.ok("wait", "--for=jsonpath={.status.active}=false", "notice/short", "--timeout", "1m")

	for flags, want := range map[string]string{
		"--for 1h": "-l", "-l a=b=c --for 1h": "-l", "-l a": "--for", "-l a --type Incident --for 0s": "--for", "-l a --type x": "--type",
	} {
		s.shows("create notice bad "+flags, `(?s)`+want+`\b.*exit 2`)
	}
}

func TestResumeClosesOnlyTheOpenWindowOfASchedule(t *testing.T) {
	t.Parallel()
	s, url, _ := checkShell(t)
	s.ok("create", "check", "a", url, "--label", "team=shop", "-o", "json")
	manifest := noticeManifest("night", `duration: 3h, schedule: "`+time.Now().UTC().Add(-time.Hour).Format("4 15")+` * * *"`)
	s.runWith(manifest, "apply", "-f", "-")
	s.shows("get checks", `notice/night`)
	s.shows("resume notice/night", `^notice/night ended until its next window\nexit 0`)
	if a := s.runWith(manifest, "apply", "-f", "-"); a.stdout != "notice/night unchanged\n" {
		t.Errorf("apply has opened the window again: %+v", a)
	}
	s.shows("get notices", `night +Maintenance +false +starts in 22h`)
	s.shows("resume check/a", `is not paused`)
}

func TestDurationAfterAStartTimeSetsTheEndOfANotice(t *testing.T) {
	t.Parallel()
	s := newShell(t, newCluster(t))
	for _, noticeType := range []string{"Maintenance", "Incident"} {
		name := strings.ToLower(noticeType)
		for _, step := range []struct{ duration, result, end string }{
			{"90m", "created", "21:30"}, {"90m", "unchanged", "21:30"}, {"3h", "configured", "23:00"},
		} {
			manifest := noticeManifest(name, "type: "+noticeType+", startTime: '2100-01-31T20:00:00Z', duration: "+step.duration)
			if got := s.runWith(manifest, "apply", "-f", "-"); !strings.Contains(got.stdout, step.result) {
				t.Errorf("%s, %v: got %+v", name, step, got)
			}
			s.shows("get notice "+name+" -o jsonpath={.spec.endTime}", "^2100-01-31T"+step.end)
		}
	}
}

func TestEndedNoticesMakeRoomAndTheirDirectoryStaysApplied(t *testing.T) {
	testenv.Slow(t, "creates as many notices as a namespace may have")
	t.Parallel()
	s, _, _ := checkShell(t)
	var all strings.Builder
	for i := range check.MaxNotices + 20 {
		all.WriteString(noticeManifest(fmt.Sprint("n", i), "endTime: 2020-01-01T00:00:00+01:00"))
	}
	if a := s.runWith(all.String(), "apply", "-f", "-"); a.status != 0 || !strings.Contains(a.stderr, "spec.endTime: has passed") {
		t.Fatalf("status %d: %.500s", a.status, a.stderr)
	}
	s.shows("create notice more -l a --for 1h", `(?s)takes the room of the ended notice.*exit 0`)
	if a := s.runWith(all.String(), "apply", "-f", "-"); a.status != 0 || strings.Contains(a.stdout, "created") {
		t.Errorf("the second apply: status %d: %.500s", a.status, a.stdout)
	}
	if a := s.runWith(all.String(), "diff", "-f", "-"); a.status != 0 {
		t.Errorf("diff: status %d: %.500s%.500s", a.status, a.stdout, a.stderr)
	}
	if a := s.runWith("", "get", "notices", "-o", "name"); strings.Count(a.stdout, "\n") != check.MaxNotices {
		t.Errorf("got the notices %s", a.stdout)
	}
}

func TestEachWayToWriteAScheduleOffersThePlainFormOnce(t *testing.T) {
	t.Parallel()
	s := realShell(t)
	const schedule = "0 0 */2 * *"
	wantOffer := func(stdin string, args ...string) {
		t.Helper()
		if a := s.runWith(stdin, args...); a.status != 0 || strings.Count(a.stderr, `write "0 0 1-31/2 * *"`) != 1 {
			t.Errorf("%v: got %+v, want one warning with the plain form", args, a)
		}
	}
	pushCheck := `{apiVersion: muster.dev/v1, kind: Check, metadata: {name: a}, ` +
		`spec: {targets: ["push://a"], push: {secretName: a, schedule: "` + schedule + `"}}}`
	for _, manifest := range []string{pushCheck, noticeManifest("a", `duration: 1h, schedule: "`+schedule+`"`)} {
		// The second client dry run finds an existing object.
		for _, dryRun := range []string{"client", "server", "none", "client"} {
			wantOffer(manifest, "apply", "-f", "-", "--dry-run="+dryRun)
		}
	}
	for _, dryRun := range [][]string{{"--dry-run"}, nil} {
		wantOffer("", append([]string{"create", "notice", "b", "-l", "a", "--for", "1h", "--schedule", schedule}, dryRun...)...)
		wantOffer("", append([]string{"create", "check", "b", "push://b", "-o", "json", "--schedule", schedule}, dryRun...)...)
	}
}

func TestNoticeSelectsNamedChecksOrAllFromItsStart(t *testing.T) {
	t.Parallel()
	s := realShell(t)
	s.applyChecks("", "alert: false")
	s.shows("create notice one --check check/a,c --for 1h", `(?s)^notice/one created\n.*checks\[1\].*"c" does not exist.*exit 0`)
	s.shows("create notice later --all --start 2099-01-31T22:00 --time-zone Europe/Berlin --for 2h", `2099-01-31T22:00:00\+01:00\nexit 0`)
	s.shows("get notice later -o jsonpath={.spec.startTime},{.spec.endTime}", `^2099-01-31T21:00:00Z,2099-01-31T23:00:00Z`)
	s.shows("get notices -o wide", `later .*false .* 2 .*all checks.*\none .*true .* 1 .*check/a,check/c`)
	s.ok("wait", "--for=jsonpath={.status.pausedBy}=one", "check/a", "--timeout", "1m")
	s.shows("create update later --message Cancelled --resolve", `still begins at 21:00 .*"muster delete notice/later"`)
	s.shows("resume check/b", `is not paused`)
	s.shows("resume notice/one", `ended`)
	s.shows("create notice now --all --for 1h", `created`)
	s.ok("wait", "--for=jsonpath={.status.pausedBy}=now", "check/b", "--timeout", "1m")
	for flags, want := range map[string]string{
		"--all -l a": "one of --check", "--all --check a": "one of --check", "--all --start tonight": "--start",
		"--all --start 2099-01-31T22:00 --schedule @daily": "--start and", "--all --start 2099-01-31T22:00 --time-zone Mars": "--time-zone",
		"--all --time-zone UTC": "only to --schedule or --start",
	} {
		s.shows("create notice bad --for 1h "+flags, `(?s)`+want+`.*exit 2`)
	}
}

func TestApplyKeepsThePostedUpdatesAndTheEndOfAnIncident(t *testing.T) {
	t.Parallel()
	s := realShell(t)
	apply := func(fields, want string) {
		t.Helper()
		if a := s.runWith(noticeManifest("cards", "type: Incident, "+fields), "apply", "-f", "-"); a.stdout != "notice/cards "+want+"\n" {
			t.Errorf("%s: got %+v, want %s", fields, a, want)
		}
	}
	const messages = "get notice cards -o jsonpath={.spec.updates[*].message},{.status.active}"
	apply("updates: [{message: Looking}]", "created")
	s.shows("get notice cards -o jsonpath={.spec.updates[0].time}", `^20\d\d-`)
	s.shows("create update notice/cards --message Looking", `^notice/cards updated\nexit 0`)
	s.shows("create update cards --message Fixed --resolve", `^notice/cards updated, and ended\nexit 0`)
	apply("updates: [{message: Looking}]", "unchanged")
	s.shows(messages, `^Looking Looking Fixed,false`)
	s.shows("get notices", `Fixed\n`)
	// What a manifest has written leaves with it.
	apply("endTime: 2099-01-01T00:00:00Z", "configured")
	apply("message: Again", "configured")
	s.shows(messages, `^Looking Fixed,true`)
	s.shows("create update notice/other --message a", `(?s)not found.*exit 1`)
	s.shows("create update notice/cards", `(?s)--message.*exit 2`)
}

func TestEveryCommandTakesTheSameValuesOfDryRun(t *testing.T) {
	t.Parallel()
	s := realShell(t)
	for flag, want := range map[string]string{
		"--dry-run": " (dry run)", "--dry-run=client": " (dry run)", "--dry-run=server": " (server dry run)",
	} {
		for _, command := range []string{
			"apply -f -", "create check a http://x/", "create check a push://a", "create notice a --all --for 1h", "create secret generic a",
		} {
			a := s.runWith(noticeManifest("a", "type: Incident"), strings.Fields(command+" "+flag)...)
			if a.status != 0 || !strings.HasSuffix(a.stdout, "/a created"+want+"\n") {
				t.Errorf("%s %s: got %+v", command, flag, a)
			}
		}
	}
	a := s.runWith(noticeManifest("a", "type: Incident"), "apply", "--dry-run", "server", "-f", "-")
	if !strings.Contains(a.stdout, "server") {
		t.Errorf("with a space before the value: got %+v", a)
	}
	s.shows("get checks,notices,secrets", `^no checks`)
}

func TestCreateCheckTakesADescriptionAndARunbook(t *testing.T) {
	t.Parallel()
	s := realShell(t)
	const create = "create check a http://x/ --dry-run -o yaml "
	s.shows(create+"--description Shop --runbook-url https://wiki.test/", `description: Shop\n +runbook_url: https://wiki.test/`)
	s.shows(create+"--runbook-url wiki.test", `(?s)^--runbook-url must be an http.*exit 2`)
}
