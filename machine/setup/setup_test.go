package setup

import (
	"bytes"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/rebuild"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/internal/identity"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// joinedNode returns a machine whose agent has joined a cluster. Its coordinator has only the given
// files.
func joinedNode(t *testing.T, files ...string) *machine {
	dir := filepath.Join(t.TempDir(), coordinator)
	m := &machine{settings: map[string]map[string]string{agent: {"data-dir": t.TempDir()}, coordinator: {"data-dir": dir}}}
	must(t, os.WriteFile(m.dataFile(agent, "identity.pem"), nil, 0o600))
	for _, name := range files {
		must(t, os.MkdirAll(dir, 0o700))
		must(t, os.WriteFile(m.dataFile(coordinator, name), nil, 0o600))
	}
	return m
}

// restoredNode returns a joinedNode after "muster snapshot restore".
func restoredNode(t *testing.T) *machine {
	var data bytes.Buffer
	w, err := snapshot.NewWriter(&data, snapshot.Header{Muster: "x", Cluster: "c", Generation: 1, Revision: 1, Time: time.Now()})
	must(t, err)
	must(t, w.Close())
	file := filepath.Join(t.TempDir(), "manual.snapshot")
	must(t, os.WriteFile(file, data.Bytes(), 0o600))
	m := joinedNode(t)
	options := rebuild.Options{Now: time.Now(), Log: slog.New(slog.DiscardHandler)}
	_, _, err = rebuild.CreateDataDir(t.Context(), file, m.settings[coordinator]["data-dir"], options)
	must(t, err)
	return m
}

const oldSettings = "advertise: 10.9.0.2\njoin: 10.9.0.1:7700\n"

func TestInitAndDoctorRecognizeACoordinatorThatHasACluster(t *testing.T) {
	for name, m := range map[string]*machine{"restored": restoredNode(t), "external etcd": joinedNode(t, "client.yaml")} {
		if err := m.refuseSecondCluster(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		got, err := m.keptSettings(coordinator, []byte(oldSettings))
		if want := (values{"advertise": "10.9.0.2"}); err != nil || !maps.Equal(got, want) {
			t.Errorf("%s: the settings are %q, %v, want %q", name, got, err, want)
		}
		m.assumeRole()
		if !m.Coordinator {
			t.Errorf("%s: the doctor does not check the coordinator", name)
		}
	}
}

func TestNodeMayJoinAsCoordinatorButNotCreateACluster(t *testing.T) {
	for name, m := range map[string]*machine{
		"no directory": joinedNode(t),
		"failed join":  joinedNode(t, "muster.json", "directory.id", "identity.pem", "ca.pem"),
	} {
		err := m.refuseSecondCluster()
		if err == nil || strings.Contains(err.Error(), "delete") || !strings.Contains(err.Error(), "volumes") {
			t.Errorf("%s: init gives %v, want the advice to keep the volumes", name, err)
		}
		m.Join = []string{"10.9.0.3:7700"}
		must(t, m.refuseSecondCluster())
		if got, err := m.keptSettings(coordinator, []byte(oldSettings)); err != nil || len(got) > 0 {
			t.Errorf("%s: the kept settings are %q, %v, want none", name, got, err)
		}
	}
}

func replaceSystemctl(t *testing.T, program string) {
	bin := t.TempDir()
	must(t, os.Symlink(program, filepath.Join(bin, "systemctl")))
	t.Setenv("PATH", bin)
}

func TestInitWaitsForTheAddressOfItsCoordinator(t *testing.T) {
	replaceSystemctl(t, "/bin/true")
	m := joinedNode(t, "client.yaml")
	var out bytes.Buffer
	m.Stdout = &out
	if err := m.startCoordinator(t.Context(), true); err == nil {
		t.Errorf("a coordinator without an address counts as started:\n%s", &out)
	}
	must(t, os.WriteFile(m.dataFile(coordinator, "addresses.json"), []byte(`{"http":"10.9.0.2:7701"}`), 0o600))
	must(t, m.awaitAddress(t.Context()))
}

func TestNoAgentIsRefusedOnlyIfItIsTheOnlyDifference(t *testing.T) {
	both := []string{coordinator, agent}
	for name, c := range map[string]struct {
		systemctl            string
		established, changes []string
		refused              bool
	}{
		"both run":             {"/bin/true", both, nil, true},
		"removed agent":        {"/bin/true", []string{coordinator}, nil, false},
		"other settings":       {"/bin/true", both, []string{"notify"}, false},
		"init after a restore": {"/bin/false", both, nil, false},
		"join after a restore": {"/bin/false", []string{agent}, nil, false},
	} {
		replaceSystemctl(t, c.systemctl)
		m := joinedNode(t)
		m.Config = Config{Coordinator: true, NoAgent: true}
		m.established = c.established
		m.changes = map[string][]string{coordinator: c.changes}
		if err := m.refuseNoAgent(t.Context()); (err != nil) != c.refused {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestOmittedRolesAreNamedAndAnOutpostGetsNoCoordinator(t *testing.T) {
	m := joinedNode(t)
	m.Coordinator = true
	must(t, m.refuseCoordinatorOnOutpost())
	m.settings[agent]["outpost"] = "true"
	if m.refuseCoordinatorOnOutpost() == nil {
		t.Error("an outpost accepts --coordinator")
	}
	var out bytes.Buffer
	m.Stdout = &out
	m.established = []string{coordinator, agent}
	m.printKeptRoles(Config{})
	if out.String() != "this machine keeps its coordinator\nthis machine stays an outpost\n" {
		t.Errorf("got %q", &out)
	}
}

func TestErrorsDoNotRepeatAMisplacedToken(t *testing.T) {
	for _, token := range []string{identity.Token{Secret: "s3cret"}.String(), identity.APITokenPrefix + "id:s3cret"} {
		_, asFile := Config{TokenFile: token}.readToken()
		asAddress := Run(t.Context(), Config{Join: []string{token}})
		for _, err := range []error{asFile, asAddress} {
			if err == nil || strings.Contains(err.Error(), "s3cret") {
				t.Errorf("got %v", err)
			}
		}
	}
}
