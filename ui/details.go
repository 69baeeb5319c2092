package ui

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/ui/health"
)

const (
	// refreshInterval is the time between two periodic refreshes of details from the coordinator.
	// All open views share this rate: with n open views, each view is refreshed every n intervals.
	refreshInterval = time.Second
	// openTime is how long a view counts as open in a browser after its last HTTP request. keepTime
	// is how long the view's details stay in the cache after that request.
	openTime, keepTime = 5 * time.Second, 2 * time.Minute
	// maxViews limits the number of views whose details are kept. That also limits the number of
	// concurrent calls.
	maxViews = 256
	// detailTimeout limits the duration of the calls to the coordinator for one view. detailWait is
	// how long an HTTP request waits for these calls. If the calls take longer, the request gets
	// the previous details.
	detailTimeout, detailWait = 5 * time.Second, 500 * time.Millisecond
	// maxEvents limits the events that a view shows. logLines limits the lines of a container's
	// log in a view, and maxLogBytes limits their size in bytes.
	maxEvents, logLines, maxLogBytes = 20, 50, 32 << 10
	// previousLogLines limits the lines from before a container's last restart.
	previousLogLines = 20
)

// details is the extra data for the view of one target, node or pod, such as events and logs. The
// shared snapshot lacks this data, so it is read from the coordinator on request. A details value
// is never modified after it has been read.
//
// All visitors share the details. So they may come only from calls that the role viewer allows.
type details struct {
	Time time.Time
	// Errors has the error of each part that could not be read, by the name of its field.
	Errors map[string]error

	Record        *musterv1.TargetRecord
	Tiles         []tile
	Series        *musterv1.GetCheckSeriesResponse
	Results       []*musterv1.CheckResult
	Diagnosis     *musterv1.PodDiagnosis
	NodeDiagnosis *musterv1.NodeDiagnosis
	Probes        []*musterv1.ProbeState
	Attempts      []*musterv1.ProbeAttempt
	Events        []*musterv1.Event // newest first
	Changes       []*musterv1.VerdictChange
	// PreviousLog is the end of the log before the container's last restart.
	Log, PreviousLog string
}

// parts maps each field of details that a view needs to the function that reads it. The functions
// run concurrently.
type parts map[string]func(context.Context, *client.Client, *details) error

// detailCache shares details among all pages that show the same object. With n open views, each is
// refreshed every n refreshIntervals. So the coordinator gets the same rate of calls, however many
// views are open. Only a new view, or a change of an object's state, causes additional calls.
type detailCache struct {
	client *client.Client
	// now returns the coordinator's time.
	now func() time.Time
	// work is the context of all calls to the coordinator. The field running tracks the goroutines
	// of these calls.
	work    context.Context
	running sync.WaitGroup

	mu    sync.Mutex
	views map[string]*cachedView
}

type cachedView struct {
	current *details
	// version is the object's status at the start of the last refresh. A different status causes a
	// new refresh.
	version        string
	began, lastUse time.Time
	// done is closed when the last refresh has finished.
	done chan struct{}
	busy bool
}

// get returns the details of a view, and starts a refresh if one is due. The details are empty if
// the view's first calls are still running, or if too many views are open. If the parameter needs
// is nil, get makes no calls. If all calls of a refresh fail, the previous details are kept.
func (c *detailCache) get(ctx context.Context, view, version string, needs parts) *details {
	c.mu.Lock()
	open := 0
	maps.DeleteFunc(c.views, func(_ string, v *cachedView) bool {
		if time.Since(v.lastUse) < openTime {
			open++
			return false
		}
		evictable := time.Since(v.lastUse) > keepTime || len(c.views) >= maxViews
		return !v.busy && evictable
	})
	v := c.views[view]
	if v == nil && len(c.views) >= maxViews {
		c.mu.Unlock()
		return &details{}
	} else if v == nil {
		v = &cachedView{current: &details{}}
		c.views[view] = v
	}
	due := version != v.version || time.Since(v.began) >= time.Duration(max(1, open))*refreshInterval
	v.lastUse = time.Now()
	if due && needs != nil && !v.busy && c.work.Err() == nil {
		v.version = version
		v.began = time.Now()
		v.busy = true
		v.done = make(chan struct{})
		c.running.Go(func() {
			d := c.read(needs)
			c.mu.Lock()
			defer c.mu.Unlock()
			anySucceeded := slices.Contains(slices.Collect(maps.Values(d.Errors)), nil)
			if anySucceeded || v.current.Time.IsZero() {
				v.current = d
			}
			v.busy = false
			close(v.done)
		})
	}
	done := v.done
	wait := time.Until(v.began.Add(detailWait))
	c.mu.Unlock()
	wake.WaitAtMost(ctx, done, wait)
	c.mu.Lock()
	defer c.mu.Unlock()
	return v.current
}

func (c *detailCache) read(needs parts) *details {
	ctx, cancel := context.WithTimeout(c.work, detailTimeout)
	defer cancel()
	d := &details{Errors: map[string]error{}}
	var mu sync.Mutex
	var calls sync.WaitGroup
	for name, read := range needs {
		calls.Go(func() {
			err := read(ctx, c.client, d)
			mu.Lock()
			defer mu.Unlock()
			d.Errors[name] = err
		})
	}
	calls.Wait()
	d.Time = c.now()
	return d
}

