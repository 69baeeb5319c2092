package api

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
)

// user calls the API's handlers as one user.
type user struct {
	*fixture
	ctx context.Context
}

func (w *fixture) user(name string, role identity.Role) user {
	return user{w, trust.WithPrincipal(w.t.Context(), identity.Principal{Kind: identity.KindUser, Name: name, Role: role})}
}

func responderAndEditor(t *testing.T) (responder, editor user) {
	w := serve(t)
	return w.user("rita", identity.RoleResponder), w.user("ed", identity.RoleEditor)
}

// parse returns an object with the name "a", unless the JSON has another one. The JSON lacks its
// outer braces, and has ' in place of ".
func (u user) parse(k *kind.Kind, text string) kind.Message {
	u.t.Helper()
	parsed := k.NewMessage(spec.ObjectName{})
	if err := protojson.Unmarshal([]byte("{"+strings.ReplaceAll(text, "'", `"`)+"}"), parsed); err != nil {
		u.t.Fatalf("%s: %v", text, err)
	}
	object := k.NewMessage(spec.ObjectName{Name: "a"})
	proto.Merge(object, parsed)
	return object
}

func (u user) apply(k *kind.Kind, text string) error {
	u.t.Helper()
	_, err := u.api.handlers(k).Update(u.ctx, kind.Request{Object: u.parse(k, text), AllowMissing: true})
	return err
}

func (u user) mustApply(k *kind.Kind, text string) {
	u.t.Helper()
	if err := u.apply(k, text); err != nil {
		u.t.Fatalf("%.200s: %v", text, err)
	}
}

func (u user) delete(k *kind.Kind) error {
	_, err := u.api.handlers(k).Delete(u.ctx, kind.Request{Name: "a"})
	return err
}

func (u user) run(req *musterv1.RunCheckRequest) error {
	_, err := (&checkService{API: u.api}).RunCheck(u.ctx, req)
	return err
}

// eachCreation tries each way to create an object or to try it, and returns the errors. It deletes
// each object that it has created.
func (u user) eachCreation(k *kind.Kind, text string) map[string]error {
	h := u.api.handlers(k)
	errs := map[string]error{}
	for _, dryRun := range []bool{true, false} {
		for way, handle := range map[string]kind.Handler{"create": h.Create, "update with allow_missing": h.Update} {
			_, err := handle(u.ctx, kind.Request{Object: u.parse(k, text), AllowMissing: true, ValidateOnly: dryRun})
			if err == nil && !dryRun {
				err = u.delete(k)
			}
			errs[fmt.Sprintf("%s, dry run %v", way, dryRun)] = err
		}
	}
	if k == kind.Check {
		err := u.run(&musterv1.RunCheckRequest{Check: u.parse(k, text).(*musterv1.Check)})
		// The fixture has no node. So a run that is allowed fails with this code.
		if Status(err).Code() == codes.FailedPrecondition {
			err = nil
		}
		errs["inline run"] = err
	}
	return errs
}

// eachUpdate tries each way to update a stored object, and returns the errors.
func (u user) eachUpdate(k *kind.Kind, text string) map[string]error {
	errs := map[string]error{}
	for _, dryRun := range []bool{true, false} {
		for _, allowMissing := range []bool{true, false} {
			_, err := u.api.handlers(k).Update(u.ctx, kind.Request{Object: u.parse(k, text), AllowMissing: allowMissing, ValidateOnly: dryRun})
			errs[fmt.Sprintf("update, allow_missing %v, dry run %v", allowMissing, dryRun)] = err
		}
	}
	return errs
}

func wantAllowed(t *testing.T, errs map[string]error) {
	t.Helper()
	for way, err := range errs {
		if err != nil {
			t.Errorf("%s: %v", way, err)
		}
	}
}

func wantDenied(t *testing.T, path string, errs map[string]error) {
	t.Helper()
	for way, err := range errs {
		s := Status(err)
		isClear := strings.Contains(s.Message(), path+": ") && strings.Contains(s.Message(), "needs the role editor")
		if s.Code() != codes.PermissionDenied || !isClear {
			t.Errorf("%s: got %v, want a denial that names %s and the role", way, err, path)
		}
	}
}

