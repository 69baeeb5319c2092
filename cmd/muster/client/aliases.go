package client

import (
	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/version"
)

// Short names for the declarations of package cli.
type (
	World    = cli.Env
	exitCode = cli.ExitCode
)

var (
	usagef       = cli.Usagef
	notBuilt     = cli.NotBuilt
	parent       = cli.Parent
	explain      = cli.Explain
	findings     = cli.FieldErrors
	errReported  = cli.ErrReported
	errNoCluster = cli.ErrNoCluster
)

func binaryVersion() string                              { return version.Version }
func (o *options) configPath() (string, bool)            { return o.config.Path(o.world) }
func (o *options) contextName() string                   { return o.config.ContextName(o.world) }
func (o *options) target() (clientconfig.Context, error) { return o.config.Target(o.world) }
