package trust

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestSweepNeverReadmitsARevokedCertificate(t *testing.T) {
	c := newCluster(t)
	m := c.mustJoin("n1")
	c.delete("n1")
	c.register("n1") // the node stays if it has pods
	c.commit(store.Write{Key: nodeKey("damaged"), Value: &spec.Blob{Data: []byte("{")}})
	csr, _ := identity.Request(m.key, "n1")
	for _, when := range []string{"while the node exists", "after its deletion"} {
		c.clock.add(nodeLife)
		c.mustSweepNodes()
		_, _, err := c.Readmit(t.Context(), "n1", m.cert.Raw, csr)
		expect(t, when, err, ErrRevoked)
		c.delete("n1")
	}
	if c.cache.View().Lookup(nodeKey("damaged")) == nil {
		t.Error("a damaged record was deleted")
	}
}

func TestRevocationGoesByItselfButNotRightAfterAStepOfTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.delete("n1")
		go c.SweepNodes(t.Context(), slog.New(slog.DiscardHandler))
		synctest.Wait()
		c.clock.add(nodeLife)
		time.Sleep(time.Hour)
		if c.cache.View().Lookup(nodeKey("n1")) == nil {
			t.Error("the revocation is gone, although the clock may be wrong")
		}
		time.Sleep(clockRepairTime)
		if c.cache.View().Lookup(nodeKey("n1")) != nil {
			t.Error("the revocation stays")
		}
	})
}
