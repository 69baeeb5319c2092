package cluster

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity"
)

func TestNodeNameIsReusableOnlyAfterDeletion(t *testing.T) {
	Binary(t)
	t.Parallel()
	c := Start(t, 2)
	logs := func(p *Process, text string) func() bool {
		return func() bool {
			b, err := os.ReadFile(p.Log)
			return err == nil && strings.Contains(string(b), text)
		}
	}
	c.KillMachine("node-2")
	c.Process("node-2").Wait(t, 10*time.Second)
	if err := os.RemoveAll(c.dataDir("node-2")); err != nil {
		t.Fatal(err)
	}
	fresh := c.StartAgent("node-2")
	c.Eventually(10*time.Second, "the new agent suggests deleting the old node", logs(fresh, "muster delete node node-2"))
	c.Muster("delete", "node", "node-2")
	c.Eventually(30*time.Second, "the new agent joins", func() bool { return len(c.ReadyNodes()) == 2 })

	pem := filepath.Join(c.Dir, "pem")
	c.Muster("config", "export", "--role", "viewer", pem)
	viewer, err := tls.LoadX509KeyPair(filepath.Join(pem, "cert.pem"), filepath.Join(pem, "key.pem"))
	if err != nil {
		t.Fatal(err)
	}
	if p, err := identity.FromCertificate(viewer.Leaf); err != nil || p.Role != identity.RoleViewer {
		t.Errorf("the exported certificate is for %v, %v", p, err)
	}

	c.Muster("delete", "node", "node-2", "--force")
	c.Eventually(10*time.Second, "the agent cannot rejoin with its used token", logs(fresh, "token has been used already"))
	if n := len(c.ReadyNodes()); n != 1 {
		t.Errorf("%d nodes are Ready, want 1", n)
	}
	if err := fresh.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	fresh.Wait(t, 10*time.Second)
	c.StartAgent("node-2", "--token", strings.TrimSpace(c.Muster("token", "create", "--ephemeral")))
	c.Eventually(30*time.Second, "the agent rejoins with a new token", func() bool { return len(c.ReadyNodes()) == 2 })

	c.Muster("delete", "node", "node-2", "--force")
	c.Eventually(30*time.Second, "an ephemeral node returns by itself", func() bool { return len(c.ReadyNodes()) == 2 })
	c.eventuallyPrints("Ephemeral", "describe", "node", "node-2")
}
