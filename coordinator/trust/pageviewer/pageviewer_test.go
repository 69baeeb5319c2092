package pageviewer

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/identity"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
	user = "page:one"
)

// world is a coordinator on fake time, whose page has just got its viewer.
type world struct {
	*testing.T
	File
	store        store.Store
	coordinators []string
}

func inWorld(t *testing.T, test func(*world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, store: memory.New()}
		authority, err := trust.New(nil)
		w.must(err)
		w.must(authority.Load(t.Context(), w.store))
		w.File = File{Path: filepath.Join(t.TempDir(), "client.yaml"), Coordinator: "one", Authority: authority}
		w.Users = trust.NewUsers(w.view)
		w.must(w.update())
		if w.works() || len(w.Users.All()) > 0 {
			t.Fatal("there is a viewer before the request")
		}
		w.request()
		test(w)
	})
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// view reads the store. A cache that kept running would fire its timers for years.
func (w *world) view() *store.View {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(w.Context())
	defer cancel()
	cache := store.NewCache(w.store, slog.New(slog.DiscardHandler))
	running.Go(func() { _ = cache.Run(ctx) })
	<-cache.Ready()
	return cache.View()
}

func (w *world) update() error {
	return w.Update(w.Context(), "one:7700", w.coordinators)
}

func (w *world) request() {
	w.must(os.WriteFile(w.Path, nil, 0o600))
	w.must(w.update())
}

func (w *world) revoke(name string) {
	_, err := w.Authority.RevokeUser(w.Context(), name)
	w.must(err)
}

// rotate starts and finishes a rotation of the CA.
func (w *world) rotate() {
	for range 2 {
		_, err := w.Authority.Advance(w.Context(), "")
		w.must(err)
		w.must(w.Authority.Load(w.Context(), w.store))
	}
}

func (w *world) viewer() viewer {
	v, err := w.read()
	w.must(err)
	return v
}

// works reports whether the cluster accepts the file's certificate as that of a viewer.
func (w *world) works() bool {
	v, err := w.read()
	if err != nil {
		return false
	}
	roots := x509.NewCertPool()
	roots.AddCert(w.Authority.CA())
	_, err = v.certificate.Leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	return err == nil && v.Role == identity.RoleViewer && w.Users.CheckRevoked(v.Principal) == nil
}

// events each require a new file.
var events = map[string]func(*world){
	"a rotation": (*world).rotate,
	"three years without power": func(w *world) {
		time.Sleep(3 * year)
	},
	"another coordinator": func(w *world) { w.coordinators = []string{"one:7700", "two:7700"} },
	"a new name":          func(w *world) { w.Coordinator = "first" },
	"a deleted file":      func(w *world) { w.must(os.Remove(w.Path)) },
	"a damaged file":      func(w *world) { w.must(os.WriteFile(w.Path, []byte("{"), 0o600)) },
}

func TestViewerWorksAfterEachEventAndIsTheOnlyOne(t *testing.T) {
	for name, event := range events {
		inWorld(t, func(w *world) {
			event(w)
			w.must(w.update())
			v := w.viewer()
			if !w.works() || !slices.Equal(v.config.Coordinators, w.coordinators) || w.Users.All()[v.Name].CA != v.CA {
				w.Errorf("after %s, %s is refused or out of date", name, v.Principal)
			}
			for listed, u := range w.Users.All() {
				if (u.Role != "") != (listed == trust.PageUser(w.Coordinator)) {
					w.Errorf("after %s, %s has the role %q", name, listed, u.Role)
				}
			}
		})
	}
}

func TestOnlyARequestReplacesARevokedViewer(t *testing.T) {
	for name, event := range events {
		inWorld(t, func(w *world) {
			stolen := w.viewer()
			w.revoke(user)
			event(w)
			w.must(w.update())
			if w.works() {
				w.Errorf("%s undoes the revocation", name)
			}
			w.request()
			if !w.works() || w.Users.CheckRevoked(stolen.Principal) == nil {
				w.Errorf("after %s and a request, want only the new certificate to work", name)
			}
		})
	}
}

func TestCoordinatorThatHasMissedARevocationDoesNotUndoIt(t *testing.T) {
	inWorld(t, func(w *world) {
		before := w.view()
		lagging := w.File
		lagging.Users = trust.NewUsers(func() *store.View { return before })
		w.revoke(user)
		time.Sleep(300 * day)
		if err := lagging.Update(w.Context(), "one:7700", nil); !errors.Is(err, identity.ErrRevoked) || w.works() {
			w.Errorf("got %v, want a revoked certificate", err)
		}
	})
}

func TestViewerIsListedAgainAfterARestoreOfAnOlderSnapshot(t *testing.T) {
	inWorld(t, func(w *world) {
		empty := store.Write{Key: store.Key{Family: store.Config, Name: "users"}, Value: store.EncodeJSON(struct{}{})}
		_, err := w.store.Commit(w.Context(), store.Txn{Then: []store.Write{empty}})
		w.must(err)
		w.must(w.update())
		if w.Users.All()[user].Role != identity.RoleViewer {
			w.Errorf("the users are %v", w.Users.All())
		}
	})
}

func TestViewerNeverComesNearItsEndInElevenYears(t *testing.T) {
	inWorld(t, func(w *world) {
		keys := map[string]bool{}
		for month := range 11 * 12 {
			time.Sleep(year / 12)
			if left := time.Until(w.Users.All()[user].Expires); !w.works() || left < 60*day {
				w.Fatalf("in month %d, the viewer is refused, or has only %s left", month, left)
			}
			if month == 9*12 {
				w.rotate()
			}
			w.must(w.update())
			keys[w.viewer().config.Key] = true
		}
		if len(keys) > 20 {
			w.Errorf("%d keys were issued, want one for each 8 months", len(keys))
		}
	})
}

func TestFailedRenewalLeavesTheOldEndInTheList(t *testing.T) {
	inWorld(t, func(w *world) {
		w.must(os.Mkdir(w.Path+".new", 0o700))
		time.Sleep(340 * day)
		if err := w.update(); err == nil || time.Until(w.Users.All()[user].Expires) != 25*day {
			w.Errorf("got %v, and the users %v", err, w.Users.All())
		}
	})
}

func TestNoTokenGetsTheNameOfAPage(t *testing.T) {
	inWorld(t, func(w *world) {
		if _, _, _, err := w.Authority.CreateAPIToken(w.Context(), user, identity.RoleViewer, day); !errors.Is(err, trust.ErrRequest) {
			w.Errorf("got %v, want %v", err, trust.ErrRequest)
		}
	})
}
