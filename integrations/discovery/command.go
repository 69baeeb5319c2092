// Package discovery implements "muster discover", which keeps checks in sync with a source of targets. See docs/reference/discovery.md.
//
// The command works in rounds (round.go). A round first reads the checks that earlier rounds have stored in the cluster. It then asks
// the source which checks should exist, and writes the difference. The sources are in kubernetes.go, prometheus.go and nodes.go. They
// never write to the cluster.
package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/cli/command"
	"github.com/musterhq/muster/cmd/muster/cli/config"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// source is a function that finds out which checks should exist, for example by asking Kubernetes. It adds these checks to the round, which
// is one pass of synchronization. If it returns an error, the round changes nothing in the cluster.
type source func(context.Context, *round) error

// discovery has the settings of one "muster discover", and the state that it keeps between rounds.
type discovery struct {
	command.Options
	name, templateFile, heartbeat string
	hostSuffixes                  []string
	interval, pruneAfter          time.Duration
	maxChecks                     int
	once, allowEmpty              bool
	dryRun                        cli.DryRun

	source   source
	template check.Check
	log      *slog.Logger
	// absent has the stored checks and targets that the source no longer lists. The value is the start time of the first round in which the
	// entry was missing. An entry is removed if the source lists it again, or if a round fails. The map is only in memory, so the wait for
	// --prune-after starts again after a restart.
	absent map[string]time.Time
	// logged has the problems that were already logged, so that they are not logged again in each round. The value is the start time of the
	// latest round in which the problem occurred.
	logged map[note]time.Time
}

// Command returns "muster discover".
func Command(env cli.Env) *cobra.Command {
	cmd := cli.Parent("discover", "Keep checks in step with Kubernetes, target lists or muster's nodes",
		cli.InGroup(cli.GroupServers, kubernetesCommand(env), fileCommand(env), httpCommand(env), nodesCommand(env))...)
	cmd.AddGroup(&cobra.Group{ID: cli.GroupServers, Title: "Sources:"})
	cmd.Long = `Read a source at each interval, create and update its checks, and delete those that are gone. This needs the role editor.
The checks have the label ` + labelSource + `=NAME, and no others are changed. If the source fails, nothing changes.`
	return cmd
}

// withSource completes a subcommand of "muster discover". It adds the flags that all sources of targets share. When cmd runs, it calls the
// function open to get the source, and then keeps the checks in sync with that source. An error from open becomes a usage error.
func withSource(env cli.Env, cmd *cobra.Command, open func(args []string) (source, error)) *cobra.Command {
	d := &discovery{Options: command.Options{Env: env}, logged: map[note]time.Time{}}
	f := cmd.Flags()
	f.StringVar(&d.name, "name", "", "name of the source, a DNS label; the names of its checks start with it (required)")
	f.StringVar(&d.templateFile, "template", "", "`file` with a Check without targets, whose settings and labels all checks get")
	f.StringSliceVar(&d.hostSuffixes, "host-suffix", nil, "probe only this `domain` and its subdomains (may be repeated)")
	f.DurationVar(&d.interval, "interval", 30*time.Second, "time between two rounds")
	f.DurationVar(&d.pruneAfter, "prune-after", 5*time.Minute, "time for which an absent check stays, paused, before it is deleted")
	f.IntVar(&d.maxChecks, "max-checks", 5000, "change nothing if the source gives more checks")
	f.BoolVar(&d.allowEmpty, "allow-empty", false, "delete checks even if the source is empty")
	f.StringVar(&d.heartbeat, "heartbeat", "", "`URL` that gets a GET after each good round")
	f.BoolVar(&d.once, "once", false, "make one round, which deletes absent checks at once; exit with 1 if it or an object fails")
	cli.DryRunFlag(f, &d.dryRun, "only print the manifests of one round: client or server (both do the same), or none")
	d.ConfigFlags(cmd)
	d.NamespaceFlag(cmd)
	var logging telemetry.LogConfig
	logging.AddFlags(f)
	config.Secret(f, "heartbeat")
	settings := config.Add("discover", f)
	cmd.RunE = func(cmd *cobra.Command, args []string) (err error) {
		if err := settings.Resolve(env.Environ()); err != nil {
			return cli.Usage(err)
		}
		if settings.PrintRequested() {
			return settings.Write(env.Stdout)
		}
		if d.log, err = telemetry.NewLogger(env.Stderr, logging); err != nil {
			return cli.Usage(err)
		}
		if err := d.readTemplate(); err != nil {
			return cli.Usage(err)
		}
		if err := d.checkFlags(); err != nil {
			return cli.Usage(err)
		}
		if d.source, err = open(args); err != nil {
			return cli.Usage(err)
		}
		return d.run(cmd.Context())
	}
	return cmd
}

