package api

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/validation"
	"github.com/musterhq/muster/internal/model/wire"
)

// These constants are the default and the maximum of ListCheckResultsRequest.limit.
const defaultCheckResults, maxCheckResults = 50, 2000

// checks returns the standard API methods for Checks. The status of a check is computed from the
// nodes' probe results, which are kept in memory.
func (a *API) checks() *resource {
	return &resource{
		API: a, kind: kind.Check, warn: a.checkProblems, keepsSpec: a.keepsCheckSpec, beforeWrite: keepPause, afterWrite: warnOfLostHistory,
		withStatus: a.checkWithStatus(0), withStatusSince: a.checkWithStatus,
		statusFamilies: []store.Family{store.CheckStates}, statusInMemory: true, authorize: a.authorizeCheck,
		affected: func(_ *store.View, c store.Change) []spec.ObjectName { return []spec.ObjectName{checks.CheckOf(c.Key)} },
		room:     a.roomForCheck, quota: &a.checkQuota,
	}
}

// roomForCheck counts targets. A push check has one, and must also fit the limit of push checks.
func (a *API) roomForCheck(object spec.Object) (need, left int) {
	c := object.(*check.Check)
	a.deps.Checks.Do(func(t *verdict.Table, _ time.Time) {
		total, _ := t.LenWith(c)
		need = max(0, total-t.Len())
		left = check.MaxClusterTargets - t.Len()
		if becomesPush(t, c) {
			need = 1
			left = min(left, check.MaxPushChecks-t.PushChecks())
		}
	})
	return need, left
}

// becomesPush reports whether a write adds a push check to the cluster.
func becomesPush(t *verdict.Table, c *check.Check) bool {
	old := t.Check(c.Key())
	wasPush := old != nil && old.Spec.Probe.Push != nil
	return c.Spec.Probe.Push != nil && !wasPush
}

// checkWithStatus returns a function for resource.withStatus. The parameter since is the length of
// the period for the uptime in the status.
// That period ends now. 0 selects the default of 30 days.
func (a *API) checkWithStatus(since time.Duration) func(*store.View, spec.Object) kind.Message {
	return func(_ *store.View, object spec.Object) kind.Message {
		c := object.(*check.Check)
		if since == 0 {
			return wire.CheckToProto(c, new(a.deps.Checks.Status(c)))
		}
		targets := slices.DeleteFunc(a.deps.Checks.Targets(c.Key()), func(g *check.TargetStatus) bool { return g.CheckUID != c.UID })
		for _, target := range targets {
			a.setUptime(target, since)
		}
		return wire.CheckToProto(c, new(verdict.Summarize(targets)))
	}
}

// keepsCheckSpec implements resource.keepsSpec. An older version of muster may have stored a check
// whose spec this version refuses. Users can still pause and label such a check, as long as they
// leave its spec unchanged.
func (a *API) keepsCheckSpec(object spec.Object) bool {
	c := object.(*check.Check)
	old, _, exists := store.Get[*check.Check](a.deps.Cache.View(), store.Checks.Key(c.Key()))
	return exists && reflect.DeepEqual(old.Spec, c.Spec)
}

// keepPause keeps a check paused when its manifest is applied again, although the manifest lacks
// the annotations of the pause. To end a pause, a client must read the check and update it. "muster
// apply" does that, but other clients need this rule.
func keepPause(req kind.Request, old, object spec.Object, _ *kind.Response) {
	if was, _ := old.(*check.Check); was != nil && req.AllowMissing && time.Now().Before(was.PausedUntil()) {
		keepAnnotations(old, object, spec.AnnotationPauseUntil, spec.AnnotationPauseReason)
	}
}

// keepAnnotations copies annotations from the old object, unless the new one sets them.
func keepAnnotations(old, object spec.Object, keys ...string) {
	annotations := map[string]string{}
	for _, key := range keys {
		if value, ok := old.ObjectMeta().Annotations[key]; ok {
			annotations[key] = value
		}
	}
	maps.Copy(annotations, object.ObjectMeta().Annotations)
	object.ObjectMeta().Annotations = annotations
}

