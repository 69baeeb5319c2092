package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"

	"github.com/musterhq/muster/internal/clientconfig"
)

// ConfigFlags are the values of --config and --context, which select a cluster.
type ConfigFlags struct{ File, Context string }

// DefaultConfigPath returns the default location of the client config, or "" if HOME is not set.
func (e Env) DefaultConfigPath() string { return clientconfig.DefaultPath(e.Getenv("HOME")) }

// Path returns the path of the client config, and whether the user named it with --config or
// MUSTER_CONFIG.
func (f ConfigFlags) Path(env Env) (path string, named bool) {
	path = cmp.Or(f.File, env.Getenv(clientconfig.PathEnv))
	return cmp.Or(path, env.DefaultConfigPath()), path != ""
}

// ContextName returns the value of --context or MUSTER_CONTEXT. If it returns "", the client
// config's current context applies.
func (f ConfigFlags) ContextName(env Env) string {
	return cmp.Or(f.Context, env.Getenv(clientconfig.ContextEnv))
}

// errNoCluster means that the user has not configured any cluster.
var errNoCluster = errors.New(`no cluster: start one with "muster dev" or "muster init"; if you have one, ` +
	`run this as root on a coordinator's machine, or pass --config with a client.yaml from "muster config export"`)

// errNoHome means that the default client config can't be found, as in a script of cloud-init.
var errNoHome = errors.New("no cluster: HOME is not set: set it, or MUSTER_CONFIG")

// Target loads the client config and returns the selected context.
func (f ConfigFlags) Target(env Env) (clientconfig.Context, error) {
	path, named := f.Path(env)
	if path == "" {
		return clientconfig.Context{}, errNoHome
	}
	conf, err := clientconfig.Load(path)
	switch {
	case errors.Is(err, fs.ErrNotExist) && !named:
		return clientconfig.Context{}, errNoCluster
	case errors.Is(err, fs.ErrNotExist):
		return clientconfig.Context{}, fmt.Errorf(`no client config %s: start a cluster with "muster dev", or pass --config FILE`, path)
	case err != nil:
		return clientconfig.Context{}, err
	case len(conf.Contexts) == 0 && f.ContextName(env) == "":
		return clientconfig.Context{}, errNoCluster
	}
	target, err := conf.Context(f.ContextName(env))
	if err != nil {
		return target, fmt.Errorf("%s: %w", path, err)
	}
	// Package client accepts a config without a certificate, but the commands have no token to use
	// instead.
	if target.Certificate == "" && target.Key == "" {
		return target, fmt.Errorf(`%s: context %q: certificate and key: required: "muster config export" writes them`, path, target.Name)
	}
	target.File, target.Learned = path, clientconfig.SaveCoordinators(path, target.Name)
	return target, nil
}