const (
	plainCheck  = `'spec': {'targets': ['https://a.test/']}`
	otherTarget = `'spec': {'targets': ['https://b.test/']}`
	incident    = `'spec': {'type': 'NOTICE_TYPE_INCIDENT', 'selector': {'matchLabels': {'group': 'shop'}}}`
	maintenance = `'spec': {'endTime': '2100-01-01T00:00:00Z', 'selector': {'matchLabels': {'group': 'shop'}}}`
	secretKey   = `{'name': 's', 'key': 'k'}`
)

func probing(target, probe string) string {
	return `'spec': {'targets': ['` + target + `'], 'probe': {` + probe + `}}`
}

func requesting(http string) string { return probing("https://a.test/", `'http': {`+http+`}`) }

func annotated(key, value string) string {
	return `'meta': {'annotations': {'` + key + `': '` + value + `'}}, ` + plainCheck
}

func inGroup(group string) string {
	return `'meta': {'labels': {'group': '` + group + `'}}, ` + plainCheck
}

// beyondPlain has a valid check for each limit of plain checks, with the field that the refusal
// names.
var beyondPlain = []struct{ path, check string }{
	{"spec.http.method", requesting(`'method': 'POST'`)},
	{"spec.http.method", requesting(`'method': 'OPTIONS'`)},
	{"spec.http.body", requesting(`'body': 'x'`)},
	{"spec.http.basicAuth", requesting(`'basicAuth': {'username': 'u', 'password': 'p'}`)},
	{"spec.http.oauth2", requesting(`'oauth2': {'tokenUrl': 'https://a.test/', 'clientId': 'c'}`)},
	{"spec.http.httpHeaders", requesting(`'headers': [{'name': 'A', 'value': 'a'}, {'name': 'B', 'secret': ` + secretKey + `}]`)},
	{"spec.http.httpHeaders[0]", requesting(`'headers': [{'name': 'authorization', 'value': 'Basic dTpw'}]`)},
	{"spec.http.httpHeaders[0]", requesting(`'headers': [{'name': 'X-HTTP-Method-Override', 'value': 'DELETE'}]`)},
	{"spec.http.steps", probing("https://a.test/", `'httpSteps': [{'name': 's', 'url': '/'}]`)},
	{"spec.env", probing("https://a.test/", `'env': [{'name': 'A', 'value': 'a'}]`)},
	{"spec.env", probing("https://a.test/", `'env': [{'name': 'A', 'secret': `+secretKey+`}]`)},
	{"spec.tlsConfig.secretName", probing("grpcs://a.test:1", `'tls': {'secretName': 's'}`)},
	{"spec.tcp.queryResponse", probing("tcp://a.test:1", `'tcp': {'queryResponse': [{'send': 'FLUSHALL'}]}`)},
	{"spec.tcp.queryResponse", probing("tls://a.test:1", `'tcp': {'queryResponse': [{'expect': 'OK'}]}`)},
	{"spec.exec", probing("exec://a.test", `'exec': {'command': ['check_ntp']}`)},
	{"spec.push", probing("push://a", `'push': {'secretName': 's'}`)},
	{"spec.database", probing("redis://a.test", `'database': {'query': 'GET a'}`)},
	{"spec.websocket", probing("wss://a.test/", `'websocket': {}`)},
	{"spec.targets[0]", probing("postgres://u@a.test/db", ``)},
	{"spec.targets[0]", probing("MYSQL://u@a.test/db", ``)},
	{"spec.targets[0]", probing("ws://a.test/", ``)},
	{"spec.from.eachNode", `'spec': {'targets': ['https://a.test/'], 'from': {'eachNode': true}}`},
	{"spec.from.secretsOnOutposts", `'spec': {'targets': ['https://a.test/'], 'from': {'secretsOnOutposts': true}}`},
	{"metadata.labels[public]", `'meta': {'labels': {'group': 'g', 'public': ''}}, ` + plainCheck},
	{"metadata.annotations[muster.dev/pause-until]", annotated(spec.AnnotationPauseUntil, "2100-01-01T00:00:00Z")},
	{"metadata.annotations[muster.dev/absent-until]", annotated(spec.AnnotationAbsentUntil, "2100-01-01T00:00:00Z")},
	{"metadata.annotations[example.com/any]", annotated("example.com/any", "x")},
}