// warnOfLostHistory warns if an edit removes targets, because that deletes their history. A URL
// that the edit replaces by another keeps its history; see check.Successors.
func warnOfLostHistory(_ kind.Request, old, object spec.Object, resp *kind.Response) {
	if old == nil {
		return
	}
	if warning := lostHistoryOfNodes(old.(*check.Check).Spec.From, object.(*check.Check).Spec.From); warning != "" {
		resp.Warnings = append(resp.Warnings, warning)
	}
	before, after := old.(*check.Check).Spec.Targets, object.(*check.Check).Spec.Targets
	successors := check.Successors(before, after)
	maps.DeleteFunc(successors, func(_, successor string) bool { return successor != "" })
	removed := slices.Sorted(maps.Keys(successors))
	if len(removed) == 0 {
		return
	}
	what := removed[0]
	if len(removed) > 1 {
		what += fmt.Sprintf(" and %d more", len(removed)-1)
	}
	resp.Warnings = append(resp.Warnings,
		"spec.targets: this edit deletes the history of "+what+"; an edit that replaces only one URL by another keeps it")
}

// lostHistoryOfNodes returns a warning if an edit of the field "from" can remove targets, and
// otherwise "".
func lostHistoryOfNodes(before, after check.From) string {
	narrower := !spec.Selector{Labels: after.NodeSelector}.Matches(before.NodeSelector)
	switch {
	case before.EachNode != after.EachNode:
		return "spec.from.eachNode: this edit deletes the history of all targets"
	case after.EachNode && narrower:
		return "spec.from.nodeSelector: this edit deletes the history of each node that no longer matches"
	}
	return ""
}

// checkProblems validates a check against the other objects in the cluster, and returns errors and
// warnings.
func (a *API) checkProblems(object spec.Object) (problems []validation.FieldError) {
	c := object.(*check.Check)
	warn := func(path, message string) {
		problems = append(problems, validation.FieldError{Path: path, Warning: true, Message: message})
	}
	push := c.Spec.Probe.Push
	if push != nil && a.cfg.Addresses["ping"] == "" {
		warn("spec.push", `the leading coordinator receives no pings: set "ping-listen" in each coordinator's settings, or pass --ping-listen`)
	}
	a.deps.Checks.Do(func(t *verdict.Table, _ time.Time) {
		if total, grows := t.LenWith(c); total > check.MaxClusterTargets && grows {
			message := fmt.Sprintf("the cluster would have %d targets, at most %d", total, check.MaxClusterTargets)
			if c.Spec.From.EachNode {
				message += ": with from.eachNode, each URL counts once for each selected node"
			}
			problems = append(problems, validation.FieldError{Path: "spec.targets", Kind: validation.Forbidden, Message: message})
		}
		if becomesPush(t, c) && t.PushChecks() >= check.MaxPushChecks {
			message := fmt.Sprintf("a cluster has at most %d push checks", check.MaxPushChecks)
			problems = append(problems, validation.FieldError{Path: "spec.push", Kind: validation.Forbidden, Message: message})
		}
		// Follow the chain of dependencies, to find a cycle or a missing check.
		for name, seen := c.Spec.DependsOn, map[string]bool{}; name != "" && !seen[name]; {
			next := t.Check(spec.ObjectName{Namespace: c.Namespace, Name: name})
			if name == c.Name {
				message := "checks must not depend on each other in a cycle"
				problems = append(problems, validation.FieldError{
					Path: "spec.dependsOn", Kind: validation.Invalid, Value: c.Spec.DependsOn, Message: message,
				})
			} else if next == nil && name == c.Spec.DependsOn {
				message := "the check " + name + " does not exist, so the field has no effect yet"
				problems = append(problems, missingObject("spec.dependsOn", kind.Check, name, message))
			}
			seen[name] = true
			if next != nil && name != c.Name {
				name = next.Spec.DependsOn
			}
		}
	})
	for _, service := range a.servicesWithoutEndpoints(c) {
		warn("spec.from.eachNode", "no Service follows such a check, so the Service "+service+" has no endpoints")
	}
	for _, message := range a.receiverWarnings(c) {
		warn("spec.receivers", message)
	}
	for _, name := range c.Spec.Probe.Secrets() {
		if a.deps.Cache.View().Lookup(store.Key{Family: store.Secrets, Namespace: c.Namespace, Name: name}) == nil {
			message := "the Secret " + name + " does not exist, so the check stays Unknown until it does"
			problems = append(problems, missingObject("spec", kind.Secret, name, message))
		} else if push != nil && checks.TokenOf(a.deps.Cache.View(), c) == "" {
			warn("spec.push.secretName", push.WhyNoToken())
		}
	}
	return append(problems, a.olderCoordinators(c)...)
}

