package agent

import (
	"os"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/internal/reason"
)

func TestOnlyAnEphemeralNodeKeepsItsToken(t *testing.T) {
	for _, ephemeral := range []bool{false, true} {
		c := serveJoins(t)
		c.ephemeral = ephemeral
		cert, err := openCertificate(t.Context(), c.config(), t.TempDir(), openNames(t))
		if err != nil {
			t.Fatal(err)
		}
		file, err := os.Stat(cert.tokenPath())
		if kept := err == nil; kept != ephemeral {
			t.Fatalf("ephemeral is %t, and the file gives %v", ephemeral, err)
		}
		if ephemeral && file.Mode() != 0o600 {
			t.Errorf("the file has the mode %v", file.Mode())
		}
	}
}

func TestExpiredEphemeralNodeReportsItsDeletionBeforeItJoinsWithTheKeptToken(t *testing.T) {
	c := serveJoins(t)
	c.ephemeral = true
	cfg := c.config()
	dir := t.TempDir()
	if _, err := openCertificate(t.Context(), cfg, dir, openNames(t)); err != nil {
		t.Fatal(err)
	}
	cfg.Token = ""
	cert, err := openCertificate(t.Context(), cfg, dir, openNames(t))
	if err != nil {
		t.Fatal(err)
	}
	cert.creds.Load().Certificate.NotAfter = time.Now().Add(-time.Hour)
	c.refuse = []error{refusal(codes.PermissionDenied, reason.Revoked)}
	deletion := cert.replace(t.Context(), nil)
	if reason.Of(deletion) != reason.Revoked {
		t.Fatalf("got %v, so the agent would join with its old pods", deletion)
	}
	if err := cert.replace(t.Context(), deletion); err != nil {
		t.Fatal(err)
	}
	if last := c.requests[len(c.requests)-1]; last.GetTokenId() != "abc" || !last.GetRevoked() {
		t.Errorf("the last request is %v", last)
	}
}
