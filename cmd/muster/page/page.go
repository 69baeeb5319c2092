// Package page implements "muster ui". The page itself is package ui.
package page

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/ui"
)

// flags are the settings of "muster ui".
type flags struct {
	ui.Config
	cluster                                   cli.ConfigFlags
	externalURL, tokenFile, certFile, keyFile string
	logoFile                                  string
	log                                       telemetry.LogConfig
}

// Command returns "muster ui".
func Command(env cli.Env) *cobra.Command {
	var s flags
	cmd := &cobra.Command{
		Use: "ui", Args: cobra.NoArgs, Short: "Serve a page that says what is wrong, and why",
		Long: `Serve a page about checks, nodes and pods, and print its link. The link has a shared token, with which a visitor can only look.
The page follows the cluster until you press Ctrl-C, also through a restart or a takeover of the coordinator.

To acknowledge or silence an alert, probe now, add a check or post an incident, a visitor signs in with a token from
"muster token create --api --role responder --name NAME". The page then acts with that token, and never with its own config.
Programs send such a token to /api/v1/, which has the API as JSON over HTTP. /api/v1/openapi.json describes it.
Named tokens need TLS, an https --external-url, or a loopback address.

With --public, serve a status page that needs no token. It shows only the names, groups, verdicts, uptime and outages
of the selected checks, and their public notices. The same is at status.json, and feed.atom has the notices and outages.`,
		Example: `  muster ui
  muster ui --listen :7707 --token-file token --tls-cert-file cert.pem --tls-key-file key.pem
  muster ui --token-file token --external-url https://ops.example.com/muster/   # behind a reverse proxy
  muster ui --public --listen :8080 -l public=true --title "Example Shop" --logo logo.svg`,
	}
	f := cmd.Flags()
	s.add(f)
	settings := config.Add(cmd.Name(), f)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := settings.Resolve(env.Environ()); err != nil {
			return cli.Usage(err)
		}
		if settings.PrintRequested() {
			return settings.Write(env.Stdout)
		}
		log, err := telemetry.NewLogger(env.Stderr, s.log)
		if err != nil {
			return cli.Usage(err)
		}
		if err := s.check(); err != nil {
			return cli.Usage(err)
		}
		return s.run(cmd.Context(), env, log)
	}
	return cmd
}

func (s *flags) add(f *pflag.FlagSet) {
	f.StringVar(&s.cluster.File, "config", "", "client config file (default: $MUSTER_CONFIG or ~/.config/muster/config.yaml)")
	f.StringVar(&s.cluster.Context, "context", "", "context to use (default: $MUSTER_CONTEXT or the file's current context)")
	f.StringVar(&s.Listen, "listen", "", "HOST:PORT of the page; port 0 picks a free port (default: "+ui.DefaultAddress+" if it is free)")
	f.StringVar(&s.externalURL, "external-url", "", "URL under which browsers reach the page, if it has another host name or a path")
	f.StringVar(&s.tokenFile, "token-file", "", "file that keeps the token across restarts; it is created if missing (default: a new token)")
	f.StringVar(&s.certFile, "tls-cert-file", "", "serve HTTPS with this PEM certificate chain; a renewal needs no restart")
	f.StringVar(&s.keyFile, "tls-key-file", "", "PEM key of --tls-cert-file")
	f.StringVar(&s.Site, "title", "", `name at the top of the page (default: the context's name, or "Status" with --public)`)
	f.StringVar(&s.logoFile, "logo", "", "picture at the top of the page: an SVG, PNG, JPEG, GIF or WebP file of at most 256 KiB")
	f.BoolVar(&s.Public, "public", false, "serve the public status page; needs -l")
	f.StringVarP(&s.Selector, "selector", "l", "", "with --public: label selector for the checks to show")
	f.StringVarP(&s.Namespace, "namespace", "n", "", "with --public: show only the checks of this namespace (default: all namespaces)")
	s.log.AddFlags(f)
}

// Declare declares the page's settings. The function check validates their values without starting
// a page.
func Declare(f *pflag.FlagSet) (check func() error) {
	var s flags
	s.add(f)
	return func() error {
		if _, err := telemetry.NewLogger(io.Discard, s.log); err != nil {
			return err
		}
		return s.check()
	}
}

// check validates the flags, and parses --external-url.
func (s *flags) check() error {
	selector, err := spec.ParseSelector(s.Selector)
	switch _, _, listenErr := net.SplitHostPort(s.Listen); {
	case err != nil:
		return fmt.Errorf("-l %s: %w", s.Selector, err)
	case s.Public && selector.Empty():
		return errors.New("--public needs -l SELECTOR, such as -l public=true: everyone can see the selected checks")
	case !s.Public && s.Selector+s.Namespace != "":
		return errors.New("-l and -n need --public: the page has a filter of its own")
	case s.Public && s.tokenFile != "":
		return errors.New("--token-file and --public cannot be used together: the public page has no token")
	case (s.certFile == "") != (s.keyFile == ""):
		return errors.New("--tls-cert-file and --tls-key-file must be used together")
	case s.Listen != "" && listenErr != nil:
		return fmt.Errorf("--listen %s: want HOST:PORT or :PORT", s.Listen)
	case s.externalURL == "":
		return nil
	}
	u, err := url.Parse(s.externalURL)
	isWebURL := err == nil && slices.Contains([]string{"http", "https"}, u.Scheme) && u.Hostname() != ""
	if !isWebURL || u.User != nil || u.RawQuery+u.Fragment != "" {
		return fmt.Errorf("--external-url %s: want a URL such as https://ops.example.com/muster/", s.externalURL)
	}
	s.ExternalURL = &url.URL{Scheme: u.Scheme, Host: u.Host, Path: strings.TrimSuffix(path.Clean("/"+u.Path), "/") + "/"}
	return nil
}

func (s *flags) run(ctx context.Context, env cli.Env, log *slog.Logger) (err error) {
	s.Cluster, err = s.cluster.Target(env)
	if err != nil {
		return err
	}
	s.Token = rand.Text()
	if s.tokenFile != "" {
		if s.Token, err = ui.LoadToken(s.tokenFile); err != nil {
			return cli.Usagef("--token-file: %w", err)
		}
	}
	if s.certFile != "" {
		if s.TLS, err = cli.LoadTLS(s.certFile, s.keyFile, log); err != nil {
			return cli.Usagef("--tls-cert-file and --tls-key-file: %w", err)
		}
	}
	if s.logoFile != "" {
		if s.Logo, err = ui.LoadLogo(s.logoFile); err != nil {
			return cli.Usagef("--logo: %w", err)
		}
	}
	if s.Public {
		s.Site = cmp.Or(s.Site, "Status")
	}
	s.Log = log
	s.Ready = func(link string) { fmt.Fprintln(env.Stdout, link) }
	return ui.Run(ctx, s.Config)
}