// olderCoordinators refuses a new spec with a setting that a coordinator would lose once it leads.
// The version of a silent coordinator is unknown. It gives only a warning, because a dead machine
// must not block edits.
func (a *API) olderCoordinators(c *check.Check) (problems validation.List) {
	setting, isNew := c.NewestSetting()
	if !isNew || a.deps.Capabilities == nil || a.keepsCheckSpec(c) {
		return nil
	}
	for _, peer := range a.deps.Capabilities() {
		switch {
		case !peer.Answered:
			problems.Warn(setting.Path, "the coordinator "+peer.Name+" has not reported its version, and an older one would ignore this setting")
		case peer.Capability < setting.Capability:
			problems.Add(setting.Path, validation.Forbidden, nil, "the coordinator "+peer.Name+" would ignore this setting: upgrade it first")
		}
	}
	return problems
}

// servicesWithoutEndpoints returns the names of the Services whose annotation names a check, if
// that check has eachNode.
func (a *API) servicesWithoutEndpoints(c *check.Check) (names []string) {
	if !c.Spec.From.EachNode {
		return nil
	}
	for service := range store.AllOf[*spec.Service](a.deps.Cache.View(), store.Services) {
		if service.Namespace == c.Namespace && service.Annotations[spec.AnnotationCheck] == c.Name {
			names = append(names, service.Name)
		}
	}
	return names
}

// missingObject returns a warning that a field refers to an object that does not exist.
func missingObject(path string, k *kind.Kind, name, message string) validation.FieldError {
	return validation.FieldError{Path: path, Warning: true, Message: message, MissingKind: k.Name, MissingName: name}
}

// checkWarning is for a Service that takes its endpoints from a check. It warns if the check is
// missing, or has targets that can't be endpoints.
func (a *API) checkWarning(service *spec.Service) []validation.FieldError {
	name := service.Annotations[spec.AnnotationCheck]
	path := "metadata.annotations[" + spec.AnnotationCheck + "]"
	c, _, ok := store.Get[*check.Check](a.deps.Cache.View(), store.Key{Family: store.Checks, Namespace: service.Namespace, Name: name})
	s := service.Spec
	// The call of Accepts below needs the Service's cluster IP. A new Service has none yet, so use
	// an address from the range of cluster IPs.
	s.ClusterIP = cmp.Or(s.ClusterIP, a.cfg.ServiceCIDR.Addr().String())
	refused := func(url string) bool {
		// The error is ignored, because the targets of a stored check are valid.
		t, _ := check.ParseTarget(url)
		ip, _ := netip.ParseAddr(t.Host)
		return !s.Accepts(ip)
	}
	switch {
	case name != "" && !ok:
		message := "the check " + name + " does not exist, so the Service has no endpoints yet"
		return []validation.FieldError{missingObject(path, kind.Check, name, message)}
	case ok && c.Spec.From.EachNode:
		message := "the check " + name + " has from.eachNode, and no Service follows such a check, so the Service has no endpoints"
		return []validation.FieldError{{Path: path, Warning: true, Message: message}}
	case ok && slices.ContainsFunc(c.Spec.Targets, refused):
		message := "only targets with an ordinary IPv4 address become endpoints, and the check " + name + " has others"
		return []validation.FieldError{{Path: path, Warning: true, Message: message}}
	}
	return nil
}

type checkService struct {
	musterv1.UnimplementedCheckServiceServer
	*API
}

// targetRequest is a request that names a check, and perhaps one of its targets.
type targetRequest interface {
	GetNamespace() string
	GetName() string
	GetTarget() string
}

// lookupTarget checks that the check and the target of a request exist.
func (s *checkService) lookupTarget(req targetRequest) (verdict.TargetID, *check.Check, error) {
	name, err := objectName(req.GetNamespace(), req.GetName())
	if err != nil {
		return verdict.TargetID{}, nil, err
	}
	c, _, ok := store.Get[*check.Check](s.deps.Cache.View(), s.checks().key(name))
	switch id := (verdict.TargetID{Check: name, URL: req.GetTarget()}); {
	case !ok:
		return id, nil, notFound("check", name)
	case id.URL != "" && !slices.Contains(c.Spec.Targets, id.URL):
		return id, nil, fmt.Errorf("target %q of check %s: %w", id.URL, name, store.ErrNotFound)
	default:
		return id, c, nil
	}
}

