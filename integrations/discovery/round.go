package discovery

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

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/convert"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/reason"
)

const (
	// LabelSource is the label that marks the checks that "muster discover" manages. Its value is
	// the value of --name.
	LabelSource = "muster.dev/source"
	// sourceTimeout limits the total time for reading the source of targets once, including all
	// requests.
	sourceTimeout = 30 * time.Second
	// heartbeatTimeout limits the request to the --heartbeat URL. The limit is needed because the
	// next round waits for that request.
	heartbeatTimeout = 10 * time.Second
	// maxName is the maximum length of an object's name.
	maxName = 253
	// hashDigits is the number of hexadecimal digits that the function hash returns.
	hashDigits = 16
)

// round reads the source once, and updates the stored checks.
//
// During a round, each stored check is in one of three states:
//   - wanted: r.wanted has a check with its name. The round updates the stored check if the two
//     differ.
//   - kept: r.wanted has nil for its name, because its object has a problem. The round only ends
//     its absence.
//   - absent: r.wanted lacks its name. The round pauses it, and deletes it after --prune-after; see
//     absence.go.
type round struct {
	*discovery
	start time.Time
	// clockOffset is the coordinator's time minus the local time. It is rounded, so that each round
	// computes the same end for a pause.
	clockOffset time.Duration
	// wasAbsent has the stored checks and targets that the source did not list in the previous
	// round, with the time since when they are missing. It is the previous round's value of
	// discovery.absent.
	wasAbsent map[string]time.Time
	// stored has the checks that exist in the cluster and belong to this source. The key is the
	// check's name.
	stored map[string]*musterv1.Check
	// wanted has the checks that should exist, by name and with their defaults. A nil value means
	// that the stored check must stay unchanged.
	wanted map[string]*check.Check
	// incomplete is set if the source may have listed only a part of its objects. It contains the
	// reason. The round then deletes and pauses no checks and no targets.
	incomplete note
	// rejected is true if at least one object of the source could not be turned into a stored check
	// because of an error.
	rejected bool
}

func (d *discovery) newRound() *round {
	r := &round{
		discovery: d, start: time.Now(), wasAbsent: d.absent, stored: map[string]*musterv1.Check{}, wanted: map[string]*check.Check{},
	}
	d.absent = map[string]time.Time{}
	return r
}

// run updates the checks from the source, and then sends a request to the --heartbeat URL. Each
// call makes a new connection to the cluster, so a renewed client config takes effect without a
// restart. A dry run only prints the checks, and needs no cluster.
func (r *round) run(ctx context.Context) error {
	if r.DryRun != nil {
		return r.print(ctx)
	}
	if err := r.withClient(func(c *object.Client) error { return r.sync(ctx, c) }); err != nil {
		return err
	}
	// Forget the problems that this round did not have, so that they are logged again if they
	// return.
	maps.DeleteFunc(r.logged, func(_ note, seen time.Time) bool { return seen != r.start })
	if r.Heartbeat == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	if err := get(ctx, r.Heartbeat, http.Header{}, func(*http.Response) error { return nil }); err != nil {
		return errors.New("--heartbeat: " + err.Error())
	}
	return nil
}

// withClient calls f with a new connection to the cluster. The first connection sets the default
// namespace.
func (r *round) withClient(f func(*object.Client) error) error {
	return object.WithClient(r.Cluster, func(c *object.Client) error {
		r.Namespace = cmp.Or(r.Namespace, c.Target.Namespace, "default")
		err := f(c)
		for _, warning := range c.Warnings {
			r.warn("cluster", warning)
		}
		return err
	})
}

// readSource asks the source which checks should exist, and stores them in r.wanted.
func (r *round) readSource(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	switch err := r.source(ctx, r); {
	case errors.Is(err, context.DeadlineExceeded):
		return errors.New("the source timed out: " + err.Error())
	case err == nil && len(r.wanted) > r.MaxChecks:
		return fmt.Errorf("the source gives %d checks, but --max-checks is %d", len(r.wanted), r.MaxChecks)
	default:
		return err
	}
}

