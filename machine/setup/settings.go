package setup

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

// Settings knows the settings of the servers "agent", "coordinator" and "ui". A setting has the
// name of its flag. No error contains the value of a secret setting.
type Settings interface {
	// Parse converts the arguments of a flag, which may be repeated, to a value for a config file.
	Parse(server, name string, args []string) (any, error)
	// Read returns all settings that the server would have. Equal values have equal texts. It
	// returns a map even with an error.
	Read(server string, from Sources) (map[string]string, error)
	// Check fails if the server would refuse its settings. It ignores those for the join.
	Check(server string, from Sources) error
}

// Sources are the places from which a server gets its settings. Each is optional.
type Sources struct {
	// File is the path of the config file, which may be missing.
	File string
	// Planned has the future content of files in the directory File.d, by their names.
	Planned map[string][]byte
	// Environ has the format of [os.Environ].
	Environ []string
}

// values is the content of a config file.
type values = map[string]any

// The files that the setup writes into a server's directory SERVER.yaml.d.
const setupFile, tokenFile = "setup.yaml", "token.yaml"

func dropIn(server, name string) string { return filepath.Join(configFile(server)+".d", name) }

// stateDir returns the directory that systemd creates for a server.
func stateDir(server string) string { return "/var/lib/muster/" + server }

// variable matches an assignment in a unit's EnvironmentFile.
var variable = regexp.MustCompile(`(?m)^\s*(MUSTER_\w+)=["']?(.*?)["']?\s*$`)

// unitSources returns the sources of a server's unit. Unless setup is nil, it replaces setupFile.
func unitSources(server string, setup values) (Sources, error) {
	from := Sources{File: configFile(server)}
	text, _ := os.ReadFile(filepath.Join(configDir, server+".env")) // the file is optional
	for _, m := range variable.FindAllStringSubmatch(string(text), -1) {
		from.Environ = append(from.Environ, m[1]+"="+m[2])
	}
	if setup == nil {
		return from, nil
	}
	planned, err := yaml.Marshal(setup)
	from.Planned = map[string][]byte{setupFile: planned}
	return from, err
}

// unitSettings returns the settings from unitSources. Even after an error, the result has at least
// the default data directory.
func (c Config) unitSettings(server string, setup values) (map[string]string, error) {
	from, sourceErr := unitSources(server, setup)
	settings, err := c.Settings.Read(server, from)
	settings["data-dir"] = cmp.Or(settings["data-dir"], stateDir(server))
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: run this command with sudo", err)
	}
	return settings, errors.Join(sourceErr, err)
}

// loadSettings sets m.settings and m.kept for a server.
func (m *machine) loadSettings(server string) (err error) {
	if m.settings[server], err = m.unitSettings(server, nil); err != nil {
		return err
	}
	old, _ := os.ReadFile(dropIn(server, setupFile)) // the file is optional
	if m.kept[server], err = m.keptSettings(server, old); err != nil {
		return err
	}
	m.settings[server], err = m.unitSettings(server, m.kept[server])
	return err
}

// keptSettings returns the part of a server's old setupFile that is still valid.
func (m *machine) keptSettings(server string, old []byte) (values, error) {
	kept := values{}
	// If the server has not joined a cluster, any old settings belong to an installation whose data
	// is gone. Drop them.
	if server != page && !m.joined(server) {
		return kept, nil
	}
	err := yaml.Unmarshal(old, &kept)
	// A coordinator that was restored from a snapshot refuses to start if "join" is set.
	if server == coordinator {
		delete(kept, "join")
	}
	return kept, err
}

// assignment matches an argument of --set.
var assignment = regexp.MustCompile(`(?s)^([\w.-]+)=(.*)$`)

