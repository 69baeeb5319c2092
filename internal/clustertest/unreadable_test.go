package clustertest

import (
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wire"
)

func TestRecordOfUnknownKindIsBlamedOnANewerVersion(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	c.noError(c.Process("coordinator").Signal(syscall.SIGTERM))
	c.Process("coordinator").Wait(t, time.Minute)
	s, err := etcd.Open(t.Context(), etcd.Config{
		Dir: filepath.Join(c.dataDir("coordinator"), "etcd"), Codec: wire.Codec{}, Log: slog.New(slog.DiscardHandler),
	})
	c.noError(err)
	_, err = s.Commit(t.Context(), store.Swap(store.Key{Family: "toasters", Name: "a"}, 0, &spec.Blob{}))
	c.noError(err)
	c.noError(s.Close())

	p := c.startCoordinator("coordinator", c.join)
	p.Wait(t, time.Minute)
	const want = "toasters/a was written by a newer version of muster: run that version again"
	if log := tail(p.Log); !strings.Contains(log, want) || strings.Contains(log, "damaged") {
		t.Errorf("the log is:\n%s\nwant %q", log, want)
	}
}
