package discover

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/cmd/muster/client/convert"
	"github.com/musterhq/muster/cmd/muster/client/object"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/reason"
)

const (
	// labelSource marks the checks of a source. Its value is --name.
	labelSource = "muster.dev/source"
	// sourceTimeout limits all requests of a round to its source.
	sourceTimeout = 30 * time.Second
	// heartbeatTimeout limits how long a heartbeat delays the next round.
	heartbeatTimeout = 10 * time.Second
	// maxName is the longest name of an object, and hashDigits the length of a result of hash.
	maxName, hashDigits = 253, 16
)

// round is one pass over the source.
type round struct {
	*discovery
	start time.Time
	// wasAbsent is the previous round's value of absent.
	wasAbsent map[string]time.Time
	// stored has the source's checks in the cluster, by name.
	stored map[string]*musterv1.Check
	// wanted has the checks that should exist, with their defaults. nil keeps a stored check as it is.
	wanted map[string]*check.Check
	// doubt, if set, is why the source may be incomplete. The round then removes nothing.
	doubt note
	// rejected is true if an object had an error.
	rejected bool
}

func (d *discovery) newRound() *round {
	r := &round{
		discovery: d, start: time.Now(), wasAbsent: d.absent, stored: map[string]*musterv1.Check{}, wanted: map[string]*check.Check{},
	}
	d.absent = map[string]time.Time{}
	return r
}

// run connects for each round, so a renewed client config needs no restart. A dry run needs no cluster.
func (r *round) run(ctx context.Context) error {
	if r.dryRun {
		return r.print(ctx)
	}
	if err := r.WithClient(ctx, r.sync); err != nil {
		return err
	}
	maps.DeleteFunc(r.logged, func(_ note, seen time.Time) bool { return seen != r.start })
	if r.heartbeat == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	if err := get(ctx, r.heartbeat, http.Header{}, func(*http.Response) error { return nil }); err != nil {
		return errors.New("--heartbeat: " + err.Error())
	}
	return nil
}

// readSource fills r.wanted.
func (r *round) readSource(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	switch err := r.source(ctx, r); {
	case errors.Is(err, context.DeadlineExceeded):
		return errors.New("the source timed out: " + err.Error())
	case err == nil && len(r.wanted) > r.maxChecks:
		return fmt.Errorf("the source gives %d checks, but --max-checks is %d", len(r.wanted), r.maxChecks)
	default:
		return err
	}
}

func (r *round) print(ctx context.Context) error {
	err := r.readSource(ctx)
	for _, name := range slices.Sorted(maps.Keys(r.wanted)) {
		if check := r.wanted[name]; check != nil && err == nil {
			check.Namespace = r.Namespace // Without -n, "muster apply" chooses it.
			_, err = fmt.Fprint(r.Env.Stdout, convert.CheckYAML(check))
		}
	}
	return err
}

// Adding checks

// origin is an object of a source, which gives one check.
type origin struct {
	// name is the check's, from checkName. title names the object in the log.
	name, title string
	labels      map[string]string
	targets     []string
	// spec starts as a copy of the template's. Its pointers are shared, so replace their values instead of changing them.
	spec check.Spec
}

// checkName returns the name of the check for an object. The parts before the last must have no dots.
func (d *discovery) checkName(parts ...string) string {
	name := d.name + "." + strings.Join(parts, ".")
	if len(name) <= maxName {
		return name
	}
	return strings.TrimSuffix(name[:maxName-hashDigits-1], ".") + "-" + hash(name)
}

func hash(text string) string { return fmt.Sprintf("%.*x", hashDigits/2, sha256.Sum256([]byte(text))) }

// add makes the round want the check of an origin. If that check is invalid, the stored one stays.
func (r *round) add(o origin) {
	c := &check.Check{Spec: o.spec, Meta: spec.Meta{
		Namespace: r.Namespace, Name: o.name, Labels: map[string]string{}, Annotations: map[string]string{},
	}}
	slices.Sort(o.targets)
	for _, target := range slices.Compact(o.targets) {
		if t, err := check.ParseTarget(target); err == nil && !r.allowsHost(canonicalHost(t)) {
			r.warn(o.title, "skipped the host "+t.Host+": it is outside --host-suffix")
		} else {
			c.Spec.Targets = append(c.Spec.Targets, target)
		}
	}
	if c.Spec.Targets == nil {
		r.warn(o.title, "skipped: it has no host to probe")
		return
	}
	c.Spec.Probe.KeepOnly(c.Handler())
	for key, value := range o.labels {
		if problem := cmp.Or(validation.CheckLabelKey(key), validation.CheckLabelValue(value)); problem != "" {
			r.warn("labels", fmt.Sprintf("skipped the label %.100q: %s", key, problem))
		} else if !strings.HasPrefix(key, "muster.dev/") {
			c.Labels[key] = value
		}
	}
	maps.Copy(c.Labels, r.template.Labels)
	c.Labels[labelSource] = r.name
	maps.Copy(c.Annotations, r.template.Annotations)
	for key, value := range r.stored[o.name].GetMeta().GetAnnotations() {
		if key == spec.AnnotationPauseUntil || key == spec.AnnotationPauseReason {
			c.Annotations[key] = value
		}
	}
	switch _, wrong := validation.SplitWarnings(kind.Check.Admit(c, manifest.AnyHost)); {
	case wrong != nil:
		r.reject(o, wrong[0].String())
	case r.wanted[o.name] != nil:
		r.reject(o, "another object has the check "+o.name)
	default:
		r.wanted[o.name] = c
	}
}

