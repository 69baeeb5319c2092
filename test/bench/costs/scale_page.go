package costs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// pollInterval is the pause between two requests of ui/assets/page.js.
	pollInterval = 500 * time.Millisecond
	// flapInterval is the time for which the flapping target works, and then fails.
	flapInterval = 3 * time.Second

	pageToken, pageTokenFile = "only-for-the-benchmark", "/run/page-token" //nolint:gosec // valid only on a simulated host
	// healthyTitle begins the title of the overview while all targets are Up.
	healthyTitle = "Nothing is wrong"
)

// tab requests the overview like ui/assets/page.js in a browser: on one connection, with gzip, and
// with the ETag of the view that it has.
type tab struct {
	client    *http.Client
	url, etag string
	// titles has the title of each view that the tab has received.
	titles []string
}

func (t *tab) poll(ctx context.Context) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, t.url, nil)
	if err != nil {
		return err
	}
	request.Header.Set("If-None-Match", cmp.Or(t.etag, `"none"`))
	response, err := t.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode == http.StatusNotModified {
		return err
	}
	if response.StatusCode != http.StatusOK || !strings.Contains(string(body), `id="content"`) {
		return fmt.Errorf("the page has sent no view, but %s: %.200q", response.Status, body)
	}
	_, title, _ := strings.Cut(string(body), "<title>")
	title, _, _ = strings.Cut(title, "</title>")
	t.titles = append(t.titles, title)
	t.etag = response.Header.Get("ETag")
	return nil
}

func (t *tab) pollFor(ctx context.Context, d time.Duration) error {
	end := time.Now().Add(d)
	for time.Now().Before(end) {
		if err := t.poll(ctx); err != nil {
			return err
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

// load reads the view like a new tab. It fails unless the view shows a healthy cluster.
func (t *tab) load(ctx context.Context) error {
	t.etag = ""
	t.titles = nil
	if err := t.poll(ctx); err != nil {
		return err
	}
	return checkHealthy(t.titles)
}

func checkHealthy(titles []string) error {
	if i := slices.IndexFunc(titles, func(title string) bool { return !strings.HasPrefix(title, healthyTitle) }); i >= 0 {
		return fmt.Errorf("the tab shows %q, want %q", titles[i], healthyTitle)
	}
	return nil
}

// countOutages returns how often the titles begin to show one of n targets as down.
func countOutages(titles []string, n int) (outages int) {
	wasDown := false
	for _, title := range titles {
		isDown := strings.HasPrefix(title, fmt.Sprintf("1 of %d targets is down", n))
		if isDown && !wasDown {
			outages++
		}
		wasDown = isDown
	}
	return outages
}

// measurePage measures "muster ui" with one tab, and calls during at the start of the window. It
// also returns the titles that the tab has shown.
func (c *scaleCluster) measurePage(ctx context.Context, during func() error) (cost float64, titles []string, err error) {
	if err := c.lab.writeFile(c.host, pageTokenFile, pageToken); err != nil {
		return 0, nil, err
	}
	address := fmt.Sprint("127.0.0.1:", pagePort)
	page, err := c.startClient(ctx, "ui", "--listen", address, "--token-file", pageTokenFile)
	if err != nil {
		return 0, nil, err
	}
	defer func() { err = errors.Join(err, page.stop()) }()
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return c.lab.hosts.Dial(ctx, c.host, address)
	}
	t := &tab{
		client: &http.Client{Transport: &http.Transport{DialContext: dial}, Timeout: callTimeout},
		url:    "http://" + address + "/?token=" + pageToken,
	}
	if err := await(ctx, startTimeout, "the page", func() error { return t.load(ctx) }); err != nil {
		return 0, nil, err
	}
	if err := t.pollFor(ctx, warmUp); err != nil {
		return 0, nil, err
	}
	var g errgroup.Group
	g.Go(during)
	g.Go(func() error { return t.pollFor(ctx, c.window) })
	cost, err = c.measureWindow(ctx, page.cmd.Process.Pid)
	err = errors.Join(err, g.Wait())
	return cost, t.titles, err
}

func (c *scaleCluster) measureSteadyPage(ctx context.Context, _ int) (float64, error) {
	cost, titles, err := c.measurePage(ctx, func() error { return nil })
	return cost, cmp.Or(err, checkHealthy(titles))
}

// measureFlappingPage adds a target to the n steady ones. The tab must show each of its outages.
func (c *scaleCluster) measureFlappingPage(ctx context.Context, n int) (float64, error) {
	listener, err := c.serveTargets(ctx, flappingPort, &targetSet{})
	if err != nil {
		return 0, err
	}
	manifest := checkManifest("flapping",
		fmt.Sprintf(`targets: ["tcp://127.0.0.1:%d"], periodSeconds: 1, failureThreshold: 1, alertAfterSeconds: 86400`, flappingPort))
	if _, err := c.submit(ctx, "apply", " created", manifest); err != nil {
		return 0, err
	}
	outages := int(c.window / (2 * flapInterval))
	cost, titles, err := c.measurePage(ctx, func() error { return c.flap(ctx, listener, outages) })
	if err != nil {
		return 0, err
	}
	if shown := countOutages(titles, n+1); shown != outages {
		c.problems = append(c.problems, fmt.Sprintf("the tab has shown %d of %d outages: %q", shown, outages, slices.Compact(titles)))
	}
	_, err = c.submit(ctx, "delete", " deleted", manifest)
	return cost, err
}

// flap closes and opens the port of the flapping target, once for each outage.
func (c *scaleCluster) flap(ctx context.Context, listener net.Listener, outages int) (err error) {
	for range outages {
		listener.Close()
		if err := sleep(ctx, flapInterval); err != nil {
			return err
		}
		if listener, err = c.serveTargets(ctx, flappingPort, &targetSet{}); err != nil {
			return err
		}
		if err := sleep(ctx, flapInterval); err != nil {
			return err
		}
	}
	return nil
}
