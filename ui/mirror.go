package ui

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/ui/health"
)

const (
	// contactInterval is the time between two calls of ListCoordinators. These calls show whether
	// the cluster answers, and which coordinator leads.
	contactInterval = 400 * time.Millisecond
	// contactTimeout limits one call of ListCoordinators or GetPodDiagnosis. It is longer than an
	// ordinary election of a leader.
	contactTimeout = 3 * time.Second
	// listTimeout limits one poll of the status, alerts, notices, outages, troubles or uptime.
	listTimeout = time.Minute
	// usageInterval is the time between two polls of the usage of nodes. Their agents measure it as
	// often.
	usageInterval = 15 * time.Second
	// uptimeInterval is the shortest time between two reads of all targets.
	uptimeInterval = 5 * time.Second
	// buildInterval is the shortest time between two snapshots.
	buildInterval = 100 * time.Millisecond
	// maxExplained limits the number of pods for which the mirror keeps a diagnosis (the result of
	// "muster why").
	// diagnosisAge is the age at which the mirror requests a diagnosis again.
	maxExplained, diagnosisAge = 50, 10 * time.Second
	// maxOutages is how many of the newest outages the mirror keeps. outageAge is how far into the
	// past the mirror looks for them.
	maxOutages, outageAge = 2000, 30 * day
	// contactSource is the name of the poll that calls ListCoordinators. If this poll fails, the
	// cluster counts as unreachable.
	contactSource = "coordinators"
)

var errConnecting = errors.New("connecting")

// mirror keeps a copy of the cluster's state, and publishes it as snapshots. It makes the same
// calls however many pages are open. While no page is open, it rests: it makes no calls, and keeps
// its last copy (rest.go).
//
// The state comes from several sources. A source is a watch or a poll that runs in its own
// goroutine, and has a name.
type mirror struct {
	client  *client.Client
	cfg     *Config
	log     *slog.Logger
	changed chan struct{}
	current atomic.Pointer[snapshot]
	clock   clusterClock
	// due ends the pause of the polls whose results an action changes. The key is the name of the
	// source.
	due map[string]chan struct{}
	// targetsRead is when all targets were last read. While the mirror runs, only pollUptime uses
	// it.
	targetsRead time.Time

	mu sync.Mutex
	copied
	// changes has the objects that the current snapshot lacks, and nil for each deleted one.
	changes objects
	// startOver is true if the next snapshot must take nothing from the current one.
	startOver bool
}

// objects has the objects of each watch by their keys.
type objects struct {
	checks      map[string]*musterv1.Check
	targets     map[string]*musterv1.CheckTarget
	nodes       map[string]*musterv1.Node
	pods        map[string]*musterv1.Pod
	deployments map[string]*musterv1.Deployment
	jobs        map[string]*musterv1.Job
}

// copied is the mirror's copy of the cluster's state. Snapshots point to the same proto messages,
// so a message is never modified. An update replaces the message. Each field of a poll
// has one writer, which may read it without the lock.
type copied struct {
	objects
	diagnoses    map[string]diagnosis       // by the pod's UID
	usages       map[string]*musterv1.Usage // by the node's name
	coordinators *musterv1.ListCoordinatorsResponse
	status       *musterv1.GetStatusResponse
	failovers    *musterv1.ListFailoversResponse
	alerts       alertList
	notices      []*musterv1.Notice
	outages      outageList
	troubles     troubleList

	// behind has an entry for each source (a watch or a poll) that is out of date. The key is the
	// source's name, and the value is the cause. contact is the last time at which all sources were
	// up to date, or zero.
	behind  map[string]error
	contact time.Time
	// graceEnd is the time until which the public page hides that a source is out of date. It is
	// zero after a rest.
	graceEnd time.Time
}

// alertList has the firing alerts and the silences. If they can't be listed, only the view of
// alerts shows the error. The other views do not become stale.
type alertList struct {
	Alerts      []*musterv1.Alert
	Silences    []*musterv1.Silence
	AlertsError error
}

// outageList has the newest outages of the last 30 days.
type outageList struct {
	outages []*musterv1.Outage
	// Omitted has a sentence for each reason why outages are missing.
	Omitted []string
}