// checkFlags validates the flags. It also normalizes the values of --host-suffix with canonicalHost.
func (d *discovery) checkFlags() error {
	for i, suffix := range d.hostSuffixes {
		t, err := check.ParseTarget("icmp://" + strings.TrimLeft(suffix, "*."))
		if err != nil {
			return fmt.Errorf("--host-suffix %q: want a domain, such as example.com", suffix)
		}
		d.hostSuffixes[i] = canonicalHost(t)
	}
	switch {
	case !isDNSLabel(d.name):
		// The name of each check starts with --name and a dot. If --name could contain a dot, two sources could produce the same check name.
		return fmt.Errorf("--name %q: required, with up to 63 lower-case letters, digits and '-', such as prod", d.name)
	case d.interval <= 0 || d.maxChecks <= 0:
		return errors.New("--interval and --max-checks must be positive")
	case d.pruneAfter < 0:
		return errors.New("--prune-after must not be negative")
	case d.heartbeat != "" && !isWebURL(d.heartbeat):
		return errors.New("--heartbeat: want a URL with http:// or https://")
	case d.template.Spec.Probe.CarriesCredential() && len(d.hostSuffixes) == 0:
		return errors.New("a template with a Secret or a login needs --host-suffix DOMAIN, because the source chooses the hosts that get it")
	}
	return nil
}

func isDNSLabel(text string) bool {
	return len(text) <= 63 && !strings.Contains(text, ".") && validation.CheckNodeName(text) == ""
}

func isWebURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && u.Host != "" && check.HandlerOf(text) == check.HandlerHTTP
}

func (d *discovery) readTemplate() error {
	if d.templateFile == "" {
		return nil
	}
	text, err := object.ReadFile(d.templateFile)
	if err != nil {
		return fmt.Errorf("--template: %w", err)
	}
	objects, err := manifest.Decode(text, d.templateFile, manifest.Options{SkipValidation: true})
	if err != nil {
		return fmt.Errorf("--template: %w", err)
	}
	problems := objects[0].Errors
	c, isCheck := objects[0].Value.(*check.Check)
	if isCheck {
		d.template = *c
		problems = check.ValidateTemplate(*c)
	}
	d.Namespace = cmp.Or(d.Namespace, d.template.Namespace)
	switch _, wrong := validation.SplitWarnings(problems); {
	case wrong != nil:
		return fmt.Errorf("--template %s: %s", d.templateFile, &wrong[0])
	case !isCheck || len(objects) > 1:
		return fmt.Errorf("--template %s: want one Check", d.templateFile)
	case c.Namespace != "" && c.Namespace != d.Namespace:
		return fmt.Errorf("--template %s: metadata.namespace does not match -n", d.templateFile)
	}
	return nil
}

// run updates the checks from the source, and repeats that round every --interval until ctx ends. With --once or --dry-run, it runs only
// one round and returns the result of that round.
func (d *discovery) run(ctx context.Context) error {
	if d.once || d.dryRun != cli.NoDryRun {
		d.pruneAfter = 0
		r := d.newRound()
		if err := r.run(ctx); err != nil {
			return err
		}
		return cli.ReportedIf(r.rejected)
	}
	telemetry.NotifySystemdWaiting("for changes of the source", d.log)
	for {
		if err := d.newRound().run(ctx); err != nil && ctx.Err() == nil {
			d.log.Error("round failed", "err", apicall.Explain(err))
		}
		if !wake.Sleep(ctx, d.interval) {
			return nil
		}
	}
}

// get sends a GET request. If the response has the status 2xx, get passes it to the callback. The errors name only the host, because the
// rest of the URL may contain a credential.
func get(ctx context.Context, address string, header http.Header, read func(*http.Response) error) error {
	// This cannot fail, because isWebURL has already accepted the address.
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	req.Header = header
	resp, err := webClient.Do(req)
	if err != nil {
		return fmt.Errorf("%s: %w", req.Host, errors.Unwrap(err))
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%.300s: %.100s", resp.Request.URL.Host, resp.Status)
	}
	return read(resp)
}