func targetParts(t *target, since time.Duration, clock func() time.Time) parts {
	namespace, name, url, node := t.GetNamespace(), t.GetCheck(), t.GetTarget(), t.GetNode()
	return parts{
		"Series": func(ctx context.Context, c *client.Client, d *details) (err error) {
			req := &musterv1.GetCheckSeriesRequest{Namespace: namespace, Name: name, Target: url, Node: node, Since: durationpb.New(since)}
			d.Series, err = c.Checks.GetCheckSeries(ctx, req)
			return err
		},
		"Record": func(ctx context.Context, c *client.Client, d *details) error {
			// Read the clock before the call. The target's history reaches only up to the moment
			// when the coordinator reads it. With a later value of now, the uptime would count the
			// time after that moment as measured.
			now := clock()
			r, err := c.Checks.GetCheckHistory(ctx, &musterv1.GetCheckHistoryRequest{Namespace: namespace, Name: name, Target: url, Node: node})
			if err != nil {
				return err
			}
			d.Record = r.GetHistory()
			d.Tiles, err = newTiles(d.Record, now)
			return err
		},
		"Results": func(ctx context.Context, c *client.Client, d *details) error {
			req := &musterv1.ListCheckResultsRequest{Namespace: namespace, Name: name, Target: url, Node: node, Limit: 200}
			r, err := c.Checks.ListCheckResults(ctx, req)
			d.Results = r.GetResults()
			return err
		},
	}
}

func nodeParts(n *node, pods []*pod) parts {
	needs := parts{
		"Events": eventsOf(&musterv1.EventFilter{Kind: "Node", Name: n.Title}),
		"NodeDiagnosis": func(ctx context.Context, c *client.Client, d *details) error {
			r, err := c.Nodes.GetNodeDiagnosis(ctx, &musterv1.GetNodeDiagnosisRequest{Name: n.Title})
			d.NodeDiagnosis = r.GetDiagnosis()
			return err
		},
	}
	if len(pods) > 0 {
		needs["Probes"] = probesOf(&musterv1.ProbeFilter{Node: n.Title})
	}
	return needs
}

func podParts(p *pod, container string) parts {
	namespace, name := p.GetMeta().GetNamespace(), p.GetMeta().GetName()
	needs := parts{
		"Events": eventsOf(&musterv1.EventFilter{Namespace: namespace, Kind: "Pod", Name: name}),
		"Diagnosis": func(ctx context.Context, c *client.Client, d *details) error {
			r, err := c.Pods.GetPodDiagnosis(ctx, &musterv1.GetPodDiagnosisRequest{Namespace: namespace, Name: name})
			d.Diagnosis = r.GetDiagnosis()
			return err
		},
		"Probes": probesOf(&musterv1.ProbeFilter{Namespace: namespace, Pod: name}),
		"Attempts": func(ctx context.Context, c *client.Client, d *details) error {
			r, err := c.Probes.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{Namespace: namespace, Pod: name, Limit: 200})
			d.Attempts = r.GetResults()
			return err
		},
		"Changes": func(ctx context.Context, c *client.Client, d *details) error {
			r, err := c.Probes.ListVerdictChanges(ctx, &musterv1.ListVerdictChangesRequest{Namespace: namespace, Pod: name})
			d.Changes = r.GetChanges()
			return err
		},
		"Log": func(ctx context.Context, c *client.Client, d *details) (err error) {
			req := &musterv1.ReadPodLogsRequest{Namespace: namespace, Name: name, Container: container, Tail: new(int32(logLines))}
			d.Log, err = readLog(ctx, c, req)
			return err
		},
	}
	if health.PreviousRun(p.Pod, container) != nil {
		needs["PreviousLog"] = func(ctx context.Context, c *client.Client, d *details) (err error) {
			d.PreviousLog, err = readLog(ctx, c, &musterv1.ReadPodLogsRequest{
				Namespace: namespace, Name: name, Container: container, Tail: new(int32(previousLogLines)), Previous: true,
			})
			return err
		}
	}
	return needs
}

// readLog returns the last maxLogBytes of a log. With an error, it returns what has arrived.
func readLog(ctx context.Context, c *client.Client, req *musterv1.ReadPodLogsRequest) (string, error) {
	stream, err := c.Pods.ReadPodLogs(ctx, req)
	var end []byte
	for err == nil {
		var r *musterv1.ReadPodLogsResponse
		r, err = stream.Recv()
		end = append(end, r.GetData()...)
		end = end[max(0, len(end)-maxLogBytes):]
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return strings.ToValidUTF8(string(end), "\uFFFD"), err
}

func eventsOf(filter *musterv1.EventFilter) func(context.Context, *client.Client, *details) error {
	return func(ctx context.Context, c *client.Client, d *details) error {
		for event, err := range client.List[*musterv1.Event](ctx, c, &musterv1.ListEventsRequest{Filter: filter}) {
			if err != nil {
				return err
			}
			d.Events = slices.Insert(d.Events[:min(len(d.Events), maxEvents-1)], 0, event)
		}
		return nil
	}
}
