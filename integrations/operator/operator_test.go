package operator

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/agent"
	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/coordinator/trust"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

func (op *operator) mustRenew(t *testing.T) {
	t.Helper()
	if err := op.renewSecrets(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func (op *operator) newToken(t *testing.T, req *musterv1.CreateTokenRequest) string {
	return must(op.muster.Cluster.CreateToken(t.Context(), req)).GetToken()
}

func TestOnlyOldOrInvalidTokensAreReplaced(t *testing.T) {
	api, op := startOne(t)
	before := api.writes()
	op.mustRenew(t)
	if n := api.writes() - before; n != 0 {
		t.Errorf("an idle round has %d writes", n)
	}
	fresh := api.get("m-coordinator", tokenKey)
	role := musterv1.Role_ROLE_COORDINATOR
	for name, token := range map[string]string{
		"missing":      "",
		"garbage":      "x",
		"expires soon": op.newToken(t, &musterv1.CreateTokenRequest{Role: role, Uses: trust.MaxUses, Ttl: durationpb.New(14 * 24 * time.Hour)}),
		"few uses":     op.newToken(t, &musterv1.CreateTokenRequest{Role: role, Uses: 10, Ttl: durationpb.New(trust.MaxTTL)}),
	} {
		api.set("m-coordinator", secretData{tokenKey: []byte(token)})
		op.mustRenew(t)
		if api.get("m-coordinator", tokenKey) != fresh { // a new token for each round would reach trust.MaxTokens
			t.Errorf("%s: the Secret did not get the fresh token back", name)
		}
	}
	for _, token := range op.tokens {
		must(op.muster.Cluster.RevokeToken(t.Context(), &musterv1.RevokeTokenRequest{Id: token.GetId()}))
	}
	op.listed = op.listed.Add(-listInterval)
	op.mustRenew(t)
	if token := api.get("m-coordinator", tokenKey); token == fresh || token == "" {
		t.Error("a revoked token is not replaced")
	}
}

func TestClientsHaveTheirRolesAndFollowARenewal(t *testing.T) {
	api, op := startOne(t)
	users := must(op.muster.Credentials.ListUsers(t.Context(), &musterv1.ListUsersRequest{})).GetUsers()
	for name, role := range map[string]musterv1.Role{"m-page": musterv1.Role_ROLE_VIEWER, "m-discovery": musterv1.Role_ROLE_EDITOR} {
		if !slices.ContainsFunc(users, func(u *musterv1.User) bool { return u.GetName() == name && u.GetRole() == role }) {
			t.Errorf("got %v, want %s as %v", users, name, role)
		}
	}
	file := filepath.Join(t.TempDir(), configKey)
	mount := func() {
		if err := atomicfile.Write(file, []byte(api.get("m-page", configKey)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	mount()
	page, pageToken := dialFile(t, file), api.get("m-page", tokenKey)
	works := func() bool {
		_, err := page.Cluster.GetStatus(t.Context(), &musterv1.GetStatusRequest{})
		return err == nil
	}
	eventually(t, "the page's client works", works)
	must(op.muster.Credentials.RevokeUser(t.Context(), &musterv1.RevokeUserRequest{Name: "m-page"}))
	eventually(t, "it is refused", func() bool { return !works() })
	op.mustRenew(t)
	mount()
	eventually(t, "the same client works again", works)
	if _, err := tls.X509KeyPair([]byte(api.get("m-page", certificateKey)), []byte(api.get("m-page", privateKeyKey))); err != nil {
		t.Errorf("Prometheus can't use the Secret: %v", err)
	}
	if pageToken == "" || api.get("m-page", tokenKey) != pageToken {
		t.Error("the page's token is empty, or has changed")
	}
}

// startOutpost starts an outpost with a new data directory, and waits until it is ready.
func (op *operator) startOutpost(t *testing.T, name, token string) (stop func()) {
	t.Helper()
	probes := &pod{metrics: freeAddress(), dir: must(os.MkdirTemp(t.TempDir(), ""))}
	stop = background(t, func(ctx context.Context) error {
		return must(agent.New(agent.Config{
			DataDir: probes.dir, Node: name, Join: []string{op.Server}, Token: token, Outpost: true, OutpostListen: probes.metrics, Log: quiet,
			OpenHealth: true, Checks: handler.Config{Allow: []string{"127.0.0.1"}},
		})).Run(ctx)
	})
	eventually(t, name+" is ready", func() bool { return probes.status("/readyz") == http.StatusOK })
	if got := probes.status("/metrics"); got != http.StatusUnauthorized {
		t.Errorf("/metrics of %s has the status %d", name, got)
	}
	return stop
}

func (op *operator) outpost(t *testing.T, name string) *musterv1.Node {
	resp, _ := op.muster.Nodes.GetNode(t.Context(), &musterv1.GetNodeRequest{Name: name})
	return resp.GetNode()
}

func TestOutpostsFollowTheirNodes(t *testing.T) {
	api, op := startOne(t)
	own := api.get("m-outpost", tokenKey)
	foreign := op.newToken(t, &musterv1.CreateTokenRequest{
		Role: musterv1.Role_ROLE_OUTPOST, Ephemeral: true, Labels: map[string]string{failover.OwnerLabel: "other"},
	})
	lasting := op.newToken(t, &musterv1.CreateTokenRequest{Role: musterv1.Role_ROLE_OUTPOST})
	op.startOutpost(t, "connected", own)
	stopped := map[string]string{"exists": own, "deleted": own, "leaving": own, "tainted": own, "foreign": foreign, "lasting": lasting}
	for name, token := range stopped {
		op.startOutpost(t, name, token)()
		eventually(t, name+" is disconnected", func() bool { return !op.outpost(t, name).GetSessionUp() })
	}
	if err := op.followNodes(t.Context()); err == nil || op.outpost(t, "deleted") == nil {
		t.Fatalf("after a failed list: got %v, want an error and no deletion", err)
	}
	api.setNodes(`[{"metadata": {"name": "exists", "labels": {"topology.kubernetes.io/zone": "a"}}},
		{"metadata": {"name": "leaving", "deletionTimestamp": "2026-01-01T00:00:00Z"}},
		{"metadata": {"name": "tainted"}, "spec": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]}}]`)
	if err := op.followNodes(t.Context()); err != nil {
		t.Fatal(err)
	}
	for name, stays := range map[string]bool{
		"connected": true, "exists": true, "foreign": true, "lasting": true, "deleted": false, "leaving": false, "tainted": false,
	} {
		if got := op.outpost(t, name) != nil; got != stays {
			t.Errorf("outpost %s: exists is %t, want %t", name, got, stays)
		}
	}

	t.Log("a new pod replaces the outpost, and has its labels")
	op.startOutpost(t, "exists", own)
	if labels := op.outpost(t, "exists").GetMeta().GetLabels(); labels[zoneLabel] != "a" || labels[failover.OwnerLabel] != "m" {
		t.Errorf("got the labels %v", labels)
	}
}

// Kubernetes allows 253 characters in the name of a Node, and 63 in the value of a label.
func TestAnOutpostWithALongNameGetsItsZone(t *testing.T) {
	api, op := startOne(t)
	name := strings.Repeat("node.", 50) + "abc"
	op.startOutpost(t, name, api.get("m-outpost", tokenKey))
	api.setNodes(`[{"metadata": {"name": "` + name + `", "labels": {"topology.kubernetes.io/zone": "a"}}}]`)
	if err := op.followNodes(t.Context()); err != nil || op.outpost(t, name).GetMeta().GetLabels()[zoneLabel] != "a" {
		t.Errorf("got %.500v, or no zone", err)
	}
}

func TestAnOutpostRaisesNoAlertWhileItsNodeIsCordoned(t *testing.T) {
	api, op := startOne(t)
	op.startOutpost(t, "a", api.get("m-outpost", tokenKey))()
	follow := func(cordoned bool, want string) *musterv1.Node {
		t.Helper()
		api.setNodes(fmt.Sprintf(`[{"metadata": {"name": "a"}, "spec": {"unschedulable": %t}}]`, cordoned))
		err := op.followNodes(t.Context())
		outpost := op.outpost(t, "a")
		if got := outpost.GetMeta().GetAnnotations()[spec.AnnotationAlert]; err != nil || outpost == nil || got != want {
			t.Fatalf("cordoned is %t: got %q and %v, want %q", cordoned, got, err, want)
		}
		return outpost
	}
	follow(true, "false")
	outpost := follow(false, "")

	t.Log("an admin's drain stays")
	outpost.Unschedulable = true
	must(op.muster.Nodes.UpdateNode(t.Context(), &musterv1.UpdateNodeRequest{Node: outpost}))
	outpost = follow(false, "")
	if outpost.GetDrainEndTime() == nil {
		t.Error("the operator has ended the drain")
	}

	t.Log("an admin's annotation stays")
	outpost.Unschedulable = false
	outpost.Meta.Annotations = map[string]string{spec.AnnotationAlert: "false"}
	must(op.muster.Nodes.UpdateNode(t.Context(), &musterv1.UpdateNodeRequest{Node: outpost}))
	follow(false, "false")
	follow(true, "false")
	follow(false, "false")
}

func TestTheOperatorUndoesOnlyItsOwnChangesOfAnOutpost(t *testing.T) {
	var schedulable, cordoned core.Node
	cordoned.Spec.Unschedulable = true
	for _, drained := range []bool{false, true} {
		for _, alert := range []string{"", "false", "true"} {
			outpost := &musterv1.Node{Meta: &musterv1.ObjectMeta{}}
			copyNode(&schedulable, outpost)
			outpost.Unschedulable = drained
			if alert != "" {
				outpost.Meta.Annotations[spec.AnnotationAlert] = alert
			}
			if copyNode(&schedulable, outpost) {
				t.Errorf("drained %t, alert %q: changed to %v without a cordon", drained, alert, outpost)
			}
			copyNode(&cordoned, outpost)
			if isMuted(outpost) != (alert != "true") || copyNode(&cordoned, outpost) {
				t.Errorf("drained %t, alert %q: got %v during the cordon, or a second change", drained, alert, outpost)
			}
			copyNode(&schedulable, outpost)
			if outpost.Unschedulable != drained || outpost.Meta.Annotations[spec.AnnotationAlert] != alert {
				t.Errorf("drained %t, alert %q: got %v after the cordon", drained, alert, outpost)
			}
		}
	}

	ofOlderOperator := &musterv1.Node{Unschedulable: true, Meta: &musterv1.ObjectMeta{}}
	ofOlderOperator.Meta.Annotations = map[string]string{spec.AnnotationAlert: "false"}
	copyNode(&cordoned, ofOlderOperator)
	copyNode(&schedulable, ofOlderOperator)
	if ofOlderOperator.Unschedulable || isMuted(ofOlderOperator) {
		t.Errorf("the changes of an older operator stay: %v", ofOlderOperator)
	}
}