func (r *round) print(ctx context.Context) error {
	err := r.readSource(ctx)
	for _, name := range slices.Sorted(maps.Keys(r.wanted)) {
		if check := r.wanted[name]; check != nil && err == nil {
			// Without -n, the namespace stays empty, and "muster apply" chooses it.
			check.Namespace = r.Namespace
			_, err = fmt.Fprint(r.DryRun, convert.CheckYAML(check))
		}
	}
	return err
}

// Adding checks

// origin is an object of a source, such as an Ingress. Each origin gives one check.
type origin struct {
	// name is the name of the check (see checkName). title is the name of the object in the log.
	name, title string
	labels      map[string]string
	targets     []string
	// spec starts as a shallow copy of the template's spec. All origins share the values that its
	// pointers refer to. To change such a value, copy it first.
	spec check.Spec
	// absence pauses those of the targets that the source no longer lists.
	absence check.Absence
}

// checkName returns the name of a check, which is --name and the parts, joined with dots. Only the
// last part may contain dots. Otherwise, two objects could get the same name. If the result is too
// long, its end is replaced by a hash.
func (d *discovery) checkName(parts ...string) string {
	name := d.Name + "." + strings.Join(parts, ".")
	if len(name) <= maxName {
		return name
	}
	return strings.TrimSuffix(name[:maxName-hashDigits-1], ".") + "-" + hash(name)
}

func hash(text string) string { return fmt.Sprintf("%.*x", hashDigits/2, sha256.Sum256([]byte(text))) }

// add builds the check for one object of the source, and adds it to r.wanted. If the new check is
// invalid, add logs the error, and the check in the cluster stays unchanged.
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
		r.warn(o.title, "skipped: it has no URL to probe")
		return
	}
	c.Spec.Probe.KeepOnly(c.Handler())
	r.copyLabels(o.labels, &c.Meta)
	maps.Copy(c.Labels, r.template.Labels)
	c.Labels[LabelSource] = r.Name
	maps.Copy(c.Annotations, r.template.Annotations)
	// "muster pause" writes these annotations to the stored check. An update must keep them, or it
	// would end the pause.
	for key, value := range r.stored[o.name].GetMeta().GetAnnotations() {
		if key == spec.AnnotationPauseUntil || key == spec.AnnotationPauseReason {
			c.Annotations[key] = value
		}
	}
	o.absence.Write(c.Annotations, c.Spec.Targets)
	switch _, wrong := validation.SplitWarnings(kind.Check.Admit(c, manifest.AnyHost)); {
	case wrong != nil:
		r.reject(o, wrong[0].String())
	case r.wanted[o.name] != nil:
		r.reject(o, "another object has the check "+o.name)
	default:
		r.wanted[o.name] = c
	}
}

// copyLabels gives a check the labels of its origin. Like "muster convert", it replaces the
// characters that a label may not have, and keeps the original value in an annotation with the same
// key. The page shows a group by that spelling.
func (r *round) copyLabels(labels map[string]string, to *spec.Meta) {
	// Sort the keys, so that each round has the same result if two keys get the same spelling.
	for _, original := range slices.Sorted(maps.Keys(labels)) {
		if strings.HasPrefix(original, "muster.dev/") {
			continue
		}
		key, value := original, labels[original]
		if validation.CheckLabelKey(key) != "" {
			key = display.LabelText(key)
		}
		if validation.CheckLabelValue(value) != "" {
			value = display.LabelText(value)
		}
		_, inSource := labels[key]
		_, inCheck := to.Labels[key]
		isUsed := inSource || inCheck
		isTaken := key != original && isUsed
		lostValue := value == "" && labels[original] != ""
		isValid := validation.CheckLabelKey(key) == "" && validation.CheckLabelValue(value) == ""
		if isTaken || lostValue || !isValid {
			r.warn("labels", fmt.Sprintf("skipped the label %.100q: it has no valid spelling of its own", original))
			continue
		}
		to.Labels[key] = value
		if value != labels[original] {
			to.Annotations[key] = excerpt.Truncate(labels[original], spec.MaxDisplayName)
		}
	}
}