// diagnosis is the summary of "muster why" for a pod. It is valid only while the pod has
// the status in the field word, such as "CrashLoopBackOff".
type diagnosis struct {
	word, summary string
	time          time.Time
}

func newMirror(c *client.Client, cfg *Config, log *slog.Logger) *mirror {
	m := &mirror{client: c, cfg: cfg, log: log, changed: make(chan struct{}, 1)}
	m.due = map[string]chan struct{}{"alerts": make(chan struct{}, 1), "notices": make(chan struct{}, 1)}
	m.rest()
	return m
}

// rest marks the copy as out of date, and publishes it. The page shows that copy if the next run
// can't reach the cluster.
// Call rest only while run is not running.
func (m *mirror) rest() {
	m.update(func() {
		m.behind = map[string]error{contactSource: errConnecting}
		m.graceEnd = time.Time{}
		// The next run replaces these only step by step. Their old values would look current until
		// then.
		m.diagnoses = nil
		m.startOver = true
	})
	m.current.Store(m.snapshot())
}

// run follows the cluster until ctx ends. For the public page, it reads only the selected checks.
// It calls loaded after each snapshot that is worth showing to a waiting viewer.
func (m *mirror) run(ctx context.Context, loaded func()) {
	var group sync.WaitGroup
	defer group.Wait()
	start := func(name string, source func(ctx context.Context, name string) (time.Duration, error)) {
		m.report(name, errConnecting)
		group.Go(func() {
			for ctx.Err() == nil {
				pause, err := source(ctx, name)
				if ctx.Err() != nil {
					return
				}
				m.report(name, err)
				if err != nil {
					pause = contactInterval
				}
				wake.WaitAtMost(ctx, m.due[name], pause)
			}
		})
	}
	checks := &musterv1.CheckFilter{Namespace: m.cfg.Namespace, LabelSelector: m.cfg.Selector}
	start("checks", follow(m, &m.checks, &m.changes.checks, &musterv1.WatchChecksRequest{Filter: checks}, objectKey))
	targets := &musterv1.WatchCheckTargetsRequest{Filter: m.targetFilter(), IncludeDays: true}
	m.targetsRead = time.Now() // the watch begins with all targets
	start("targets", follow(m, &m.targets, &m.changes.targets, targets, targetKey))
	start("clock", m.pollClock)
	start("uptime", m.pollUptime)
	start("outages", m.pollOutages)
	start("notices", m.pollNotices)
	if !m.cfg.Public {
		start("nodes", follow(m, &m.nodes, &m.changes.nodes, &musterv1.WatchNodesRequest{}, objectKey))
		start("pods", follow(m, &m.pods, &m.changes.pods, &musterv1.WatchPodsRequest{}, objectKey))
		start("deployments", follow(m, &m.deployments, &m.changes.deployments, &musterv1.WatchDeploymentsRequest{}, objectKey))
		start("jobs", follow(m, &m.jobs, &m.changes.jobs, &musterv1.WatchJobsRequest{}, objectKey))
		start("status", m.pollStatus)
		start("alerts", m.pollAlerts)
		start("troubles", m.pollTroubles)
		start("usages", m.pollUsages)
		group.Go(func() { m.diagnose(ctx) })
	}
	start(contactSource, m.pollCoordinators)

	for ctx.Err() == nil {
		began := time.Now()
		s := m.snapshot()
		m.logChanges(m.current.Swap(s), s)
		// The team learns of an outage at once. Public visitors keep waiting, because the cause may
		// be a short change of the leader.
		showsOutage := s.Unreachable && !m.cfg.Public
		if s.Stale == nil || showsOutage {
			loaded()
		}
		wake.Sleep(ctx, min(max(buildInterval, 5*time.Since(began)), 5*buildInterval))
		// Build a new snapshot at least every 2 s even without a change, because some states depend
		// on the current time.
		wake.WaitAtMost(ctx, m.changed, 2*time.Second)
	}
}

