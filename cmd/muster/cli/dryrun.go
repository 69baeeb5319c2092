package cli

import (
	"errors"

	"github.com/spf13/pflag"
)

// DryRun is the value of --dry-run. The zero value means a real run.
type DryRun string

// The values of --dry-run, as in kubectl.
const (
	NoDryRun     DryRun = ""
	ClientDryRun DryRun = "client"
	ServerDryRun DryRun = "server"
)

// DryRunFlag declares --dry-run. Every command accepts the same values, and the flag alone means
// client.
func DryRunFlag(f *pflag.FlagSet, to *DryRun, usage string) {
	f.Var(to, "dry-run", usage)
	f.Lookup("dry-run").NoOptDefVal = string(ClientDryRun)
}

// Set implements pflag.Value. It also accepts true and false, because the flag was a bool in some
// commands.
func (d *DryRun) Set(text string) error {
	switch text {
	case "none", "false":
		*d = NoDryRun
	case "client", "true":
		*d = ClientDryRun
	case "server":
		*d = ServerDryRun
	default:
		return errors.New("want none, server or client")
	}
	return nil
}

// String implements pflag.Value.
func (d *DryRun) String() string { return string(*d) }

// Type implements pflag.Value.
func (*DryRun) Type() string { return "string" }

// Suffix returns the text that follows a result, such as " (dry run)". It is empty for a real run.
func (d *DryRun) Suffix() string {
	switch *d {
	case ClientDryRun:
		return " (dry run)"
	case ServerDryRun:
		return " (server dry run)"
	}
	return ""
}
