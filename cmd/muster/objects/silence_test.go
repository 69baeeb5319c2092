package objects

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/problems"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
)

// alertedShell has the checks a and b, the node n1, the Deployment site with its pod site-1, and
// the bare pod web.
func alertedShell(t *testing.T, firing ...alert.Status) *shell {
	c := clusterWithAlerter(t, fixedAlerter{alerts: firing, receivers: working("webhook", "default")})
	c.setNode(readyNode())
	c.setDeployment(siteDeployment())
	c.setPod(webPod("web", "n1", true))
	owned := webPod("site-1", "n1", false)
	owned.Meta.Owner = &musterv1.OwnerReference{Kind: "Deployment", Name: "site", Uid: "uid-site"}
	c.setPod(owned)
	s := newShell(t, c)
	s.applyChecks("labels: {team: shop}", "")
	return s
}

func firingAlert(name, id, title string, labels map[string]string) alert.Status {
	a := rules.New(name, rules.Critical, time.Now(), title, title, "the cause")
	a.ID = id
	maps.Copy(a.Labels, labels)
	key := rules.Key{Name: name, Subject: id}
	if check := labels["check"]; check != "" {
		key.Target = verdict.TargetID{Check: spec.ObjectName{Namespace: "default", Name: check}, URL: "http://x/"}
	}
	return alert.Status{Key: key, Alert: a}
}

func TestSilenceMatchesWhatTheArgumentsName(t *testing.T) {
	t.Parallel()
	s := alertedShell(t)
	for args, want := range map[string]string{
		"check/a":                    `{namespace="default",check="a"}`,
		"node n1":                    `{node="n1"}`,
		"deploy/site":                `{namespace="default",kind="Deployment",workload="site"}`,
		"pod/web":                    `{namespace="default",kind="Pod",workload="web"}`,
		"-l team=shop":               `{team="shop",namespace=~"default|"}`,
		"-l team=shop -l env=dev -A": `{team="shop",env="dev"}`,
	} {
		got := s.ok(strings.Fields("silence --for 2h " + args)...)
		if !strings.Contains(got, " created: "+want+" is silenced ") {
			t.Errorf("%s: got %q, want %s", args, got, want)
		}
	}
	s.shows("silence pod/site-1 --for 1h", `pod/site-1 has no alerts of its own: name its owner, deployment/site\nexit 1`)
	s.shows("silence -A -l severity=critical --for 30d", `other than severity`)
	s.shows("silence -l team=shpo --for 1h", `warning: the selector matches no check`)
	s.shows("silence -l team=shop --for 1h", `until [\d: -]+\nexit 0`)
}

func TestSilenceIsListedDescribedAndDeleted(t *testing.T) {
	t.Parallel()
	s := alertedShell(t)
	ref := strings.TrimSpace(s.ok("silence", "check/a", "--for", "2d", "--reason", "on\nit", "-o", "name"))
	s.shows("get silences",
		`^NAME +TYPE +MATCHES +ALERTS +BY +ENDS +REASON\nsilence-\S+ +Silence +\S+check="a"} +0 +\S+ +in (47h|2d) +on it\n`)
	s.shows("get silences -o json", `(?s)"kind": "Silence".*"endTime": "20.*"alerts": 0`)
	s.shows("describe "+ref, `(?s)Matches: +\{namespace.*End: +20.*Reason: +on it`)
	if a := s.runWith(s.ok("get", ref, "-o", "yaml"), "apply", "-f", "-"); a.stdout != ref+" unchanged\n" {
		t.Errorf("apply of its manifest: %+v", a)
	}
	s.shows("__complete silence check/", `^check/a\ncheck/b\n`)
	s.shows("delete "+ref, `deleted\nexit 0`)
	s.shows("get silences", `^no silences\nexit 0`)
}

func TestWrongSilenceAckOrPauseSaysWhatToDo(t *testing.T) {
	t.Parallel()
	s := alertedShell(t)
	for args, want := range map[string]string{
		"silence check/c --for 1h":        `"muster get checks -A" lists them.*exit 1`,
		"silence node/n9 --for 1h":        `node "n9" not found.*exit 1`,
		"silence check/a":                 `--for.*exit 2`,
		"silence check/a --for 31d":       `up to 30d.*exit 2`,
		"silence --for 1h":                `want TYPE/NAME.*exit 2`,
		"silence a --for 1h":              `such as check/shop.*exit 2`,
		"silence check/a -l a=b --for 1h": `cannot be used together.*exit 2`,
		"silence -l team!=shop --for 1h":  `may not match everything.*exit 2`,
		"silence secret/a --for 1h":       `secrets have no alerts.*exit 2`,
		"silence alert/NodeLost --for 1h": `muster ack alert/NodeLost.*exit 2`,
		"ack check/a":                     `no alert about check/a is firing.*muster silence check/a.*exit 1`,
		"ack check/c":                     `not found.*exit 1`,
		"ack alert/NodeLost":              `no alert with the name.*exit 1`,
		"ack":                             `want one TYPE/NAME.*exit 2`,
		"pause node/n1 --for 1h":          `muster silence node/n1.*exit 2`,
		"pause deployment/site --for 1h":  `muster silence deployment/site.*rollout pause.*exit 2`,
	} {
		s.shows(args, "(?s)"+want)
	}
	s.shows("get silences", `^no silences`)
}

