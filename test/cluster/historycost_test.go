package cluster

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/checks/series"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// fullRings returns the frames of 30 days in which all slots had attempts.
func fullRings(slots int) (frames [series.Frames][]byte) {
	var recorder *series.Recorder
	recorder = series.New(series.Defaults, func(int) []byte { return nil }, func(i int) { frames[i] = recorder.Frame(i) })
	targets := make([]series.Position, slots)
	end := time.Now()
	for now := end.Add(-30*day - time.Hour); now.Before(end); now = now.Add(series.Defaults.Step) {
		if end.Sub(now) > day+time.Hour && now.Minute() >= 5 {
			continue
		}
		for i := range targets {
			latency := time.Duration(20+(i*7+int(now.Unix()/300))%37) * time.Millisecond
			recorder.Add(&targets[i], &check.Attempt{Outcome: spec.OutcomeSuccess, Duration: latency}, now)
		}
	}
	return frames
}

// withFrames writes a copy of a snapshot whose targets are older than 30 days. It has the given
// frames in place of its own.
func (g *localGroup) withFrames(from, to string, frames [series.Frames][]byte) {
	var records []snapshot.Record
	summary, err := snapshot.Read(from, func(r snapshot.Record) (err error) {
		r.Value = slices.Clone(r.Value)
		if r.Family() == "checkstate" {
			record := &musterv1.TargetRecord{}
			g.noError(proto.Unmarshal(r.Value, record))
			record.CreateTime = timestamppb.New(time.Now().Add(-31 * day))
			record.SlotTime = record.GetCreateTime()
			r.Value, err = proto.Marshal(record)
		}
		if r.Family() != "checkseries" {
			records = append(records, r)
		}
		return err
	})
	g.noError(err)
	for i, frame := range frames {
		if frame != nil {
			value, err := wire.Codec{}.Encode(&spec.Blob{Data: frame})
			g.noError(err)
			records = append(records, snapshot.Record{Key: fmt.Sprint("checkseries/", i), Value: value, Revision: 1, Created: 1, Version: 1})
		}
	}
	slices.SortFunc(records, func(a, b snapshot.Record) int { return strings.Compare(a.Key, b.Key) })
	file, err := os.Create(to)
	g.noError(err)
	defer file.Close()
	w, err := snapshot.NewWriter(file, summary.Header)
	g.noError(err)
	for _, r := range records {
		g.noError(w.Add(r))
	}
	g.noError(w.Close())
}

// historyCost has the measurements of one store, with one entry for each round.
type historyCost struct{ startMS, pageMS, residentMiB, storeMiB []float64 }

