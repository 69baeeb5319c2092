package machine

import (
	"errors"
	"strings"
	"testing"

	"pgregory.net/rapid"
	"sigs.k8s.io/yaml"

	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/machine/setup"
)

// planned returns the sources of a server after --set.
func planned(command, name string, args ...string) (setup.Sources, error) {
	value, err := serverSettings{}.Parse(command, name, args)
	if err != nil {
		return setup.Sources{}, err
	}
	text, err := yaml.Marshal(map[string]any{name: value})
	from := setup.Sources{Planned: map[string][]byte{"setup.yaml": text}}
	if command != "ui" {
		from.Planned["package.yaml"] = []byte("data-dir: /data")
	}
	return from, err
}

func TestSetHasTheEffectOfTheFlag(t *testing.T) {
	pieces := strings.Fields(`a yes no null ~ 0x10 1e3 007 1:30 2027-01-01 true 90s , " ' \ : # - [ ] { * & ! % << = é 🙂`)
	pieces = append(pieces, " ", "\u2028")
	argument := rapid.Map(rapid.SliceOfN(rapid.SampledFrom(pieces), 0, 4), func(p []string) string { return strings.Join(p, "") })
	keys := strings.Fields("ui.title agent.labels agent.host-port-allow agent.checks coordinator.notify coordinator.lease-ttl")
	rapid.Check(t, func(t *rapid.T) {
		args := rapid.SliceOfN(argument, 1, 2).Draw(t, "args")
		for _, key := range keys {
			command, name, _ := strings.Cut(key, ".")
			byFlag, byFile := declare(command), declare(command)
			var flagErr error
			for _, arg := range args {
				flagErr = errors.Join(flagErr, byFlag.flags.Set(name, arg))
			}
			from, err := planned(command, name, args...)
			if err == nil {
				err = byFile.resolve(from)
			}
			if (err == nil) != (flagErr == nil) {
				t.Fatalf("%s: got %v, but the flag gives %v", key, err, flagErr)
			}
			got, want := byFile.flags.Lookup(name).Value.String(), byFlag.flags.Lookup(name).Value.String()
			if err == nil && got != want {
				t.Fatalf("%s is %q, want %q", key, got, want)
			}
		}
	})
}

func TestSetRefusesWhatTheServerWouldAndHidesSecrets(t *testing.T) {
	for _, row := range []struct{ command, name, arg, want string }{
		{"agent", "lables", "SECRET", "did you mean labels?"},
		{"agent", "config-file", "/a", "no such setting"},
		{"agent", "labels", "a b=c", "--labels"},
		{"agent", "labels", "a=b\nc=d", "line breaks"},
		{"agent", "images", "maybe", "want run"},
		{"agent", "http-listen", ":70000", "want HOST:PORT"},
		{"agent", "http-listen", "127.0.0.1:", "want HOST:PORT"},
		{"agent", "check-proxy", "ftp://a:SECRET@b", "want http"},
		{"coordinator", "lease-ttl", "soon", "not valid"},
		{"coordinator", "lease-ttl", "1s", "3s"},
		{"coordinator", "notify", "unknown://SECRET@a/SECRET", "notify"},
		{"coordinator", "webhook", "http://a:SECRET@[/SECRET", "webhook"},
		{"ui", "external-url", "example", "want a URL"},
	} {
		from, err := planned(row.command, row.name, row.arg)
		if err == nil {
			err = serverSettings{}.Check(row.command, from)
		}
		if err == nil || !strings.Contains(err.Error(), row.want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%v: got %v", row, err)
		}
	}
}

// uninstalled ignores the files of the machine on which the test runs.
type uninstalled struct{ serverSettings }

func (s uninstalled) Read(command string, _ setup.Sources) (map[string]string, error) {
	return s.serverSettings.Read(command, setup.Sources{})
}

func TestSetMustFitTheRestOfTheCommand(t *testing.T) {
	for argument, want := range map[string]string{
		"slack://SECRET?a=b":       "want KEY=VALUE",
		"labels=SECRET":            "want agent.NAME",
		"ui.title=SECRET":          "requires --coordinator",
		"coordinator.name=SECRET":  "requires --coordinator",
		"agent.token=SECRET":       "--token",
		"agent.node=SECRET":        "contradicts --node",
		"agent.data-dir=../SECRET": "absolute",
	} {
		err := setup.Run(t.Context(), setup.Config{Join: []string{"127.0.0.1:1"}, Node: "m2", Set: []string{argument}, Settings: uninstalled{}})
		_, isUsage := errors.AsType[validation.SettingError](err)
		if !isUsage || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: got %v, want %q", argument, err, want)
		}
	}
}
