// Package discovery keeps checks in sync with a source of targets. "muster discover" calls [Run].
// See docs/reference/discovery.md.
//
// It works in rounds (round.go). A round first reads the checks that earlier rounds have stored in
// the cluster. It then asks the source which checks should exist, and writes the difference. The
// sources are in kubernetes.go, prometheus.go and nodes.go. They never write to the cluster.
package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/clientconfig"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

// Config has the settings of [Run]. Errors and logs name each setting by its flag of "muster
// discover".
type Config struct {
	// Name is the name of the source, a DNS label. The names of its checks start with it.
	Name   string
	Source Source
	// Namespace is that of the checks. The default is the template's, then the client config's, and
	// then "default".
	Namespace string
	// TemplateFile has a Check without targets, whose settings and labels all checks get. It may be
	// "".
	TemplateFile string
	// HostSuffixes limits the targets to these domains and their subdomains. It is required if the
	// template has a credential.
	HostSuffixes []string
	// Interval is the pause between two rounds. It must be positive.
	Interval time.Duration
	// PruneAfter is how long an absent check stays, paused, before it is deleted. It must not be
	// negative.
	PruneAfter time.Duration
	// MaxChecks must be positive. A round changes nothing if the source gives more checks.
	MaxChecks int
	// AllowEmpty lets a round delete checks even if the source is empty.
	AllowEmpty bool
	// Heartbeat is a URL that gets a GET after each good round. It may be "".
	Heartbeat string
	// Once makes only one round, which deletes absent checks at once.
	Once bool
	// DryRun is usually nil. Otherwise it gets the manifests of one round, and the cluster stays
	// unchanged.
	DryRun io.Writer
	// Cluster reads an editor's client config. Each round calls it.
	Cluster func() (clientconfig.Context, error)
	Log     *slog.Logger
}

// Source says where the targets come from: [Kubernetes], [Files], [HTTP] or [Nodes].
type Source interface {
	// open validates the source's settings.
	open() (reader, error)
}

// reader finds out which checks should exist, for example by asking Kubernetes. It adds these
// checks to the round, which is one pass of synchronization. If it returns an error, the round
// changes nothing in the cluster.
type reader func(context.Context, *round) error

// ErrRejected means that a single round has finished, but some objects gave no check. The log has
// the reasons.
var ErrRejected = errors.New("some objects of the source were rejected")

// Run updates the checks from the source, and repeats that round until ctx ends. With cfg.Once or
// cfg.DryRun, it returns the result of the first round. A wrong setting gives a
// [validation.SettingError].
func Run(ctx context.Context, cfg Config) error {
	d := &discovery{Config: cfg, logged: map[note]time.Time{}}
	if err := d.prepare(); err != nil {
		return validation.BadSetting(err)
	}
	if d.Once || d.DryRun != nil {
		d.PruneAfter = 0
		r := d.newRound()
		if err := r.run(ctx); err != nil {
			return err
		}
		if r.rejected {
			return ErrRejected
		}
		return nil
	}
	telemetry.NotifySystemdWaiting("for changes of the source", d.Log)
	for {
		if err := d.newRound().run(ctx); err != nil && ctx.Err() == nil {
			d.Log.Error("round failed", "err", apicall.Explain(err))
		}
		if !wake.Sleep(ctx, d.Interval) {
			return nil
		}
	}
}

// discovery has the settings, and the state that stays between rounds.
type discovery struct {
	Config
	source   reader
	template check.Check
	// absent has the stored checks and targets that the source no longer lists. The value is the
	// start time of the first round in which the entry was missing. An entry is removed if the
	// source lists it again, or if a round fails. The map is only in memory, so the wait for
	// --prune-after starts again after a restart.
	absent map[string]time.Time
	// logged has the problems that were already logged, so that they are not logged again in each
	// round. The value is the start time of the latest round in which the problem occurred.
	logged map[note]time.Time
}

// prepare validates the settings, reads the template and opens the source.
func (d *discovery) prepare() (err error) {
	if err := d.readTemplate(); err != nil {
		return err
	}
	if err := d.checkSettings(); err != nil {
		return err
	}
	d.source, err = d.Source.open()
	return err
}

// checkSettings validates the settings. It also normalizes the values of --host-suffix with
// canonicalHost.
func (d *discovery) checkSettings() error {
	d.HostSuffixes = slices.Clone(d.HostSuffixes)
	for i, suffix := range d.HostSuffixes {
		t, err := check.ParseTarget("icmp://" + strings.TrimLeft(suffix, "*."))
		if err != nil {
			return fmt.Errorf("--host-suffix %q: want a domain, such as example.com", suffix)
		}
		d.HostSuffixes[i] = canonicalHost(t)
	}
	switch {
	case !isDNSLabel(d.Name):
		// The name of each check starts with --name and a dot. If --name could contain a dot, two
		// sources could produce the same check name.
		return fmt.Errorf("--name %q: required, with up to 63 lower-case letters, digits and '-', such as prod", d.Name)
	case d.Interval <= 0 || d.MaxChecks <= 0:
		return errors.New("--interval and --max-checks must be positive")
	case d.PruneAfter < 0:
		return errors.New("--prune-after must not be negative")
	case d.Heartbeat != "" && !isWebURL(d.Heartbeat):
		return errors.New("--heartbeat: want a URL with http:// or https://")
	case d.template.Spec.Probe.CarriesCredential() && len(d.HostSuffixes) == 0:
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
	if d.TemplateFile == "" {
		return nil
	}
	text, err := object.ReadFile(d.TemplateFile)
	if err != nil {
		return fmt.Errorf("--template: %w", err)
	}
	objects, err := manifest.Decode(text, d.TemplateFile, manifest.Options{SkipValidation: true})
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
		return fmt.Errorf("--template %s: %s", d.TemplateFile, &wrong[0])
	case !isCheck || len(objects) > 1:
		return fmt.Errorf("--template %s: want one Check", d.TemplateFile)
	case c.Namespace != "" && c.Namespace != d.Namespace:
		return fmt.Errorf("--template %s: metadata.namespace does not match -n", d.TemplateFile)
	}
	return nil
}

// get sends a GET request. If the response has the status 2xx, get passes it to the callback. The
// errors name only the host, because the rest of the URL may contain a credential.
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