// givenArguments returns the settings that the command line names, by server and name.
func (m *machine) givenArguments() (map[string]map[string][]string, error) {
	given := map[string]map[string][]string{agent: {}, coordinator: {}, page: {}}
	for i, text := range m.Set {
		match := assignment.FindStringSubmatch(text)
		if match == nil {
			// The text may be a secret without its key, so the error does not repeat it.
			return nil, fmt.Errorf("--set number %d: want KEY=VALUE, such as agent.labels=disk=ssd", i+1)
		}
		key, value := match[1], match[2]
		server, name, _ := strings.Cut(key, ".")
		switch {
		case given[server] == nil:
			return nil, fmt.Errorf("--set %s: want agent.NAME, coordinator.NAME or ui.NAME", key)
		case server == agent && m.NoAgent:
			return nil, fmt.Errorf("--set %s and --no-agent exclude each other", key)
		case server != agent && !m.Coordinator:
			return nil, fmt.Errorf("--set %s requires --coordinator", key)
		case server != page && (name == "join" || name == "token"):
			return nil, fmt.Errorf(`--set %s: use "muster join HOST:PORT --token TOKEN"`, key)
		case (name == "data-dir" || name == "snapshot-dir") && !filepath.IsAbs(value):
			return nil, fmt.Errorf("--set %s: want an absolute path", key)
		}
		given[server][name] = append(given[server][name], value)
	}
	for _, flag := range []struct {
		server, name, value string
		isGiven             bool
	}{
		{coordinator, "advertise", m.Advertise, m.Advertise != ""},
		{agent, "advertise", m.Advertise, m.Advertise != ""},
		{agent, "node", m.Node, m.Node != ""},
		{agent, "outpost", "true", m.Outpost},
		{agent, "no-pods", "true", m.NoPods},
	} {
		if !flag.isGiven || !slices.Contains(m.servers(), flag.server) {
			continue
		}
		if slices.ContainsFunc(given[flag.server][flag.name], func(value string) bool { return value != flag.value }) {
			return nil, fmt.Errorf("--set %s.%s contradicts --%[2]s", flag.server, flag.name)
		}
		given[flag.server][flag.name] = []string{flag.value}
	}
	return given, nil
}

// plan validates the settings of the command line, and applies them to m.settings. It writes no
// file.
func (m *machine) plan() error {
	arguments, err := m.givenArguments()
	if err != nil {
		return validation.BadSetting(err)
	}
	m.given = map[string]values{}
	m.changes = map[string][]string{}
	for _, server := range []string{coordinator, agent, page} {
		if err := m.planServer(server, arguments[server]); err != nil {
			return validation.BadSetting(err)
		}
	}
	if m.given[agent]["outpost"] == "true" {
		m.Outpost = true
	}
	return m.checkFlags()
}

// planServer sets m.given, m.changes and m.settings for a server.
func (m *machine) planServer(server string, arguments map[string][]string) (err error) {
	if len(arguments) == 0 {
		return nil
	}
	names := slices.Sorted(maps.Keys(arguments))
	m.given[server] = values{}
	for _, name := range names {
		if m.given[server][name], err = m.Settings.Parse(server, name, arguments[name]); err != nil {
			return fmt.Errorf("--set %s.%s: %w", server, name, err)
		}
	}
	setup := m.mergeSettings(server, nil)
	from, err := unitSources(server, setup)
	if err != nil {
		return err
	}
	// A coordinator that joins may name URLs of receivers that a new cluster would refuse.
	checked := from
	if server == coordinator && len(m.Join) > 0 {
		checked.Environ = append(slices.Clone(from.Environ), "MUSTER_COORDINATOR_JOIN="+strings.Join(m.Join, ","))
	}
	if err := m.Settings.Check(server, checked); err != nil {
		return fmt.Errorf("the %s would refuse its settings: %w", server, err)
	}
	wanted, err := m.Settings.Read(server, Sources{Planned: from.Planned})
	if err != nil {
		return err
	}
	planned, err := m.unitSettings(server, setup)
	if err != nil {
		return err
	}
	for _, name := range names {
		current := m.settings[server][name]
		if name == "advertise" && wanted[name] != "" {
			current = cmp.Or(current, m.runningHost(server))
		}
		if current != wanted[name] {
			m.changes[server] = append(m.changes[server], name)
		}
		if planned[name] != wanted[name] {
			m.overridden = append(m.overridden, server+"."+name)
		}
	}
	m.settings[server] = planned
	return nil
}

