package cluster

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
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

func TestWrongSecretsKeyFailsGetAndShowsInStatus(t *testing.T) {
	t.Parallel()
	c := Start(t, 0)
	const secret = "{apiVersion: v1, kind: Secret, metadata: {name: db}, stringData: {password: x}}"
	c.Apply(secret)
	c.noError(c.Process("coordinator").Signal(syscall.SIGTERM))
	c.Process("coordinator").Wait(t, time.Minute)
	c.noError(os.WriteFile(filepath.Join(c.dataDir("coordinator"), "secrets.key"), []byte(strings.Repeat("ab", 32)+"\n"), 0o600))
	c.StartCoordinator()

	for _, args := range [][]string{{"get", "secret", "db", "-o", "jsonpath={.data.password}"}, {"get", "secrets"}} {
		if code, _, stderr := c.runWithStatus("", args...); code != 1 || !strings.Contains(stderr, "secret/db can't be read: ") {
			t.Errorf("%v: exit status %d, %q", args, code, stderr)
		}
	}
	const warning = "some Secrets can't be read"
	if _, stdout, stderr := c.runWithStatus("", "status"); !strings.Contains(stdout+stderr, warning) {
		t.Errorf("status prints %q and %q, want %q", stdout, stderr, warning)
	}
	c.Apply(secret)
	c.Muster("get", "secrets")
	if _, stdout, stderr := c.runWithStatus("", "status"); strings.Contains(stdout+stderr, warning) {
		t.Errorf("after the Secret was applied again, status prints %q and %q", stdout, stderr)
	}
}