func canonicalHost(t check.Target) string { return strings.ToLower(strings.TrimSuffix(t.Host, ".")) }

func (d *discovery) allowsHost(host string) bool {
	inDomain := func(suffix string) bool { return strings.HasSuffix("."+host, "."+suffix) }
	return len(d.HostSuffixes) == 0 || slices.ContainsFunc(d.HostSuffixes, inDomain)
}

// keep logs a problem with an object of the source, such as an Ingress. It also prevents the
// deletion of that object's stored check.
func (r *round) keep(o origin, problem string) {
	r.warn(o.title, problem)
	if _, isWanted := r.wanted[o.name]; !isWanted {
		r.wanted[o.name] = nil
	}
}

// reject is like keep, but for an error that a person must fix. With --once or --dry-run, the
// command then fails.
func (r *round) reject(o origin, problem string) {
	r.keep(o, problem)
	r.rejected = true
}

// note describes a problem with an object of the source. The field title is the name of the object
// in the log.
type note struct{ title, problem string }

// warn logs a problem, unless the previous round had it too.
func (r *round) warn(title, problem string) {
	n := note{title, excerpt.Truncate(problem, 500)}
	if r.logged[n].IsZero() {
		r.Log.Warn("object needs attention", "object", n.title, "problem", n.problem)
	}
	r.logged[n] = r.start
}

// Writing

// write is an API call that creates, updates or deletes a check.
type write struct {
	method kind.Verb
	kind.Request
}

// plan returns the writes that make the stored checks match the wanted ones.
//
// Another client may change a check during the round, for example to pause it or to remove the
// source's label. The round must not overwrite that change. So each update and deletion has the
// revision that the round has read, and fails if the check has changed.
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
		switch wanted, isListed := r.wanted[name]; {
		case !isListed:
			writes = append(writes, r.planAbsent(old)...)
		case wanted == nil:
			// The object has a problem, but it exists. So its check must alert, even if the object
			// was absent before.
			writes = append(writes, writeAbsence(old, check.Absence{})...)
		}
	}
	return writes
}

// sync reads the cluster and the source, and writes the difference. If the cluster refuses one
// check, sync continues with the others.
// It stops at any other error, such as a lost connection.
func (r *round) sync(ctx context.Context, c *object.Client) error {
	own := kind.Request{Namespace: r.Namespace, LabelSelector: LabelSource + "=" + r.Name}
	checks, _, err := object.ListAll[*musterv1.Check](ctx, c, kind.Check, own)
	if err != nil {
		return err
	}
	now, err := c.Now(ctx)
	if err != nil {
		return err
	}
	r.clockOffset = time.Until(now).Round(10 * time.Second)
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

// report logs the result of a write. It returns nil if the error concerns only this check.
// Otherwise it returns the error, because the other writes would fail too.
func (r *round) report(w write, warnings []string, err error) error {
	o := origin{name: w.Name, title: "check/" + w.Name}
	switch reason.Of(err) {
	case "ALREADY_EXISTS":
		r.reject(o, "a check with this name exists, and lacks the label "+LabelSource+"="+r.Name)
	case "INVALID", "TOO_LARGE":
		r.reject(o, apicall.Explain(err))
	case "REVISION_CONFLICT", reason.NotFound:
		r.reject(o, "another client has changed it during the round")
	default:
		if err != nil {
			return err
		}
		r.Log.Info("check written", "method", w.method, "check", w.Name)
	}
	for _, warning := range warnings {
		// Most warnings come from the --template file, and are the same for all checks. Use the
		// fixed title "checks" instead of the check's name, so that r.warn logs each warning only
		// once.
		r.warn("checks", warning)
	}
	return nil
}