func (m *mirror) logChanges(was, now *snapshot) {
	switch {
	case now.Unreachable && !was.Unreachable:
		m.log.Warn("cannot reach the coordinator", "err", now.Stale)
	case was.Unreachable && !now.Unreachable:
		m.log.Info("the coordinator answers again")
	}
	if m.cfg.Public && was.Contact.IsZero() && !now.Contact.IsZero() && len(now.Checks) == 0 {
		m.log.Warn("no check matches the selector", "selector", m.cfg.Selector)
	}
}

// snapshot builds the next snapshot. The caller must make it the current one.
func (m *mirror) snapshot() *snapshot {
	m.mu.Lock()
	defer m.mu.Unlock()
	changes := m.changes
	m.changes = objects{}
	last := m.current.Load()
	now := m.clock.now()
	// Round removes the monotonic reading, which would hide a step of the local clock.
	if m.startOver || now.Round(0).Before(last.Time) {
		m.startOver = false
		return newSnapshot(&m.copied, m.cfg.Public, now)
	}
	return nextSnapshot(last.tables, &m.copied, changes, m.cfg.Public, now)
}

// update changes the state, and asks for a new snapshot.
func (m *mirror) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
	wake.Notify(m.changed)
}

// report records the state of a source (a watch or a poll). A nil error means that the source is up
// to date.
func (m *mirror) report(source string, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.behind[source] != nil || err != nil {
		wake.Notify(m.changed)
	}
	m.behind[source] = err
	if err == nil {
		delete(m.behind, source)
	}
	if len(m.behind) == 0 {
		m.contact = m.clock.now()
		m.graceEnd = m.contact.Add(publicGrace)
	}
}

func objectKey[T interface{ GetMeta() *musterv1.ObjectMeta }](object T) string {
	return key(object.GetMeta().GetNamespace(), object.GetMeta().GetName(), "")
}

func targetKey(t *musterv1.CheckTarget) string {
	return key(t.GetNamespace(), t.GetCheck(), display.Target(t))
}

// checkKey returns the key of a target's check. The keys of all its targets begin with it.
func checkKey(t *musterv1.CheckTarget) string { return key(t.GetNamespace(), t.GetCheck(), "") }

// key returns the map key of an object, or of a target of a check. The key is unambiguous, because
// only its last part can contain a space.
func key(namespace, name, target string) string { return namespace + " " + name + " " + target }

// follow returns a function that runs a watch, and keeps the map *into equal to the watched
// objects. It adds each change to *changes. That function returns only if an error ends the watch.
// A lost connection does not end the watch.
func follow[T message](
	m *mirror, into, changes *map[string]T, req proto.Message, key func(T) string,
) func(context.Context, string) (time.Duration, error) {
	return func(ctx context.Context, name string) (time.Duration, error) {
		// listed collects the first list, which replaces the old objects at once. Then it is nil.
		listed := map[string]T{}
		for event, err := range client.Watch[T](ctx, m.client, req) {
			switch {
			case err != nil:
				return 0, err
			case event.Type == client.Disconnected:
				m.report(name, event.Err)
			case event.Type == client.Synced:
				if listed != nil {
					m.update(func() {
						*into = listed
						m.startOver = true
					})
					listed = nil
				}
				m.report(name, nil)
			case listed != nil:
				listed[key(event.Object)] = event.Object
			case event.Type == client.Deleted:
				var deleted T
				m.update(func() { setObject(*into, changes, key(event.Object), deleted) })
			default:
				m.update(func() { setObject(*into, changes, key(event.Object), event.Object) })
			}
		}
		return 0, ctx.Err()
	}
}

// message is a pointer to a proto message.
type message interface {
	comparable
	proto.Message
}

// setObject stores an object, or deletes the key if the object is nil. It records that in *changes.
func setObject[T message](all map[string]T, changes *map[string]T, key string, object T) {
	var deleted T
	if object == deleted {
		delete(all, key)
	} else {
		all[key] = object
	}
	if *changes == nil {
		*changes = map[string]T{}
	}
	(*changes)[key] = object
}

func sameMessages[T proto.Message](a, b []T) bool {
	return slices.EqualFunc(a, b, func(x, y T) bool { return proto.Equal(x, y) })
}

// store keeps the response of a poll, if it differs from the last one.
func store[T proto.Message](m *mirror, into *T, response T) {
	if !proto.Equal(*into, response) {
		m.update(func() { *into = response })
	}
}

