package coordinator

import (
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/sys/datadir"
)

func TestOnlyNewReceiversAreAddedToTheSavedSettings(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	withWebhooks := func(urls ...string) Settings {
		s := DefaultSettings()
		s.Alerts.Webhooks = urls
		return s
	}
	dir, err := datadir.Lock(t.TempDir(), datadir.Coordinator, "")
	check(err)
	defer dir.Close()
	key, err := trust.FindSecretKey(dir.Path())
	check(err)
	r := &run{cfg: &Config{}, dir: dir, secretKey: key, directory: "own"}
	want := func(urls string, flags ...string) {
		t.Helper()
		r.cfg.Settings = withWebhooks(flags...)
		got, err := r.savedSettings()
		check(err)
		if !slices.Equal(got.Alerts.Webhooks, strings.Fields(urls)) || !got.Alerts.ClusterAlerts {
			t.Errorf("with the flags %q: got %+v, want %s", flags, got.Alerts, urls)
		}
	}
	want("http://first", "http://first")

	plain, err := json.Marshal(storedSettings{
		Values: withWebhooks("http://cluster").changed(),
		Flags:  map[string]map[string]string{r.directory: hashes(withWebhooks("http://first").changed())},
		Own:    map[string]map[string]string{r.directory: withWebhooks("http://first").changed()},
	})
	check(err)
	var sealed trust.SealedSettings
	sealed.Sealed, sealed.KeyID, err = key.Seal(trust.SettingsKey.String(), plain)
	check(err)
	data, err := json.Marshal(sealed)
	check(err)
	check(os.WriteFile(r.path(settingsFile), data, 0o600))
	want("http://cluster")
	want("http://cluster", "http://first")
	want("http://cluster http://corrected", "http://corrected")
}
