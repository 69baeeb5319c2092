package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v2"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/output"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/clientconfig"
)

func configCommand(o *command.Options) *cobra.Command {
	view := &cobra.Command{
		Use: "view", Args: cobra.NoArgs, Short: "Show the client config without private keys",
		Example: "  muster config view",
		RunE: func(*cobra.Command, []string) error {
			conf, _, err := loadConfig(o)
			if err != nil {
				return err
			}
			for i := range conf.Contexts {
				conf.Contexts[i].Key = "REDACTED"
			}
			b, err := yaml.Marshal(conf)
			if err == nil {
				_, err = o.Env.Stdout.Write(b)
			}
			return err
		},
	}
	contexts := &cobra.Command{
		Use: "get-contexts", Short: "List the contexts; * marks the current one", Args: cobra.NoArgs,
		Example: "  muster config get-contexts",
		RunE: func(*cobra.Command, []string) error {
			conf, _, err := loadConfig(o)
			if err != nil {
				return err
			}
			// Ignore the error, so that the contexts are listed even if none is current.
			current, _ := conf.Context(o.Config.ContextName(o.Env))
			rows := [][]string{}
			for _, c := range conf.Contexts {
				mark := ""
				if c.Name == current.Name {
					mark = "*"
				}
				rows = append(rows, []string{mark, c.Name, c.Server, cmp.Or(c.Namespace, "default")})
			}
			return output.Table(o.Env.Stdout, []string{"CURRENT", "NAME", "SERVER", "NAMESPACE"}, rows)
		},
	}
	use := &cobra.Command{
		Use: "use-context NAME", Args: cobra.ExactArgs(1), Short: "Set the current context",
		Example: "  muster config use-context dev",
		RunE: func(_ *cobra.Command, args []string) error {
			conf, path, err := loadConfig(o)
			if err != nil {
				return err
			}
			if _, err := conf.Context(args[0]); err != nil {
				return fmt.Errorf("%s: %w", path, err)
			}
			conf.CurrentContext = args[0]
			if err := conf.Save(path); err != nil {
				return err
			}
			fmt.Fprintf(o.Env.Stdout, "current context is now %q\n", args[0])
			return nil
		},
	}
	role, user := "", ""
	export := &cobra.Command{
		Use: "export DIR", Short: "Write ca.pem, cert.pem, key.pem and client.yaml for other clients", Args: cobra.ExactArgs(1),
		Long: `Write the credentials of the current context to DIR, or new ones with --role. Print a command that tests them.
A colleague copies client.yaml to ~/.config/muster/config.yaml. Other programs use the PEM files.`,
		Example: "  muster config export pem\n  grpcurl -cacert pem/ca.pem -cert pem/cert.pem -key pem/key.pem HOST:PORT list\n" +
			"  muster config export --role viewer --user prometheus /etc/prometheus/muster     # a new read-only certificate",
		RunE: func(cmd *cobra.Command, args []string) error {
			if role == "" && user != "" {
				return cli.Usagef("--user requires --role")
			}
			target, err := o.Config.Target(o.Env)
			if err == nil && role != "" {
				err = o.WithClient(cmd.Context(), func(ctx context.Context, c *object.Client) (err error) {
					target, err = c.IssueContext(ctx, role, cmp.Or(user, strings.ToLower(role)))
					return err
				})
			}
			if err == nil {
				err = exportContext(o, target, args[0])
			}
			if err == nil && role != "" {
				fmt.Fprintf(o.Env.Stderr, "%s is valid for a year. To use it with the muster command, copy it to ~/.config/muster/config.yaml\n",
					filepath.Join(args[0], "client.yaml"))
			}
			return err
		},
	}
	export.Flags().StringVar(&role, "role", "", "issue a new one-year certificate with this role: viewer, responder, editor or admin")
	export.Flags().StringVar(&user, "user", "", `name in the new certificate, by which "muster user revoke" revokes it (default: the role)`)
	for _, c := range []*cobra.Command{view, contexts, use, export} {
		o.ConfigFlags(c)
	}
	return cli.Parent("config", "View and modify the client config", view, contexts, use, export)
}

func loadConfig(o *command.Options) (*clientconfig.Config, string, error) {
	path, _ := o.Config.Path(o.Env)
	conf, err := clientconfig.Load(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, path, fmt.Errorf(`no client config %s: start a cluster with "muster dev", or pass --config FILE`, path)
	}
	return conf, path, err
}

func exportContext(o *command.Options, target clientconfig.Context, dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	// The directory may belong to another Unix user, such as the account of Prometheus. Use
	// os.Root, so that this user cannot redirect the writes out of the directory with symbolic
	// links.
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	conf, err := yaml.Marshal(clientconfig.Config{CurrentContext: target.Name, Contexts: []clientconfig.Context{target}})
	if err != nil {
		return err
	}
	// In the page's directory, "muster init" makes client.yaml a link. An export replaces that
	// link.
	if _, err := root.Readlink("client.yaml"); err == nil {
		if err := root.Remove("client.yaml"); err != nil {
			return fmt.Errorf("export to %s: %w", dir, err)
		}
	}
	for _, f := range []struct{ name, text string }{
		{"ca.pem", target.CA}, {"cert.pem", target.Certificate}, {"key.pem", target.Key}, {"client.yaml", string(conf)},
	} {
		err := root.WriteFile(f.name, []byte(f.text), 0o600)
		// WriteFile does not change the mode of an existing file, so Chmod is needed. Call Chmod
		// even after a failed write, because the file may contain a part of the private key. The
		// file keeps its owner.
		if chmodErr := root.Chmod(f.name, 0o600); err == nil {
			err = chmodErr
		}
		if err != nil {
			return fmt.Errorf("export to %s: %w", dir, err)
		}
	}
	fmt.Fprintf(o.Env.Stdout, "grpcurl -cacert %s -cert %s -key %s %s list\n",
		filepath.Join(dir, "ca.pem"), filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), target.Server)
	return nil
}