func TestResponderWritesAndTriesPlainChecks(t *testing.T) {
	responder, _ := responderAndEditor(t)
	for _, text := range []string{
		inGroup("shop"), annotated(spec.AnnotationDisplayName, "Shop"), annotated(spec.AnnotationApplied, "{}"), annotated("group", "A B"),
		annotated("description", "text"), annotated("runbook_url", "https://wiki.test/"),
		requesting(`'method': 'HEAD', 'headers': [{'name': 'Host', 'value': 'b.test'}], 'validStatusCodes': [401]`),
		requesting(`'method': 'GET', 'json': [{'path': '.a', 'equals': 'b'}], 'failIfHeaderMatches': [{'header': 'A', 'regexp': 'b'}]`),
		probing("tcp://a.test:1", `'period': '1s'`), probing("tls://a.test:1", `'tls': {'insecureSkipVerify': true}`),
		probing("dns://a.test", `'dns': {'queryName': 'b.test'}`), probing("icmp://a.test", `'icmp': {'count': 2}`),
		probing("grpc://a.test:1", `'grpc': {'service': 's'}`),
		`'spec': {'targets': ['http://a.test/'], 'from': {'nodes': 1, 'nodeSelector': {'a': 'b'}}, 'dependsOn': 'b', 'objective': 99.9}`,
	} {
		wantAllowed(t, responder.eachCreation(kind.Check, text))
		responder.mustApply(kind.Check, plainCheck)
		wantAllowed(t, responder.eachUpdate(kind.Check, text))
		wantAllowed(t, map[string]error{"delete": responder.delete(kind.Check)})
	}
}

func TestResponderCanNeitherWriteNorTryNorTouchACheckThatIsNotPlain(t *testing.T) {
	for _, row := range beyondPlain {
		t.Run(row.path, func(t *testing.T) {
			responder, editor := responderAndEditor(t)
			wantDenied(t, row.path, responder.eachCreation(kind.Check, row.check))
			responder.mustApply(kind.Check, plainCheck)
			wantDenied(t, row.path, responder.eachUpdate(kind.Check, row.check))

			editor.mustApply(kind.Check, row.check)
			wantDenied(t, row.path, responder.eachUpdate(kind.Check, otherTarget))
			wantDenied(t, row.path, map[string]error{"delete": responder.delete(kind.Check)})
		})
	}
}

func TestNobodyPutsALoginIntoTheURLOfAPlainCheck(t *testing.T) {
	responder, _ := responderAndEditor(t)
	for way, err := range responder.eachCreation(kind.Check, probing("https://u:p@a.test/", "")) {
		if Status(err).Code() != codes.InvalidArgument {
			t.Errorf("%s: %v", way, err)
		}
	}
}

func TestResponderKeepsAwayFromANameThatAnotherObjectUses(t *testing.T) {
	for k, text := range map[*kind.Kind]string{
		kind.Service: `'meta': {'name': 'b', 'namespace': '%s', 'annotations': {'muster.dev/check': 'a'}}, 'spec': {'ports': [{'port': 80}]}`,
		kind.Check:   `'meta': {'name': 'b', 'namespace': '%s'}, 'spec': {'targets': ['https://b.test/'], 'dependsOn': 'a'}`,
	} {
		responder, editor := responderAndEditor(t)
		editor.mustApply(k, fmt.Sprintf(text, "default"))
		wantDenied(t, "metadata.name", responder.eachCreation(kind.Check, plainCheck))

		responder, editor = responderAndEditor(t)
		editor.mustApply(k, fmt.Sprintf(text, "other"))
		responder.mustApply(kind.Check, plainCheck)
		editor.mustApply(k, fmt.Sprintf(text, "default"))
		wantDenied(t, "metadata.name", responder.eachUpdate(kind.Check, otherTarget))
		wantDenied(t, "metadata.name", map[string]error{"delete": responder.delete(kind.Check)})
	}
}