func canonicalHost(t check.Target) string { return strings.ToLower(strings.TrimSuffix(t.Host, ".")) }

func (d *discovery) allowsHost(host string) bool {
	inDomain := func(suffix string) bool { return strings.HasSuffix("."+host, "."+suffix) }
	return len(d.hostSuffixes) == 0 || slices.ContainsFunc(d.hostSuffixes, inDomain)
}

// keep logs a problem of an origin, and keeps its check from being deleted.
func (r *round) keep(o origin, problem string) {
	r.warn(o.title, problem)
	r.wanted[o.name] = cmp.Or(r.wanted[o.name], nil)
}

// reject is like keep, for an error that a person must fix.
func (r *round) reject(o origin, problem string) {
	r.keep(o, problem)
	r.rejected = true
}

// note is a problem of an object.
type note struct{ title, problem string }

// warn logs a problem, unless the previous round had it too.
func (r *round) warn(title, problem string) {
	n := note{title, excerpt.Truncate(problem, 500)}
	if r.logged[n].IsZero() {
		r.log.Warn("object needs attention", "object", n.title, "problem", n.problem)
	}
	r.logged[n] = r.start
}

// Removing and writing

// listed tells the round how many objects a list has. A wrong selector or namespace also gives an empty list.
func (r *round) listed(title string, objects int) {
	if objects == 0 && !r.allowEmpty {
		r.doubt = note{title, "the list is empty, so nothing is removed without --allow-empty"}
	}
}

// isGone records that the source lacks something, and reports whether all rounds have lacked it for the given time.
func (r *round) isGone(key string, after time.Duration) bool {
	if r.doubt.problem != "" {
		r.warn(r.doubt.title, r.doubt.problem)
		return false
	}
	r.absent[key] = cmp.Or(r.wasAbsent[key], r.start)
	return r.start.Sub(r.absent[key]) >= after
}

// write is a call that changes a check.
type write struct {
	method kind.Verb
	kind.Request
}

// plan returns the writes that make the stored checks match the wanted ones. Each fails if another client has written that check since
// the round read it. So a check that has lost its label, or has got a pause, is safe.
func (r *round) plan() (writes []write) {
	for _, name := range slices.Sorted(maps.Keys(r.wanted)) {
		if r.wanted[name] == nil {
			continue
		}
		check, old := kind.Check.ToProto(r.wanted[name]).(*musterv1.Check), r.stored[name]
		request := kind.Request{Name: name, Object: check}
		switch {
		case old == nil:
			writes = append(writes, write{kind.Create, request})
		case !proto.Equal(check.Spec, old.Spec), !maps.Equal(check.Meta.Labels, old.Meta.Labels),
			!maps.Equal(check.Meta.Annotations, old.Meta.Annotations):
			check.Meta.Uid, check.Meta.Revision = old.Meta.Uid, old.Meta.Revision
			writes = append(writes, write{kind.Update, request})
		}
	}
	for name, old := range r.stored {
		if _, isWanted := r.wanted[name]; !isWanted && r.isGone(name, r.pruneAfter) {
			request := kind.Request{Namespace: r.Namespace, Name: name, UID: old.Meta.Uid, Revision: old.Meta.Revision}
			writes = append(writes, write{kind.Delete, request})
		}
	}
	return writes
}

// sync reads the cluster and the source, and writes the difference. It stops at the first error that is not about one check.
func (r *round) sync(ctx context.Context, c *object.Client) error {
	own := kind.Request{Namespace: r.Namespace, LabelSelector: labelSource + "=" + r.name}
	checks, _, err := object.ListAll[*musterv1.Check](ctx, c, kind.Check, own)
	if err != nil {
		return err
	}
	for _, check := range checks {
		r.stored[check.Meta.Name] = check
	}
	if err := r.readSource(ctx); err != nil {
		return err
	}
	writes := r.plan()
	warnings := make([][]string, len(writes))
	object.InOrder(len(writes), object.MaxConcurrentWrites, func(i int) error {
		response, err := kind.Check.Call(ctx, c, writes[i].method, writes[i].Request)
		warnings[i] = response.Warnings
		return err
	}, func(i int, writeErr error) bool {
		err = r.report(writes[i], warnings[i], writeErr)
		return err == nil
	})
	return err
}

// report logs the result of a write. It returns the error if the other writes would fail too.
func (r *round) report(w write, warnings []string, err error) error {
	o := origin{name: w.Name, title: "check/" + w.Name}
	switch reason.Of(err) {
	case "ALREADY_EXISTS":
		r.reject(o, "a check with this name exists, and lacks the label "+labelSource+"="+r.name)
	case "INVALID", "TOO_LARGE":
		r.reject(o, cli.Explain(err))
	case "REVISION_CONFLICT", reason.NotFound:
		r.reject(o, "another client has changed it during the round")
	default:
		if err != nil {
			return err
		}
		r.log.Info("check written", "method", w.method, "check", w.Name)
	}
	for _, warning := range warnings {
		r.warn("checks", warning) // Most come from the template, and are the same for all checks.
	}
	return nil
}
