package harness_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"image"
	"image/color"
	"image/png"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/loadtest/harness"
	"github.com/musterhq/muster/loadtest/harness/harnesstest"
	"github.com/musterhq/muster/loadtest/probes"
)

// The browser window is large enough for a whole report.
const (
	windowWidth, windowHeight = 1200, 3400
	browserTimeout            = 90 * time.Second
)

// browser returns the path of Chromium. If Chromium is not installed, the test is skipped. In CI,
// the test fails instead.
func browser(t *testing.T) string {
	t.Helper()
	program, err := exec.LookPath("chromium")
	if err != nil {
		testenv.Unavailable(t, "no chromium here")
	}
	return program
}

// element is a plot or an HTML <meter> in a report, with its position in pixels.
type element struct {
	ID  string
	Box box
	// Canvases has the positions of the <canvas> elements that the plot is drawn on.
	Canvases []box
	// Legend is the text of the plot's legend.
	Legend string
}

type box struct{ X, Y, Width, Height float64 }

func (b box) rectangle() image.Rectangle {
	return image.Rect(int(b.X), int(b.Y), int(b.X+b.Width), int(b.Y+b.Height))
}

// renderedPage describes a page as the browser displayed it.
type renderedPage struct {
	// console has the console messages. A correct page produces none.
	console []string
	// parts lists the plots and <meter> elements in document order.
	parts []element
	// width is the width of the content in pixels.
	width float64
	image image.Image
}

// measureScript is appended to a page to record the positions of its elements. It runs even if an
// earlier script fails.
const measureScript = `<script>
addEventListener("load", () => setTimeout(() => {
  const box = e => { const b = e.getBoundingClientRect(); return {X: b.x, Y: b.y, Width: b.width, Height: b.height}; };
  const parts = [...document.querySelectorAll(".plot, meter")]
    .map(e => ({ID: e.id || e.localName, Box: box(e), Canvases: [...e.querySelectorAll(".uplot canvas")].map(box),
      Legend: e.querySelector(".u-legend")?.textContent}));
  document.documentElement.setAttribute("data-parts", JSON.stringify({Parts: parts, Wide: document.documentElement.scrollWidth}));
}, 100));
</script>
</body>`

var (
	console  = regexp.MustCompile(`CONSOLE[^"]*"(.*)`)
	measured = regexp.MustCompile(`data-parts="([^"]*)"`)
)

// open renders a page in headless Chromium and waits until all browser processes have exited.
func open(t *testing.T, page string) *renderedPage {
	t.Helper()
	program := browser(t)
	dir, err := os.MkdirTemp("", "muster-page-") // paths from t.TempDir are too long for a Unix socket address
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	page = strings.Replace(page, "</body>", measureScript, 1)
	file, shot := filepath.Join(dir, "page.html"), filepath.Join(dir, "page.png")
	if err := os.WriteFile(file, []byte(page), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), browserTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "--headless", "--no-sandbox", "--no-zygote",
		"--disable-gpu", "--disable-dev-shm-usage", "--disable-breakpad",
		"--disable-extensions", "--disable-background-networking", "--no-first-run", "--hide-scrollbars",
		"--force-device-scale-factor=1", "--force-color-profile=srgb",
		"--enable-logging=stderr", "--user-data-dir="+filepath.Join(dir, "profile"),
		fmt.Sprintf("--window-size=%d,%d", windowWidth, windowHeight),
		"--virtual-time-budget=2000", "--screenshot="+shot, "--dump-dom", "file://"+file)
	cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir, "XDG_CONFIG_HOME="+dir, "XDG_CACHE_HOME="+dir)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 5 * time.Second
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err = cmd.Run()
	if cmd.Process != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // stop Chromium's helper processes from writing to the directory
	}
	harnesstest.Await(t, "the browser's processes have exited", func() bool { return len(harnesstest.Processes(t, 0, dir)) == 0 })
	if err != nil {
		t.Fatalf("chromium: %v, %v\n%s", err, ctx.Err(), tailOf(&stderr))
	}
	o := &renderedPage{}
	for line := range strings.Lines(stderr.String()) {
		if m := console.FindStringSubmatch(line); m != nil {
			o.console = append(o.console, strings.TrimSpace(m[1]))
		}
	}
	m := measured.FindStringSubmatch(stdout.String())
	if m == nil {
		t.Fatalf("chromium has not shown the page: %d bytes of it\n%s", stdout.Len(), tailOf(&stderr))
	}
	var all struct {
		Parts []element
		Wide  float64
	}
	if err := json.Unmarshal([]byte(html.UnescapeString(m[1])), &all); err != nil {
		t.Fatal(err)
	}
	o.parts, o.width = all.Parts, all.Wide
	b, err := os.ReadFile(shot)
	if err == nil {
		o.image, err = png.Decode(bytes.NewReader(b))
	}
	if keep := os.Getenv("MUSTER_SCREENSHOTS"); keep != "" && err == nil {
		err = os.WriteFile(filepath.Join(keep, strings.ReplaceAll(t.Name(), "/", "-")+".png"), b, 0o644)
	}
	if err != nil {
		t.Fatalf("the screenshot: %v", err)
	}
	return o
}

func tailOf(b *bytes.Buffer) []byte { return b.Bytes()[max(0, b.Len()-4096):] }

