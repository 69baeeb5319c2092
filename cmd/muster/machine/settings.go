package machine

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/cmd/muster/page"
	"github.com/musterhq/muster/cmd/muster/server"
	"github.com/musterhq/muster/machine/setup"
)

// serverSettings implements [setup.Settings] with the flags of the servers' commands.
type serverSettings struct{}

// declared is a new set of one server's flags.
type declared struct {
	flags    *pflag.FlagSet
	settings *config.Settings
	check    func() error
}

func declare(command string) declared {
	d := declared{flags: pflag.NewFlagSet(command, pflag.ContinueOnError)}
	switch command {
	case "agent":
		d.check = server.DeclareAgent(d.flags)
	case "coordinator":
		d.check = server.DeclareCoordinator(d.flags)
	default:
		d.check = page.Declare(d.flags)
	}
	d.settings = config.Add(command, d.flags)
	return d
}

func (d declared) resolve(from setup.Sources) error {
	if _, err := os.Stat(from.File); !errors.Is(err, fs.ErrNotExist) {
		_ = d.flags.Set("config-file", from.File) // never fails
	}
	d.settings.Planned = from.Planned
	return d.settings.Resolve(from.Environ)
}

func (serverSettings) Parse(command, name string, args []string) (any, error) {
	return declare(command).settings.FileValue(name, args)
}

func (serverSettings) Read(command string, from setup.Sources) (map[string]string, error) {
	d := declare(command)
	err := d.resolve(from)
	values := map[string]string{}
	d.flags.VisitAll(func(f *pflag.Flag) {
		if list, ok := f.Value.(pflag.SliceValue); ok {
			_ = list.Replace(slices.Sorted(slices.Values(list.GetSlice()))) // the list has accepted these values before
		}
		values[f.Name] = f.Value.String()
	})
	return values, err
}

func (serverSettings) Check(command string, from setup.Sources) error {
	d := declare(command)
	if err := d.resolve(from); err != nil {
		return err
	}
	err := d.check()
	// A server notices a malformed address only when it listens.
	d.flags.Visit(func(f *pflag.Flag) {
		address := f.Value.String()
		if err == nil && strings.HasSuffix(f.Name, "listen") && address != "" && !setup.IsHostPort(address) {
			err = fmt.Errorf("--%s %s: want HOST:PORT or :PORT", f.Name, address)
		}
	})
	return err
}