func (m *mirror) targetFilter() *musterv1.CheckTargetFilter {
	return &musterv1.CheckTargetFilter{Namespace: m.cfg.Namespace, LabelSelector: m.cfg.Selector}
}

func (m *mirror) pollCoordinators(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, contactTimeout)
	defer cancel()
	r, err := m.client.Coordinators.ListCoordinators(ctx, &musterv1.ListCoordinatorsRequest{})
	if err == nil {
		store(m, &m.coordinators, r)
	}
	return contactInterval, err
}

func (m *mirror) pollClock(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, contactTimeout)
	defer cancel()
	return clockInterval, m.clock.adjust(ctx, m.client)
}

// pollStatus reads the warnings, receivers and failovers, and returns the pause until the next
// poll. The coordinator counts all pods to answer, so the pause grows with the number of pods.
func (m *mirror) pollStatus(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	s, err := m.client.Cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	if err != nil {
		return 0, err
	}
	store(m, &m.status, &musterv1.GetStatusResponse{
		FrozenReason: s.GetFrozenReason(), Writable: s.GetWritable(), Warnings: s.GetWarnings(), Receivers: s.GetReceivers(),
		WarningDetails: s.GetWarningDetails(),
	})
	failovers, err := m.client.Cluster.ListFailovers(ctx, &musterv1.ListFailoversRequest{})
	if err == nil {
		store(m, &m.failovers, failovers)
	}
	return time.Second + time.Duration(len(m.current.Load().Pods))*50*time.Microsecond, err
}

func (m *mirror) pollAlerts(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	var list alertList
	for page, err := range client.Pages[*musterv1.Alert](ctx, m.client, &musterv1.ListAlertsRequest{PageSize: 5000}) {
		list = alertList{Alerts: append(list.Alerts, page.Objects...), AlertsError: err}
	}
	for page, err := range client.Pages[*musterv1.Silence](ctx, m.client, &musterv1.ListSilencesRequest{PageSize: 5000}) {
		list.Silences = append(list.Silences, page.Objects...)
		list.AlertsError = cmp.Or(list.AlertsError, err)
	}
	isSame := sameMessages(list.Alerts, m.alerts.Alerts) && sameMessages(list.Silences, m.alerts.Silences)
	if !isSame || !errors.Is(list.AlertsError, m.alerts.AlertsError) {
		m.update(func() { m.alerts = list })
	}
	return 2*time.Second + time.Duration(len(list.Alerts)+len(list.Silences))*3*time.Millisecond, nil
}

// pollUsages reads the CPU and memory usage of the nodes. After an error, the page shows only their
// capacity, and is not stale.
func (m *mirror) pollUsages(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	usages := map[string]*musterv1.Usage{}
	for node, err := range client.List[*musterv1.NodeUsage](ctx, m.client, &musterv1.ListNodeUsagesRequest{PageSize: 5000}) {
		if err == nil {
			usages[node.GetName()] = node.GetMachine()
		}
	}
	m.update(func() { m.usages = usages })
	return usageInterval, nil
}

// pollNotices reads the notices (maintenances and incidents), and returns the pause until the next
// poll. The coordinator counts the checks that each notice selects, so the pause grows with the
// number of notices.
func (m *mirror) pollNotices(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	var list []*musterv1.Notice
	req := &musterv1.ListNoticesRequest{Filter: &musterv1.NoticeFilter{Namespace: m.cfg.Namespace}}
	for page, err := range client.Pages[*musterv1.Notice](ctx, m.client, req) {
		if err != nil {
			return 0, err
		}
		list = append(list, page.Objects...)
	}
	if !sameMessages(list, m.notices) {
		m.update(func() { m.notices = list })
	}
	return 2*time.Second + time.Duration(len(list))*20*time.Millisecond, nil
}

