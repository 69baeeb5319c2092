package cluster

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/reason"
)

// exportUser issues a certificate, and returns the directory with its files.
func (c *Cluster) exportUser(role, name string, flags ...string) string {
	c.t.Helper()
	dir := filepath.Join(c.Dir, "user-"+name)
	c.Muster(append([]string{"config", "export", "--role", role, "--user", name, dir}, flags...)...)
	return dir
}

// scraper returns a function that reports whether a server gives its metrics to the user in dir. It
// reuses its connections.
func (c *Cluster) scraper(dir string) func(server string) bool {
	pair, err := tls.LoadX509KeyPair(dir+"/cert.pem", dir+"/key.pem")
	c.noError(err)
	transport := &http.Transport{TLSClientConfig: &tls.Config{
		InsecureSkipVerify: true, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
	}}
	c.t.Cleanup(transport.CloseIdleConnections)
	return func(server string) bool {
		resp, err := (&http.Client{Transport: transport, Timeout: 5 * time.Second}).Get("https://" + c.Address(server, "http") + "/healthz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		io.Copy(io.Discard, resp.Body)
		return resp.StatusCode == http.StatusOK
	}
}

func TestRevokedUserLosesStreamsCallsAndMetrics(t *testing.T) {
	t.Parallel()
	c := Start(t, 1)
	ada, bob := c.exportUser("editor", "ada"), c.exportUser("viewer", "bob")
	adaScrapes, bobScrapes := c.scraper(ada), c.scraper(bob)
	if !adaScrapes("node-1") || !adaScrapes("coordinator") {
		t.Fatal("ada can't read metrics before the revocation")
	}
	api, err := client.FromConfig(ada+"/client.yaml", "muster")
	c.noError(err)
	defer api.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	watch, err := api.Probes.WatchProbes(ctx, &musterv1.WatchProbesRequest{})
	c.noError(err)
	_, err = watch.Recv()
	c.noError(err)

	c.Muster("user", "revoke", "ada")
	if _, err := watch.Recv(); reason.Of(err) != reason.Revoked {
		t.Errorf("the open watch gets %v", err)
	}
	if _, err := c.Try("get", "pods", "--config", ada+"/client.yaml"); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("a new call gets %v", err)
	}
	c.Eventually(10*time.Second, "only bob reads metrics", func() bool {
		return !adaScrapes("node-1") && !adaScrapes("coordinator") && bobScrapes("node-1") && bobScrapes("coordinator")
	})
	if got := stableWords(c.Muster("user", "list")); got != "NAME ROLE EXPIRES IN ada (revoked) - bob viewer #" {
		t.Errorf("the list is %q", got)
	}

	stolen := filepath.Join(c.Dir, "stolen")
	c.Muster("config", "export", stolen)
	c.Muster("user", "revoke", "admin")
	c.Eventually(10*time.Second, "the coordinator has written a new client.yaml", func() bool {
		_, err := c.Try("status")
		return err == nil
	})
	if _, err := c.Try("status", "--config", stolen+"/client.yaml"); err == nil {
		t.Error("the copy of the old client.yaml still works")
	}
}

func TestViewerOfAPageEndsWithItsCoordinator(t *testing.T) {
	g := startLocalGroup(t)
	config := filepath.Join(g.Dir, "page.yaml")
	g.noError(os.WriteFile(config, nil, 0o600))
	g.startServing(1, append(g.joinFlags(0, 1), "--page-config", config)...)
	g.await("the viewer is listed", func() bool { return strings.Contains(g.Muster("user", "list"), "page:"+coordinatorName(1)) })
	g.kill(1)
	g.Muster("get", "pods", "--config", config)
	g.Muster("delete", "coordinator", coordinatorName(1))
	g.await("the viewer is revoked", func() bool {
		_, err := g.Try("get", "pods", "--config", config)
		return err != nil && strings.Contains(err.Error(), "revoked")
	})
}

func TestRotationDisturbsNothingAndLocksOutTheOldCA(t *testing.T) {
	t.Parallel()
	t.Run("OneCoordinator", func(t *testing.T) {
		onlyInSoak(t)
		testRotation(t, 1)
	})
	t.Run("ThreeCoordinators", func(t *testing.T) { testRotation(t, 3) })
}

