package cluster

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// pageCost is what one view costs: its compressed size, and the median times of its response and of
// its load in a browser.
type pageCost struct {
	bytes          int
	response, load time.Duration
}

func TestPageOfALargeClusterLoadsAsFastAsThatOfASmallOne(t *testing.T) {
	onlyInSoak(t)
	var small, large map[string]pageCost
	t.Run("small", func(t *testing.T) { small = measurePage(t, 100, 1, 100) })
	t.Run("large", func(t *testing.T) { large = measurePage(t, 1000, 30, 10000) })
	for view, l := range large {
		s := small[view]
		t.Logf("%-9s %6d bytes; response %v, %.1f times the small one's; load %v, %.1f times", view, l.bytes,
			l.response.Round(10*time.Microsecond), float64(l.response)/float64(s.response),
			l.load.Round(time.Millisecond), float64(l.load)/float64(s.load))
		if l.bytes > 300_000 || l.load > 3*s.load {
			t.Errorf("%s: want at most 300 kB, and 3 times the time", view)
		}
	}
}

// measurePage runs simulated nodes with pods, and one real node that probes all targets. It also
// compares 50 open pages with one.
func measurePage(t *testing.T, nodes, podsPerNode, targets int) map[string]pageCost {
	g := newLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.startFirst("--lease-ttl", "90s")
	site := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer site.Close()
	g.simulate(nodes, podsPerNode, time.Minute, site.Listener.Addr().String())
	g.StartAgent("prober")
	var urls []string
	for i := range targets {
		urls = append(urls, fmt.Sprint(site.URL, "/", i))
	}
	for i, part := range slices.Collect(slices.Chunk(urls, min(targets/10, check.MaxTargets))) {
		g.Apply(checkManifest(fmt.Sprint("many-", i), "periodSeconds: 60,", part...))
	}
	link := g.startPage("page")
	base, token, _ := strings.Cut(link, "?")
	tab := startBrowser(t).newTab(link)
	g.Eventually(3*time.Minute, "all targets are Up", func() bool { return strings.Contains(tab.text(), fmt.Sprint(targets, " Up")) })
	views := map[string]string{"overview": base + "?", "target": base + "target?name=many-0&target=" + url.QueryEscape(urls[0])}
	for _, list := range []string{"checks", "places", "nodes", "pods", "failovers"} {
		views[list] = base + list + "?"
	}
	tab.open(base + "pods")
	pods := eval[[]string](tab, `[...document.querySelectorAll("a[href^='./pod?']")].map(a => a.href)`)
	views["pod"], views["node"] = pods[0], eval[string](tab, `document.querySelector("a[href^='./node?']").href`)

	get := func(url string) (int, time.Duration) {
		req, _ := http.NewRequest(http.MethodGet, url+"&"+token, nil)
		req.Header.Set("Accept-Encoding", "gzip")
		start := time.Now()
		resp, err := http.DefaultTransport.RoundTrip(req)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Errorf("%s: %v, %v", url, resp, err)
			return 0, 0
		}
		defer resp.Body.Close()
		n, _ := io.Copy(io.Discard, resp.Body)
		return int(n), time.Since(start)
	}
	costs := map[string]pageCost{}
	for name, view := range views {
		var cost pageCost
		var responses, loads []time.Duration
		for i := range 9 {
			loads = append(loads, tab.open(fmt.Sprint(view, "&uncached=", i)))
		}
		tab.open("about:blank")
		time.Sleep(time.Second) // the browser is still busy
		for i := range 9 {
			cost.bytes, cost.response = get(fmt.Sprint(view, "&again=", i))
			responses = append(responses, cost.response)
		}
		costs[name] = pageCost{cost.bytes, slices.Sorted(slices.Values(responses))[4], slices.Sorted(slices.Values(loads))[4]}
	}

	// Each of the pages shows another pod, which is the most expensive view.
	cores := func(pages int) (coordinator, page float64) {
		const warmUp, measured = 5 * time.Second, 35 * time.Second
		var open sync.WaitGroup
		defer open.Wait()
		for _, pod := range pods[:pages] {
			open.Go(func() {
				for end := time.Now().Add(warmUp + measured); time.Now().Before(end); time.Sleep(500 * time.Millisecond) {
					get(pod)
				}
			})
		}
		time.Sleep(warmUp)
		used := func(server string) float64 {
			return cpuTime(t, []int{g.Process(server).Pid()}).Seconds() / measured.Seconds()
		}
		coordinator, page = used(coordinatorName(0)), used("page")
		time.Sleep(measured)
		return used(coordinatorName(0)) - coordinator, used("page") - page
	}
	one, pageOne := cores(1)
	fifty, pageFifty := cores(50)
	t.Logf("cores with one open page and with 50: the coordinator %.3f and %.3f, muster ui %.3f and %.3f", one, fifty, pageOne, pageFifty)
	if fifty > 1.25*one+0.005 {
		t.Error("50 pages cost more than one")
	}
	return costs
}