func TestOnlyTheCoordinatorRecordsTheResponderOfACheck(t *testing.T) {
	responder, editor := responderAndEditor(t)
	want := func(when, name string) {
		t.Helper()
		got, err := editor.api.handlers(kind.Check).Get(editor.ctx, kind.Request{Name: "a"})
		if err != nil || got.Object.(*musterv1.Check).GetResponder() != name {
			t.Fatalf("%s: got %v, %v, want the responder %q", when, got.Object, err, name)
		}
	}
	const forged = `'responder': 'mallory', `
	editor.mustApply(kind.Check, forged+plainCheck)
	editor.mustApply(kind.Check, forged+otherTarget)
	want("an editor's check", "")
	wantDenied(t, "metadata.name", responder.eachUpdate(kind.Check, forged+otherTarget))
	wantDenied(t, "metadata.name", map[string]error{"delete": responder.delete(kind.Check)})
	wantAllowed(t, map[string]error{"an editor deletes it": editor.delete(kind.Check)})

	responder.mustApply(kind.Check, forged+plainCheck)
	want("a responder's check", "rita")
	editor.mustApply(kind.Check, otherTarget)
	want("after an editor's update", "rita")
	responder.user("ron", identity.RoleResponder).mustApply(kind.Check, forged+plainCheck)
	want("after another responder's update", "rita")
}

func TestResponderGetsACheckBackAfterItsPauseButCannotRenewThePause(t *testing.T) {
	responder, editor := responderAndEditor(t)
	responder.mustApply(kind.Check, plainCheck)
	ended := annotated(spec.AnnotationPauseUntil, "2001-01-01T00:00:00Z")
	editor.mustApply(kind.Check, ended)
	renewed := annotated(spec.AnnotationPauseUntil, "2100-01-01T00:00:00Z")
	wantDenied(t, "metadata.annotations[muster.dev/pause-until]", responder.eachUpdate(kind.Check, renewed))
	wantAllowed(t, responder.eachUpdate(kind.Check, ended))
	wantAllowed(t, map[string]error{"delete": responder.delete(kind.Check)})
}

func TestResponderMovesNoCheckIntoOrOutOfAnOpenMaintenance(t *testing.T) {
	for from, to := range map[string]string{"shop": "other", "other": "shop"} {
		responder, editor := responderAndEditor(t)
		responder.mustApply(kind.Check, inGroup(from))
		editor.mustApply(kind.Notice, maintenance)
		wantDenied(t, "metadata.labels[group]", responder.eachUpdate(kind.Check, inGroup(to)))
		wantAllowed(t, responder.eachUpdate(kind.Check, inGroup(from)))
		editor.mustApply(kind.Notice, incident)
		wantAllowed(t, responder.eachUpdate(kind.Check, inGroup(to)))
	}
}

func TestResponderLosesTheRaceAgainstAnEditorWhoTakesACheckOver(t *testing.T) {
	for name, change := range map[string]func(user) error{
		"update": func(u user) error { return u.apply(kind.Check, otherTarget) },
		"delete": func(u user) error { return u.delete(kind.Check) },
	} {
		responder, _ := responderAndEditor(t)
		responder.mustApply(kind.Check, plainCheck)
		key := store.Key{Family: store.Checks, Namespace: "default", Name: "a"}
		stored, _, _ := store.Get[*check.Check](responder.cache.View(), key)
		labeled := *stored
		labeled.Labels = map[string]string{"public": "true"}
		takeOver := sync.OnceFunc(func() { responder.put(key, &labeled) })
		responder.faults.On(func(call storetest.Call) storetest.Fault {
			if call.Op == storetest.CommitEach {
				takeOver()
			}
			return storetest.Fault{}
		})
		err := change(responder)
		after, _, exists := store.Get[*check.Check](responder.cache.View(), key)
		if err == nil || !exists || after.Labels["public"] == "" {
			t.Errorf("%s: got %v, and the store has %v", name, err, after)
		}
	}
}

func withTargets(name string, count int) string {
	targets := make([]string, count)
	for i := range targets {
		targets[i] = fmt.Sprintf("'tcp://a.test:%d'", 1000+i)
	}
	return `'meta': {'name': '` + name + `'}, 'spec': {'targets': [` + strings.Join(targets, ",") + `]}`
}

func TestRespondersShareALimitOfTargetsAlsoInConcurrentCalls(t *testing.T) {
	responder, editor := responderAndEditor(t)
	editor.mustApply(kind.Check, withTargets("editors", 10))
	responder.mustApply(kind.Check, withTargets("a", maxResponderTargets-2))
	responder.faults.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Delay: time.Millisecond} })
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			_ = responder.user(fmt.Sprint("r", i), identity.RoleResponder).apply(kind.Check, withTargets(fmt.Sprint("c", i), 1))
		})
	}
	wg.Wait()
	if got := responder.cache.View().Len(store.Checks); got != 4 {
		t.Errorf("got %d checks, want two more than before", got)
	}
	wantDenied(t, "spec.targets", responder.eachUpdate(kind.Check, withTargets("a", maxResponderTargets-1)))
	editor.mustApply(kind.Check, withTargets("a", maxResponderTargets))
	// The checks are over the limit now. A responder can still make one smaller.
	responder.mustApply(kind.Check, withTargets("a", maxResponderTargets-1))
}