func (s *checkService) ListCheckResults(
	_ context.Context, req *musterv1.ListCheckResultsRequest,
) (*musterv1.ListCheckResultsResponse, error) {
	id, _, err := s.lookupTarget(req)
	if err != nil {
		return nil, err
	}
	id.Node = req.GetNode()
	limit := cmp.Or(int(req.GetLimit()), defaultCheckResults)
	if limit < 0 || limit > maxCheckResults {
		return nil, invalid("limit", fmt.Sprintf("%d, must be 0 to %d", limit, maxCheckResults))
	}
	var results []check.Result
	s.deps.Checks.Do(func(t *verdict.Table, _ time.Time) { results = t.Results(id, limit) })
	return &musterv1.ListCheckResultsResponse{Results: wire.CheckResultsToProto(results)}, nil
}

func (s *checkService) WatchCheckResults(
	req *musterv1.WatchCheckResultsRequest, stream musterv1.CheckService_WatchCheckResultsServer,
) error {
	id, _, err := s.lookupTarget(req)
	if err != nil {
		return err
	}
	return s.deps.Checks.Tail(stream.Context(), id, func(results []check.Result, dropped uint64) error {
		return stream.Send(&musterv1.WatchCheckResultsResponse{Results: wire.CheckResultsToProto(results), Dropped: dropped})
	})
}

// checkToRun returns the check for a request. The request either has the name of a stored check, or
// contains a whole check.
func (s *checkService) checkToRun(req *musterv1.RunCheckRequest) (*check.Check, error) {
	if (req.GetCheck() == nil) == (req.GetName() == "") {
		return nil, invalid("check", "exactly one of check and name is required")
	}
	if req.GetCheck() == nil {
		_, c, err := s.lookupTarget(&musterv1.ListCheckResultsRequest{Namespace: req.GetNamespace(), Name: req.GetName()})
		return c, err
	}
	object, _, err := s.checks().admit(req.GetCheck())
	c, _ := object.(*check.Check)
	return c, err
}

func (s *checkService) RunCheck(ctx context.Context, req *musterv1.RunCheckRequest) (*musterv1.RunCheckResponse, error) {
	check, err := s.checkToRun(req)
	if err != nil {
		return nil, err
	}
	if err := s.authorizeRun(ctx, req, check); err != nil {
		return nil, err
	}
	switch n := len(check.Spec.Targets); {
	case check.Spec.Probe.Push != nil:
		return nil, invalid("check.spec.targets", "no node probes a push:// target, so it can't be tried")
	case n > checks.MaxTrialTargets && req.GetCheck() != nil:
		return nil, invalid("check.spec.targets", fmt.Sprintf("%d, at most %d can be tried", n, checks.MaxTrialTargets))
	case n > checks.MaxTrialTargets && req.GetTrace():
		return nil, invalid("trace", fmt.Sprintf("the check has %d targets, and at most %d can be traced at once", n, checks.MaxTrialTargets))
	}
	results, err := s.deps.Checks.Try(ctx, check, checks.TryOptions{AllNodes: req.GetAllNodes(), Trace: req.GetTrace()})
	return &musterv1.RunCheckResponse{Results: wire.CheckResultsToProto(results)}, err
}

func (s *checkService) PingCheck(ctx context.Context, req *musterv1.PingCheckRequest) (*musterv1.PingCheckResponse, error) {
	switch {
	case req.GetSignal() < musterv1.PingSignal_PING_SIGNAL_SUCCESS || req.GetSignal() > musterv1.PingSignal_PING_SIGNAL_REFUSED:
		return nil, invalid("signal", "required")
	case req.GetExitCode() < 0 || req.GetExitCode() > 255:
		return nil, invalid("exit_code", "must be 0 to 255")
	case req.GetAge().AsDuration() < 0:
		return nil, invalid("age", "must not be negative")
	case req.GetDroppedAge() != nil && req.GetDroppedAge().AsDuration() < req.GetAge().AsDuration():
		return nil, invalid("dropped_age", "must not be less than age")
	}
	return &musterv1.PingCheckResponse{}, s.deps.Checks.Ping(ctx, req)
}
