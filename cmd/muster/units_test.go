package main

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/tools/testenv"
)

const installed = "/usr/local/bin/muster"

var units = []string{"coordinator", "agent", "ui", "discover@"}

func unitPath(command string) string {
	return filepath.Join("..", "..", "deploy", "systemd", "muster-"+command+".service")
}

// unit returns the settings of a systemd unit, keyed by "Section.Name".
func unit(t *testing.T, command string) map[string][]string {
	t.Helper()
	text, err := os.ReadFile(unitPath(command))
	if err != nil {
		t.Fatal(err)
	}
	settings, section := map[string][]string{}, ""
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(line, "["):
			section = strings.Trim(line, "[]")
		case line != "" && !strings.HasPrefix(line, "#"):
			name, value, _ := strings.Cut(line, "=")
			settings[section+"."+name] = append(settings[section+"."+name], value)
		}
	}
	return settings
}

// analyze runs systemd-analyze on copies of the unit files. In the copies, ExecStart refers to the
// test binary, because systemd-analyze requires an existing program.
func analyze(t *testing.T, args ...string) (string, error) {
	t.Helper()
	program, err := exec.LookPath("systemd-analyze")
	if err != nil {
		testenv.Unavailable(t, "systemd-analyze is not installed")
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for _, command := range units {
		text, err := os.ReadFile(unitPath(command))
		if err != nil {
			t.Fatal(err)
		}
		text = bytes.ReplaceAll(text, []byte(installed), []byte(self))
		path := filepath.Join(dir, strings.Replace(filepath.Base(unitPath(command)), "@", "@test", 1))
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		for i, a := range args {
			if a == command {
				args[i] = path
			}
		}
	}
	out, err := exec.Command(program, args...).CombinedOutput()
	return string(out), err
}

func TestSystemdUnderstandsTheUnits(t *testing.T) {
	testenv.Slow(t, "runs systemd-analyze for each unit")
	for _, command := range units {
		// systemd-analyze only warns about a misspelled setting, so check its output too.
		if out, err := analyze(t, "verify", "--man=no", command); err != nil || strings.Contains(out, ".service:") {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
}

func TestUnitsWithoutPodsAreHardened(t *testing.T) {
	for _, command := range []string{"coordinator", "ui", "discover@"} {
		// The exposure score ranges from 0 (fully confined) to 100 (unconfined).
		if out, err := analyze(t, "security", "--offline=true", "--threshold=25", "--no-pager", command); err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	}
}

func TestUnitsUseInstalledConfigFilesAndDirectories(t *testing.T) {
	for _, f := range configFiles {
		u := unit(t, f.command)
		start := u["Service.ExecStart"]
		if len(start) != 1 {
			t.Fatalf("%s: ExecStart %q", f.command, start)
		}
		words := strings.Fields(start[0])
		if words[0] != installed || words[1] != f.command {
			t.Errorf("%s: starts %q", f.command, words)
		}
		flags, _ := f.settings()
		if err := flags.Parse(words[2:]); err != nil {
			t.Errorf("%s: %v", f.command, err)
		}
		if got, want := flags.Lookup("config-file").Value.String(), "/etc/muster/"+f.command+".yaml"; got != want {
			t.Errorf("%s: reads %s, want %s", f.command, got, want)
		}
		flags.Visit(func(flag *pflag.Flag) {
			if flag.Name != "config-file" {
				t.Errorf("%s: --%s is set by the unit, where the file cannot change it", f.command, flag.Name)
			}
		})
		dir := "/var/lib/" + strings.Join(u["Service.StateDirectory"], "")
		if !slices.Contains(f.given, [2]string{"data-dir", dir}) && !slices.Contains(f.given, [2]string{"token-file", dir + "/token"}) {
			t.Errorf("%s: systemd creates %s, and the config file has %v", f.command, dir, f.given)
		}
	}
}

func TestSystemdRestartsAfterPanicButNotAfterConfigError(t *testing.T) {
	const panicked = 2 // the exit status after a Go panic
	for _, f := range configFiles {
		s := newShell(t)
		byHand := s.run(f.command, "--log-level=loud")
		s.env["NOTIFY_SOCKET"] = "/run/systemd/notify"
		bySystemd := s.run(f.command, "--log-level=loud")
		if byHand.status != cli.ExitUsage || bySystemd.status == panicked || bySystemd.stderr != byHand.stderr {
			t.Errorf("%s with a bad setting: %+v, under systemd %+v", f.command, byHand, bySystemd)
		}
		u := unit(t, f.command)
		if got, want := u["Service.RestartPreventExitStatus"], strconv.Itoa(bySystemd.status); !slices.Equal(got, []string{want}) ||
			!slices.Equal(u["Service.Restart"], []string{"always"}) {
			t.Errorf("%s: Restart=%v except for status %v, want always except for %s", f.command, u["Service.Restart"], got, want)
		}
	}
}

func TestAnInstanceOfDiscoveryIsNotRestartedAfterAConfigError(t *testing.T) {
	u := unit(t, "discover@")
	line := strings.NewReplacer("$ARGS", "nodes", "%i", "Not_valid").Replace(u["Service.ExecStart"][0])
	s := newShell(t)
	s.env["NOTIFY_SOCKET"] = "/run/systemd/notify"
	a := s.run(strings.Fields(line)[1:]...)
	if strconv.Itoa(a.status) != u["Service.RestartPreventExitStatus"][0] || !strings.Contains(a.stderr, `--name "Not_valid"`) {
		t.Errorf("%+v", a)
	}
}

func TestDamagedStorePreventsRestartBySystemd(t *testing.T) {
	s, dir := newShell(t), t.TempDir()
	mark, err := datadir.Lock(dir, datadir.Coordinator, "")
	if err == nil {
		err = mark.Close()
	}
	snap := filepath.Join(dir, "etcd", "member", "snap")
	if err := errors.Join(err, os.MkdirAll(snap, 0o700), os.WriteFile(filepath.Join(snap, "db"), make([]byte, 1<<16), 0o600)); err != nil {
		t.Fatal(err)
	}
	s.env["NOTIFY_SOCKET"] = filepath.Join(dir, "none")
	a := s.run("coordinator", "--data-dir", dir, "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0")
	if a.status != cli.ExitConfig || strings.Count(a.stderr, "\n") != 1 || !strings.Contains(a.stderr, dir) ||
		!strings.Contains(a.stderr, "muster snapshot restore") {
		t.Errorf("exit %d: %s", a.status, a.stderr)
	}
}

// systemd stops units in the reverse order of their start.
func TestAgentStopsBeforeNetworkAndCoordinator(t *testing.T) {
	after := strings.Fields(strings.Join(unit(t, "agent")["Unit.After"], " "))
	for _, want := range []string{"network.target", "remote-fs.target", filepath.Base(unitPath("coordinator"))} {
		if !slices.Contains(after, want) {
			t.Errorf("After=%v lacks %s", after, want)
		}
	}
}

func TestPodsOutliveTheAgentsUnit(t *testing.T) {
	u := unit(t, "agent")
	for name, want := range map[string]string{
		"KillMode": "process", "Delegate": "yes", "TasksMax": "infinity", "OOMPolicy": "continue", "OOMScoreAdjust": "-999",
		// Pods would inherit these restrictions, so the unit must not set them.
		"NoNewPrivileges": "", "ProtectSystem": "", "ProtectHome": "", "PrivateTmp": "", "PrivateDevices": "", "CapabilityBoundingSet": "",
		"SystemCallFilter": "", "RestrictNamespaces": "", "UMask": "", "User": "", "RuntimeDirectory": "", "LimitCORE": "",
	} {
		if got := strings.Join(u["Service."+name], " "); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}