// check verifies that the page correctly shows the given plots and the given number of <meter>
// elements.
func (o *renderedPage) check(plots []string, meters int) error {
	var all []error
	add := func(format string, args ...any) { all = append(all, fmt.Errorf(format, args...)) }
	for _, line := range o.console {
		add("console: %s", line)
	}
	if o.width > windowWidth {
		add("it is %v pixels wide", o.width)
	}
	found := map[string]int{}
	for _, p := range o.parts {
		found[p.ID]++
		if p.ID == "meter" {
			if ink := o.ink(p.Box.rectangle()); ink.coloured == 0 {
				add("a meter shows nothing: %+v", ink)
			}
			continue
		}
		if len(p.Canvases) != 1 {
			add("%s has %d plots", p.ID, len(p.Canvases))
			continue
		}
		if strings.Contains(p.Legend, "--") {
			add("%s has an empty value in its legend: %s", p.ID, p.Legend)
		}
		// Axes and labels are grey. A data line colours at least one pixel in each column that it
		// crosses.
		if ink := o.ink(p.Canvases[0].rectangle()); ink.outside || ink.coloured < int(p.Canvases[0].Width)/2 ||
			ink.share < 0.005 || ink.colours < 16 {
			add("%s is nearly blank: %+v", p.ID, ink)
		}
	}
	for _, id := range plots {
		if found[id] != 1 {
			add("there are %d of plot %s", found[id], id)
		}
	}
	if found["meter"] != meters || len(found) > len(plots)+1 {
		add("there are %v, want %v and %d meters", found, plots, meters)
	}
	return errors.Join(all...)
}

// ink summarizes the pixels in a region of the screenshot.
type ink struct {
	// outside is true if the region is empty or extends beyond the screenshot.
	outside bool
	// colours is the number of distinct colours.
	colours int
	// share is the fraction of pixels that are not white.
	share float64
	// coloured is the number of pixels that are neither white nor grey.
	coloured int
}

func (o *renderedPage) ink(at image.Rectangle) ink {
	i := ink{outside: at.Empty() || !at.In(o.image.Bounds())}
	colours, drawn := map[color.RGBA]bool{}, 0
	at = at.Intersect(o.image.Bounds())
	for y := at.Min.Y; y < at.Max.Y; y++ {
		for x := at.Min.X; x < at.Max.X; x++ {
			c := color.RGBAModel.Convert(o.image.At(x, y)).(color.RGBA)
			colours[c] = true
			if c.R != 255 || c.G != 255 || c.B != 255 {
				drawn++
			}
			if max(c.R, c.G, c.B)-min(c.R, c.G, c.B) > 64 {
				i.coloured++
			}
		}
	}
	i.colours, i.share = len(colours), float64(drawn)/float64(max(1, at.Dx()*at.Dy()))
	return i
}

// reports lists every kind of report with its expected plots.
var reports = []struct {
	name   string
	write  func(io.Writer) error
	plots  []string
	meters int
}{
	{"probes", aResult().Report, []string{"curve", "rate", "lag", "cpu", "memory"}, 0},
	{"closed loop", aClosedLoop().Report, []string{"curve", "rate", "cpu", "memory"}, 0},
	{"failover", aFailoverResult().Report, []string{"ready"}, 5},
	{"ingest", anIngestResult().Report, []string{"rate", "curve", "watcher", "cpu", "memory"}, 0},
	{"external", anExternalIngestResult().Report, []string{"rate", "curve", "watcher"}, 0},
	{"checks", aChecksResult(map[string]float64{"p1": 4100, "p50": 6000, "p100": 12e3}).Report, []string{"rate", "curve", "cpu", "memory"}, 0},
	{"checks without failures", aChecksResult(map[string]float64{}).Report, []string{"rate", "cpu", "memory"}, 0},
	{"fleet", aFleetResult().Report, []string{"rate", "curve", "watcher", "cpu", "memory"}, 0},
}

func TestReportsRenderInBrowser(t *testing.T) {
	t.Parallel()
	testenv.Slow(t, "it starts browsers")
	for _, r := range reports {
		t.Run(r.name, func(t *testing.T) {
			var page strings.Builder
			if err := r.write(&page); err != nil {
				t.Fatal(err)
			}
			if err := open(t, page.String()).check(r.plots, r.meters); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestBrowserCheckDetectsBrokenReports(t *testing.T) {
	testenv.Slow(t, "it starts browsers")
	empty := aResult()
	empty.Series, empty.Curves = [][]probes.Sample{{}}, [][]harness.Point{{}}
	for name, c := range map[string]struct {
		result   *probes.Result
		old, new string
		want     []string
	}{
		"a script that throws": {
			aResult(), `plot("lag"`, `throw new Error("no luck"); plot("lag"`, []string{"console: Uncaught Error: no luck", "lag has 0 plots"},
		},
		"plots without data": {empty, "", "", []string{"curve is nearly blank", "memory is nearly blank"}},
		"hidden plots, external image, wide table": {
			aResult(), "</head>", `<style>canvas { visibility: hidden } table { width: 2000px }</style></head><img src="https://127.0.0.1:1/x.png">`,
			[]string{"rate is nearly blank", "x.png", "pixels wide"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var page strings.Builder
			if err := c.result.Report(&page); err != nil {
				t.Fatal(err)
			}
			wrong := open(t, strings.Replace(page.String(), c.old, c.new, 1)).check(reports[0].plots, 0)
			for _, want := range c.want {
				if wrong == nil || !strings.Contains(wrong.Error(), want) {
					t.Errorf("%v, want %q", wrong, want)
				}
			}
		})
	}
}

func TestEveryReportHasItsTableAndThePlottingLibrary(t *testing.T) {
	for _, r := range reports {
		var page strings.Builder
		err := r.write(&page)
		for _, want := range []string{`<table class="figures">`, aMachine().CPU + ", 2 CPUs", "var uPlot=", "--paper:"} {
			if err != nil || !strings.Contains(page.String(), want) {
				t.Errorf("%s: %v; want %q in the page", r.name, err, want)
			}
		}
	}
}