func testRotation(t *testing.T, coordinators int) {
	g := startLocalGroup(t)
	if coordinators == 3 {
		g.growToThree()
	}
	for _, node := range []string{"node-1", "node-2", "back", "away"} {
		g.StartAgent(node)
	}
	g.start("outpost", "agent", "--outpost", "--data-dir", g.dataDir("outpost"), "--node", "outpost", "--join", g.join, "--token", g.token())
	g.await("all nodes are Ready", func() bool { return len(g.ReadyNodes()) == 5 })
	g.terminate("back")
	g.terminate("away")
	for _, node := range []string{"node-1", "node-2"} {
		g.Apply(podOn(node, "on-"+node, `command: [sleep, "1000"], readinessProbe: {exec: {command: ["true"]}, periodSeconds: 1}`))
	}
	g.Muster("wait", "--for=condition=Ready", "pod/on-node-1", "pod/on-node-2")
	// The times of the verdicts would show a change, however short.
	state := func(flags ...string) string {
		return g.Muster(append([]string{"get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[*].containerID}"}, flags...)...) +
			g.Muster(append([]string{"get", "probes", "-o", "jsonpath={.items[*].since}"}, flags...)...) +
			g.Muster(append([]string{"get", "nodes", "node-1", "node-2", "-o",
				`jsonpath={.items[*].status.conditions[?(@.type=="Ready")].lastTransitionTime}`}, flags...)...)
	}
	before, oldScrapes := state(), g.scraper(g.exportUser("viewer", "old"))
	if len(strings.Fields(before)) != 4 || !oldScrapes("node-1") {
		t.Fatalf("the state is %q, or the node has no metrics", before)
	}

	_, err := g.api.Credentials.StartRotation(t.Context(), &musterv1.StartRotationRequest{})
	g.noError(err)
	awaitPending := func(nodes string) {
		t.Helper()
		g.await("only these nodes are pending: "+nodes, func() bool {
			r := pollCall(g.api.Credentials.GetRotation, &musterv1.GetRotationRequest{})
			return r != nil && len(r.GetPendingCoordinators()) == 0 && fmt.Sprint(r.GetPendingNodes()) == nodes
		})
	}
	awaitPending("[away back]")
	g.StartAgent("back")
	awaitPending("[away]")
	fresh := "--config=" + g.file(0, "client.yaml")
	for flag, want := range map[string]string{"--force": "your certificate is from the old CA", fresh: "no new certificate yet: away"} {
		if _, err := g.Try("rotate", "finish", flag); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("finish %s: got %v, want %q", flag, err, want)
		}
	}
	newScrapes := g.scraper(g.exportUser("viewer", "new"))
	if !oldScrapes("node-1") || !newScrapes("node-1") {
		t.Error("during the rotation, a node must accept both CAs")
	}
	if got := stableWords(g.Muster("user", "list")); !strings.HasSuffix(got, "new viewer # old viewer (old CA)") {
		t.Errorf("the users are %q", got)
	}
	g.Muster("rotate", "finish", "--force", fresh)

	if _, err := g.Try("status"); err == nil || !strings.Contains(err.Error(), "replaced the CA") {
		t.Errorf("the old admin gets %v", err)
	}
	for _, server := range []string{coordinatorName(0), "node-1", "node-2", "back"} {
		g.await(server+" accepts only the new CA", func() bool { return !oldScrapes(server) && newScrapes(server) })
	}
	config, err := os.ReadFile(g.file(0, "client.yaml"))
	g.noError(err)
	g.noError(os.WriteFile(filepath.Join(g.dataDir(g.clientAt), "client.yaml"), config, 0o600))
	g.StartAgent("away")
	g.await("the absent node names its remedy", func() bool { return len(g.logged("away", "replaced the CA", "--print-join-command")) > 0 })
	g.terminate("away")
	g.StartAgent("away", "--token", g.token())
	g.await("all nodes are Ready, and gossip with each other", func() bool {
		return len(g.ReadyNodes()) == 5 && strings.Count(strings.ToLower(g.Muster("get", "members")), "alive") == 4+coordinators
	})
	if after := state(); after != before {
		t.Errorf("containers and verdicts were\n%s\nand are\n%s", before, after)
	}
}