// mergeSettings returns a server's new setupFile. It has the kept settings, the given ones, and the
// non-empty ones that the setup has found out.
func (m *machine) mergeSettings(server string, found values) values {
	merged := values{}
	maps.Copy(merged, m.kept[server])
	maps.Copy(merged, m.given[server])
	for name, value := range found {
		if value != "" && value != false {
			merged[name] = value
		}
	}
	return merged
}

// writeSettings writes the result of mergeSettings. The function undo restores the old file.
func (m *machine) writeSettings(server string, found values) (undo func() error, err error) {
	file := dropIn(server, setupFile)
	dir := filepath.Dir(file)
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.Chmod(dir, 0o755)); err != nil {
		return nil, err
	}
	text, err := yaml.Marshal(m.mergeSettings(server, found))
	if err != nil {
		return nil, err
	}
	old, _ := os.ReadFile(file) // the file does not exist before the first setup
	undo = func() error {
		if len(old) == 0 {
			return os.Remove(file)
		}
		return writeDropIn(server, setupFile, old)
	}
	header := fmt.Sprintf("# Written by \"muster init\" or \"muster join\". These settings override %s.\n", configFile(server))
	return undo, writeDropIn(server, setupFile, append([]byte(header), text...))
}

// publicSettings are the settings that the setup writes without --set. They are no secrets, and
// "muster doctor" reads them without root.
var publicSettings = []string{"advertise", "behind-nat", "join", "no-pods", "node", "outpost"}

// writeDropIn writes a config file of a server. Only root and that server can read it, unless it
// has only publicSettings.
func writeDropIn(server, name string, text []byte) error {
	var private values
	if err := yaml.Unmarshal(text, &private); err != nil {
		return err
	}
	for _, setting := range publicSettings {
		delete(private, setting)
	}
	path := dropIn(server, name)
	if len(private) == 0 {
		return errors.Join(atomicfile.WriteDurable(path, text, 0o644), os.Chmod(path, 0o644))
	}
	uid, err := unitUser(server)
	if err != nil {
		return err
	}
	if err := identity.WriteKeyFile(path, text); err != nil {
		return err
	}
	return errors.Join(os.Chown(path, uid, -1), atomicfile.SyncParent(path))
}

// unitUser returns the ID of the user as whom a server runs.
func unitUser(server string) (int, error) {
	name := "muster"
	switch server {
	case agent:
		return 0, nil
	case page:
		name = "muster-ui"
	}
	owner, err := user.Lookup(name)
	if err != nil {
		return 0, fmt.Errorf("%s needs a user: %w", unit(server), err)
	}
	return strconv.Atoi(owner.Uid)
}

// prepareDirectories lets the coordinator write to the directories from --set. Its unit has no
// root, and sees all but its own directory as read-only. "systemctl enable" loads the new files.
func (m *machine) prepareDirectories() error {
	for _, setting := range []string{"data-dir", "snapshot-dir"} {
		dir, _ := m.given[coordinator][setting].(string)
		if dir == "" {
			continue
		}
		if err := createCoordinatorDir(filepath.Clean(dir)); err != nil {
			return fmt.Errorf("--set coordinator.%s: %w", setting, err)
		}
		units := "/etc/systemd/system/" + unit(coordinator) + ".d"
		if err := os.MkdirAll(units, 0o755); err != nil {
			return err
		}
		text := fmt.Appendf(nil, "[Service]\nReadWritePaths=%q\n", "-"+strings.ReplaceAll(dir, "%", "%%"))
		if err := atomicfile.WriteDurable(filepath.Join(units, "setup-"+setting+".conf"), text, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// createCoordinatorDir creates a directory for the coordinator's user. An existing directory may
// have other uses, so it keeps its owner.
func createCoordinatorDir(dir string) error {
	uid, err := unitUser(coordinator)
	if err != nil || exists(dir) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return os.Chown(dir, uid, -1)
}