func TestAckTakesOnlyTheAlertsOfItsSubject(t *testing.T) {
	t.Parallel()
	s := alertedShell(t,
		firingAlert(rules.CheckDown, "00000000000000a1", "Down: a", map[string]string{"namespace": "default", "check": "a"}),
		firingAlert(rules.CheckDown, "00000000000000b1", "Down: b", map[string]string{"namespace": "default", "check": "b"}),
		firingAlert(problems.StoreAlmostFull, "00000000000000c1", "Full", nil))
	s.shows("ack check/a --reason mine", `^silence/\S+: "Down: a" is acknowledged .*until .* \(mine\)\nexit 0`)
	s.shows("ack check/a --reason other", `\(mine\)\nwarning: the alert was already acknowledged`)
	s.shows("ack alert/storealmostfull", `^silence/\S+: "Full" is .*\nexit 0`)
	s.shows("get alerts -o wide", `00000000000000b1 +Down: b`)
	s.shows("ack alert/00000000000000b1", `^silence/\S+: "Down: b" is .*\nexit 0`)
	s.shows("get silences", `Acknowledgement +"Down: a" .* mine\n`)
}

func TestAlertsAndWhySayWhoHasSilencedThem(t *testing.T) {
	t.Parallel()
	end := time.Date(2099, 1, 31, 22, 0, 0, 0, time.Local)
	down := firingAlert(rules.CheckDown, "a", "Down: a", map[string]string{"namespace": "default", "check": "a"})
	down.Silences = []*silence.Silence{{Spec: silence.Spec{CreatedBy: "ana", EndTime: end, Acknowledgement: &silence.Acknowledgement{}}}}
	down.Silenced = true
	site := firingAlert(rules.RolloutStuck, "b", "Stuck", map[string]string{"namespace": "default", "kind": "Deployment", "workload": "site"})
	site.Silences = []*silence.Silence{{Spec: silence.Spec{CreatedBy: "bo", EndTime: end, Reason: "known"}}}
	site.Silenced = true
	s := alertedShell(t, down, site)
	const taken, silenced = `CheckDown is acknowledged by ana until 2099-01-31 22:00:00\.`, `is silenced by bo until 2099-.* \(known\)\.`
	s.shows("get alerts", taken+` Down: a: the cause\n.*`+silenced)
	s.shows("why check/a", taken)
	s.shows("why site-1", silenced)
}

func TestStatusCountsSilencesAndARevocationNamesThoseOfItsUser(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	respond[*musterv1.GetStatusRequest](c, &musterv1.GetStatusResponse{Leader: "m1"})
	respond[*musterv1.RevokeUserRequest](c, &musterv1.RevokeUserResponse{Known: true})
	by := func(user, name string, taken *musterv1.Acknowledgement) *musterv1.Silence {
		return &musterv1.Silence{Meta: &musterv1.ObjectMeta{Name: name}, Spec: &musterv1.SilenceSpec{CreatedBy: user, Acknowledgement: taken}}
	}
	respond[*musterv1.ListSilencesRequest](c, &musterv1.ListSilencesResponse{Silences: []*musterv1.Silence{
		by("ann", "a", nil), by("anna", "b", nil), by("ann", "c", &musterv1.Acknowledgement{Title: "Down: shop"}),
	}})
	s := newShell(t, c)
	s.shows("status", `silences: 2 silences, 1 acknowledgement:`)
	s.shows("status -o json", `"silences": ?2`)
	s.shows("user revoke ann", `^user ann revoked\n[^\n]*silence/a" ends that\n"Down: shop" stays [^\n]*silence/c" ends that\nexit 0`)
	fail[*musterv1.ListSilencesRequest](c, errors.New("broken"))
	s.shows("user revoke ann", `^user ann revoked\nwarning: cannot list the silences.*\nexit 0`)
}