func TestResponderStoresNoLargeObject(t *testing.T) {
	responder, _ := responderAndEditor(t)
	large := annotated("description", strings.Repeat("x", maxResponderCheckBytes))
	wantDenied(t, "check", responder.eachCreation(kind.Check, large))
	large = `'meta': {'annotations': {'` + spec.AnnotationApplied + `': '` + strings.Repeat("x", maxResponderNoticeBytes) + `'}}, ` + incident
	wantDenied(t, "notice", responder.eachCreation(kind.Notice, large))
}

func TestResponderRunsAnyStoredCheckButSendsNoSecretToFurtherNodes(t *testing.T) {
	responder, editor := responderAndEditor(t)
	wantRun := func(u user, req *musterv1.RunCheckRequest) {
		t.Helper()
		wantStatus(t, req.String(), Status(u.run(req)).Err(), codes.FailedPrecondition, "CANNOT_PROBE")
	}
	editor.mustApply(kind.Check, requesting(`'method': 'POST'`))
	wantRun(responder, &musterv1.RunCheckRequest{Name: "a", AllNodes: true, Trace: true})

	editor.mustApply(kind.Check, requesting(`'headers': [{'name': 'B', 'secret': `+secretKey+`}]`))
	wantRun(responder, &musterv1.RunCheckRequest{Name: "a", Trace: true})
	everywhere := &musterv1.RunCheckRequest{Name: "a", AllNodes: true}
	wantDenied(t, "all_nodes", map[string]error{"a check with a Secret": responder.run(everywhere)})
	wantRun(editor, everywhere)
}

func TestResponderWritesIncidentsAndNoMaintenance(t *testing.T) {
	responder, editor := responderAndEditor(t)
	wantAllowed(t, responder.eachCreation(kind.Notice, incident))
	wantDenied(t, "spec.type", responder.eachCreation(kind.Notice, maintenance))

	editor.mustApply(kind.Notice, incident)
	ended := strings.Replace(incident, `'type'`, `'endTime': '2001-01-01T00:00:00Z', 'type'`, 1)
	wantAllowed(t, responder.eachUpdate(kind.Notice, ended))
	wantDenied(t, "spec.type", responder.eachUpdate(kind.Notice, maintenance))

	editor.mustApply(kind.Notice, maintenance)
	resumed := `'meta': {'annotations': {'muster.dev/resumed-at': '2001-01-01T00:00:00Z'}}, ` + maintenance
	wantDenied(t, "spec.type", responder.eachUpdate(kind.Notice, resumed))
	wantDenied(t, "spec.type", responder.eachUpdate(kind.Notice, incident))
	wantDenied(t, "spec.type", map[string]error{"delete": responder.delete(kind.Notice)})
}

func TestResponderLeavesRoomForMaintenances(t *testing.T) {
	responder, editor := responderAndEditor(t)
	named := func(namespace string, number int) string {
		return fmt.Sprintf(`'meta': {'namespace': '%s', 'name': 'n%d'}, %s`, namespace, number, incident)
	}
	for i := range maxNamespaceIncidents {
		responder.mustApply(kind.Notice, named("default", i))
	}
	wantDenied(t, "metadata.namespace", responder.eachCreation(kind.Notice, incident))
	wantAllowed(t, responder.eachUpdate(kind.Notice, named("default", 0)))
	editor.mustApply(kind.Notice, maintenance)
	for i := range maxClusterIncidents - maxNamespaceIncidents {
		responder.mustApply(kind.Notice, named(fmt.Sprint("n", i), 0))
	}
	wantDenied(t, "metadata.namespace", map[string]error{"in a new namespace": responder.apply(kind.Notice, named("last", 0))})
	ended := strings.Replace(named("default", 0), `'spec': {`, `'spec': {'endTime': '1999-01-01T00:00:00Z', `, 1)
	responder.mustApply(kind.Notice, ended)
	responder.mustApply(kind.Notice, named("last", 0))
}
