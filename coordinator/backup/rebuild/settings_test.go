package rebuild

import (
	"encoding/json"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// saveSettings returns a snapshot that has settings and no Secrets, and the file with its key.
func saveSettings(t *testing.T, onlyDefaults bool) (file, keyFile string) {
	t.Helper()
	dir := t.TempDir()
	db := open(t, dir)
	defer db.Close()
	key, _ := trust.LoadSecretKey(dir)
	sealed := trust.SealedSettings{OnlyDefaults: onlyDefaults}
	sealed.Sealed, sealed.KeyID, _ = key.Seal(trust.SettingsKey.String(), []byte("{}"))
	data, _ := json.Marshal(sealed)
	if _, err := db.Commit(t.Context(), store.Swap(trust.SettingsKey, 0, &spec.Blob{Data: data})); err != nil {
		t.Fatal(err)
	}
	file = filepath.Join(dir, "snapshot")
	save(t, db, file)
	return file, key.Path()
}

func TestRestoreNeverLosesSettingsSilently(t *testing.T) {
	testenv.Slow(t, "starts etcd several times")
	withSettings, key := saveSettings(t, false)
	withDefaults, otherKey := saveSettings(t, true)
	for name, c := range map[string]struct {
		file    string
		options Options
		err     error
		warns   bool
	}{
		"no key":            {withSettings, Options{}, ErrSecretsKey, false},
		"another key":       {withSettings, Options{SecretsKey: otherKey}, ErrSecretsKey, false},
		"the key":           {withSettings, Options{SecretsKey: key}, nil, false},
		"--without-secrets": {withSettings, Options{WithoutSecrets: true}, nil, true},
		"only defaults":     {withDefaults, Options{}, nil, false},
	} {
		var log strings.Builder
		c.options.Now, c.options.Log = time.Now(), slog.New(slog.NewTextHandler(&log, nil))
		_, _, err := CreateDataDir(t.Context(), c.file, filepath.Join(t.TempDir(), "new"), c.options)
		if !errors.Is(err, c.err) || strings.Contains(log.String(), "settings are not restored") != c.warns {
			t.Errorf("%s: got %v and the log %q", name, err, log.String())
		}
	}
}