func medianOf(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func TestFullRingsOfTenThousandTargetsCostLittle(t *testing.T) {
	onlyInSoak(t)
	const targets, rounds, pageRounds = 10000, 31, 5
	g := newLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.startFirst()
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer site.Close()
	g.StartAgent("prober")
	manifest := ""
	for i := range targets / 10 {
		var urls []string
		for j := range 10 {
			urls = append(urls, fmt.Sprint(site.URL, "/", 10*i+j))
		}
		manifest += checkManifest(fmt.Sprint("many-", i), "", urls...)
	}
	g.Apply(manifest)
	saved := filepath.Join(g.Dir, "saved.snapshot")
	g.Eventually(3*time.Minute, "all targets are stored", func() bool {
		time.Sleep(5 * time.Second)
		g.noError(os.RemoveAll(saved))
		g.Muster("snapshot", "save", saved)
		summary, err := snapshot.Read(saved, func(snapshot.Record) error { return nil })
		return err == nil && summary.Families["checkstate"] == targets
	})
	g.terminate("prober")
	g.terminate(coordinatorName(0))
	dir := g.coordinatorDir(0)
	g.noError(os.Rename(dir, dir+"-first"))
	costs := map[string]*historyCost{}
	for name, frames := range map[string][series.Frames][]byte{"empty": {}, "full": fullRings(targets)} {
		g.withFrames(saved, saved+name, frames)
		g.Muster("snapshot", "restore", saved+name, "--data-dir", dir+name, "--secrets-key", filepath.Join(dir+"-first", "secrets.key"))
		costs[name] = &historyCost{}
	}

	request := &musterv1.GetCheckSeriesRequest{Name: "many-0", Target: site.URL + "/0", Since: durationpb.New(30 * day)}
	tab := startBrowser(t).newTab("about:blank")
	for round := range 1 + pageRounds + rounds { // the first start completes the restore
		for _, name := range []string{"empty", "full"} {
			g.noError(os.Rename(dir+name, dir))
			start := time.Now()
			g.startServing(0)
			var resp *musterv1.GetCheckSeriesResponse
			g.awaitMoment(0, "it has the series", func() bool {
				resp = pollCall(musterv1.NewCheckServiceClient(g.direct[0]).GetCheckSeries, request)
				return resp != nil
			})
			took := time.Since(start)
			if points := len(resp.GetPoints()); name == "full" && points < 719 || name == "empty" && points > 0 {
				t.Fatalf("%s rings have %d points", name, points)
			}
			if round > pageRounds {
				costs[name].startMS = append(costs[name].startMS, took.Seconds()*1000)
			} else if round > 0 {
				g.measureHistory(costs[name], tab, "target?name=many-0&range=30d&target="+url.QueryEscape(request.GetTarget()))
			}
			g.terminate(coordinatorName(0))
			g.noError(os.Rename(dir, dir+name))
		}
	}
	empty, full := costs["empty"], costs["full"]
	t.Logf("empty: %.0f\nfull: %.0f", *empty, *full)
	mustBeAtMost := func(what string, got, limit float64) {
		t.Logf("%s: %.2f", what, got)
		if got > limit {
			t.Errorf("%s: want at most %v", what, limit)
		}
	}
	mustBeAtMost("start, full ÷ empty", medianOf(full.startMS)/medianOf(empty.startMS), 1.2)
	mustBeAtMost("a target's page, full ÷ empty", medianOf(full.pageMS)/medianOf(empty.pageMS), 2)
	// The rings have 45 MiB. They are resident in etcd's file and in the heap, where a new leader
	// allows as much garbage as live data.
	mustBeAtMost("more resident memory in MiB", medianOf(full.residentMiB)-medianOf(empty.residentMiB), 150)
	mustBeAtMost("larger store in MiB", medianOf(full.storeMiB)-medianOf(empty.storeMiB), 100)
}

// measureHistory adds the sizes of the running coordinator, and the time to load a view.
func (g *localGroup) measureHistory(cost *historyCost, tab *tab, view string) {
	link := g.startPage("page")
	base, _, _ := strings.Cut(link, "?")
	tab.open(link)
	g.await("the page has the target", func() bool {
		tab.open(base + view)
		return strings.Contains(tab.text(), "30 d")
	})
	time.Sleep(2 * time.Second) // the page is still busy with its first list
	var loads []float64
	for i := range 5 {
		loads = append(loads, tab.open(fmt.Sprint(base, view, "&uncached=", i)).Seconds()*1000)
	}
	cost.pageMS = append(cost.pageMS, medianOf(loads))
	tab.open("about:blank")
	g.terminate("page")

	status, err := os.ReadFile(fmt.Sprint("/proc/", g.Process(coordinatorName(0)).Pid(), "/status"))
	g.noError(err)
	var residentKiB float64
	_, err = fmt.Sscanf(lines(string(status), "VmRSS")[0], "VmRSS: %f", &residentKiB)
	g.noError(err)
	database, err := os.Stat(g.file(0, "etcd/member/snap/db"))
	g.noError(err)
	cost.residentMiB = append(cost.residentMiB, residentKiB/1024)
	cost.storeMiB = append(cost.storeMiB, float64(database.Size())/(1<<20))
}
