// Package discover implements "muster discover", which keeps checks in step with a source of targets; see docs/discovery.md.
//
// Each round reads the source's checks from the cluster, lets the source add the checks that it wants, and writes the difference
// (round.go). The sources are in kubernetes.go, prometheus.go and nodes.go. They never write.
package discover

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
	"github.com/musterhq/muster/cmd/muster/client/command"
	"github.com/musterhq/muster/cmd/muster/client/object"
	"github.com/musterhq/muster/cmd/muster/server/config"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// source adds checks to a round. After an error, the round changes nothing.
type source func(context.Context, *round) error

// discovery has the settings of one "muster discover", and the little that it remembers between rounds.
type discovery struct {
	command.Options
	name, templateFile, heartbeat string
	hostSuffixes                  []string
	interval, pruneAfter          time.Duration
	maxChecks                     int
	once, dryRun, allowEmpty      bool

	source   source
	template check.Check
	log      *slog.Logger
	// absent has the time since which every round has missed a check or a target. A restart only delays their removal.
	absent map[string]time.Time
	// logged has the start of the latest round that had a note.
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

// withSource adds the flags that all sources have to cmd, and makes it run the source that open returns. An error of open is
// a usage error.
func withSource(env cli.Env, cmd *cobra.Command, open func(args []string) (source, error)) *cobra.Command {
	d := &discovery{Options: command.Options{Env: env}, logged: map[note]time.Time{}}
	f := cmd.Flags()
	f.StringVar(&d.name, "name", "", "name of the source, a DNS label; the names of its checks start with it (required)")
	f.StringVar(&d.templateFile, "template", "", "`file` with a Check without targets, whose settings and labels all checks get")
	f.StringSliceVar(&d.hostSuffixes, "host-suffix", nil, "probe only this `domain` and its subdomains (may be repeated)")
	f.DurationVar(&d.interval, "interval", 30*time.Second, "time between two rounds")
	f.DurationVar(&d.pruneAfter, "prune-after", 5*time.Minute, "time for which a check must be absent before it is deleted")
	f.IntVar(&d.maxChecks, "max-checks", 5000, "change nothing if the source gives more checks")
	f.BoolVar(&d.allowEmpty, "allow-empty", false, "delete checks even if the source is empty")
	f.StringVar(&d.heartbeat, "heartbeat", "", "`URL` that gets a GET after each good round")
	f.BoolVar(&d.once, "once", false, "make one round, which deletes absent checks at once; exit with 1 if it or an object fails")
	f.BoolVar(&d.dryRun, "dry-run", false, "print the manifests of one round, and change nothing")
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
		d.log, err = telemetry.NewLogger(env.Stderr, logging)
		if err := cmp.Or(err, d.readTemplate(), d.checkFlags()); err != nil {
			return cli.Usage(err)
		}
		if d.source, err = open(args); err != nil {
			return cli.Usage(err)
		}
		return d.run(cmd.Context())
	}
	return cmd
}

// checkFlags validates the flags, and gives the host suffixes the form of canonicalHost.
func (d *discovery) checkFlags() error {
	for i, suffix := range d.hostSuffixes {
		t, err := check.ParseTarget("icmp://" + strings.TrimLeft(suffix, "*."))
		if err != nil {
			return fmt.Errorf("--host-suffix %q: want a domain, such as example.com", suffix)
		}
		d.hostSuffixes[i] = canonicalHost(t)
	}
	switch {
	case !isDNSLabel(d.name): // With a dot, the names of two sources could collide.
		return fmt.Errorf("--name %q: required, with up to 63 lower-case letters, digits and '-', such as prod", d.name)
	case d.interval <= 0 || d.maxChecks <= 0:
		return errors.New("--interval and --max-checks must be positive")
	case d.pruneAfter < 0:
		return errors.New("--prune-after must not be negative")
	case d.heartbeat != "" && !isWebURL(d.heartbeat):
		return errors.New("--heartbeat: want a URL with http:// or https://")
	case d.template.Spec.Probe.Secrets() != nil && len(d.hostSuffixes) == 0:
		return errors.New("a template with a Secret needs --host-suffix DOMAIN, because the source chooses the hosts that get the Secret")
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
	text, readErr := object.ReadFile(d.templateFile)
	objects, err := manifest.Decode(text, d.templateFile, manifest.Options{SkipValidation: true})
	if err := cmp.Or(readErr, err); err != nil {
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
	case d.Namespace != cmp.Or(c.Namespace, d.Namespace):
		return fmt.Errorf("--template %s: metadata.namespace does not match -n", d.templateFile)
	}
	return nil
}

// run makes rounds until ctx ends. With --once or --dry-run, it returns the result of the first.
func (d *discovery) run(ctx context.Context) error {
	if d.once || d.dryRun {
		d.pruneAfter = 0
		r := d.newRound()
		err := r.run(ctx)
		return cmp.Or(err, cli.ReportedIf(r.rejected))
	}
	telemetry.NotifySystemdWaiting("for changes of the source", d.log)
	for {
		if err := d.newRound().run(ctx); err != nil && ctx.Err() == nil {
			d.log.Error("round failed", "err", cli.Explain(err))
		}
		if !wake.Sleep(ctx, d.interval) {
			return nil
		}
	}
}

// get sends a GET and passes a response with the status 2xx to read. Its errors lack the URL, which may have a credential.
func get(ctx context.Context, address string, header http.Header, read func(*http.Response) error) error {
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, address, nil) // isWebURL has accepted it.
	req.Header = header
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return fmt.Errorf("%s: %w", req.Host, errors.Unwrap(err))
	}
	defer resp.Body.Close()
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%s: %.100s", req.Host, resp.Status)
	}
	return read(resp)
}