// pollOutages reads the newest outages, and returns the pause until the next poll. The coordinator
// visits all targets to answer, so the pause grows with the number of targets.
func (m *mirror) pollOutages(ctx context.Context, _ string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	req := &musterv1.ListOutagesRequest{Filter: m.targetFilter(), PageSize: maxOutages, ChecksOnly: m.cfg.Public}
	req.Filter.Since = durationpb.New(outageAge)
	r, err := m.client.Checks.ListOutages(ctx, req)
	list := outageList{r.GetOutages(), r.GetWarnings()}
	switch {
	case err != nil:
		return 0, err
	case r.GetNextPageToken() != "":
		list.Omitted = []string{`the page has only the newest outages, and "muster get outages" lists all`}
	}
	if !sameMessages(list.outages, m.outages.outages) || !slices.Equal(list.Omitted, m.outages.Omitted) {
		m.update(func() { m.outages = list })
	}
	return 3*time.Second + time.Duration(m.targetCount())*time.Millisecond, nil
}

func (m *mirror) targetCount() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return len(m.targets)
}

// pollUptime refreshes the fields of targets that change without an event of the watch: the latest
// attempts, the uptime and the daily counters.
func (m *mirror) pollUptime(ctx context.Context, _ string) (time.Duration, error) {
	interval := uptimeInterval + time.Duration(m.targetCount())*3*time.Millisecond
	if left := interval - time.Since(m.targetsRead); left > 0 {
		return left, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	m.mu.Lock()
	before := maps.Clone(m.targets)
	m.mu.Unlock()
	req := &musterv1.ListCheckTargetsRequest{Filter: m.targetFilter(), IncludeDays: true, PageSize: 5000}
	for page, err := range client.Pages[*musterv1.CheckTarget](ctx, m.client, req) {
		if err != nil {
			return 0, err
		}
		// The listed target can be older or newer than the last event of the watch. Use the listed
		// target only if the watch has not changed the target since this poll began, and if both
		// versions show the same state. So the list never overwrites a newer event, and never shows
		// a change before the watch does.
		m.update(func() {
			for _, listed := range page.Objects {
				if k := targetKey(listed); before[k] != nil && before[k] == m.targets[k] && sameState(before[k], listed) {
					setObject(m.targets, &m.changes.targets, k, listed)
				}
			}
		})
	}
	m.targetsRead = time.Now()
	return interval, nil
}

// sameState reports whether two versions of a target agree in all fields whose changes the watch
// reports.
func sameState(a, b *musterv1.CheckTarget) bool {
	sameVote := func(x, y *musterv1.NodeVote) bool { return x.GetNode() == y.GetNode() && x.GetVote() == y.GetVote() }
	return a.GetVerdict() == b.GetVerdict() && a.GetReason() == b.GetReason() && a.GetPaused() == b.GetPaused() &&
		slices.EqualFunc(a.GetVotes(), b.GetVotes(), sameVote)
}

// diagnose requests the diagnoses of the pods in snapshot.unexplained, until ctx ends. Each round
// requests only one: the one that is missing or oldest.
func (m *mirror) diagnose(ctx context.Context) {
	known := map[string]diagnosis{}
	for {
		if !wake.Sleep(ctx, 2*buildInterval) {
			return
		}
		pods := m.current.Load().unexplained
		next := map[string]diagnosis{}
		if len(pods) == 0 {
			continue
		}
		for _, p := range pods {
			if d := known[p.GetMeta().GetUid()]; d.word == p.State.Word {
				next[p.GetMeta().GetUid()] = d
			}
		}
		p := slices.MinFunc(pods, func(a, b *pod) int { return next[a.GetMeta().GetUid()].time.Compare(next[b.GetMeta().GetUid()].time) })
		meta := p.GetMeta()
		if time.Since(next[meta.GetUid()].time) < diagnosisAge {
			continue
		}
		call, cancel := context.WithTimeout(ctx, contactTimeout)
		// After an error, the diagnosis is empty, and the page shows the message from the pod's
		// status instead.
		r, _ := m.client.Pods.GetPodDiagnosis(call, &musterv1.GetPodDiagnosisRequest{Namespace: meta.GetNamespace(), Name: meta.GetName()})
		cancel()
		next[meta.GetUid()] = diagnosis{p.State.Word, health.Explanation(r.GetDiagnosis()), time.Now()}
		known = next
		m.update(func() { m.diagnoses = next })
	}
}
