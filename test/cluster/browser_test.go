package cluster

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// axeScript is where "make ci STAGE=tools" installs axe-core, which checks the accessibility of a
// page.
const axeScript = "/usr/local/lib/axe-core/node_modules/axe-core/axe.min.js"

// pagePatience limits how long a test waits for a page to show something.
const pagePatience = time.Minute

// browser is a headless Chromium, driven through the DevTools protocol on a pipe.
type browser struct {
	t        *testing.T
	commands *os.File

	mu      sync.Mutex
	lastID  int
	waiting map[int]chan devToolsMessage
	// errors has the errors and warnings in the consoles of all tabs.
	errors []string
}

type devToolsMessage struct {
	ID             int
	Method         string
	Params, Result json.RawMessage
	Error          *struct{ Message string }
}

func startBrowser(t *testing.T) *browser {
	t.Helper()
	needProgram(t, "chromium")
	// Chromium puts a Unix socket into this directory. A path below TMPDIR may be too long for
	// that.
	dir, err := os.MkdirTemp("/tmp", "muster-browser-")
	if err != nil {
		t.Fatal(err)
	}
	theirInput, commands, _ := os.Pipe()
	responses, theirOutput, _ := os.Pipe()
	cmd := exec.Command("chromium", "--headless", "--no-sandbox", "--no-zygote", "--disable-gpu", "--disable-dev-shm-usage",
		"--disable-breakpad", "--disable-extensions", "--disable-background-networking", "--disable-component-update", "--disable-sync",
		"--no-first-run", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--hide-scrollbars",
		"--force-color-profile=srgb", "--remote-debugging-pipe", "--user-data-dir="+dir)
	cmd.Env = append(os.Environ(), "HOME="+dir, "TMPDIR="+dir, "XDG_CONFIG_HOME="+dir, "XDG_CACHE_HOME="+dir)
	cmd.ExtraFiles, cmd.SysProcAttr = []*os.File{theirInput, theirOutput}, &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	theirInput.Close()
	theirOutput.Close()
	b := &browser{t: t, commands: commands, waiting: map[int]chan devToolsMessage{}}
	var reading sync.WaitGroup
	reading.Go(func() { b.read(bufio.NewReader(responses)) })
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
		commands.Close()
		responses.Close()
		reading.Wait()
		os.RemoveAll(dir)
	})
	return b
}

func (b *browser) read(from *bufio.Reader) {
	for {
		text, err := from.ReadBytes(0)
		var m devToolsMessage
		if err != nil || json.Unmarshal(text[:len(text)-1], &m) != nil {
			return
		}
		b.mu.Lock()
		switch params := string(m.Params); {
		case m.ID != 0:
			b.waiting[m.ID] <- m
			delete(b.waiting, m.ID)
		case m.Method == "Runtime.exceptionThrown", m.Method == "Runtime.consoleAPICalled",
			m.Method == "Log.entryAdded" && !strings.Contains(params, `"level":"verbose"`):
			b.errors = append(b.errors, params)
		}
		b.mu.Unlock()
	}
}

// consoleErrors returns what the consoles have shown since the last call.
func (b *browser) consoleErrors() (all []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	all, b.errors = b.errors, nil
	return all
}

// tab is a page of a browser, in a window of its own. So it never counts as hidden.
type tab struct {
	*browser
	t       *testing.T
	session string
}

type object = map[string]any

func (b *browser) newTab(url string) *tab {
	b.t.Helper()
	p := &tab{browser: b, t: b.t}
	var ids struct{ TargetID, SessionID string }
	p.call("Target.createTarget", object{"url": "about:blank", "newWindow": true}, &ids)
	p.call("Target.attachToTarget", object{"targetId": ids.TargetID, "flatten": true}, &ids)
	p.session = ids.SessionID
	p.call("Runtime.enable", nil, nil)
	p.call("Log.enable", nil, nil)
	p.resize(1366, "light")
	p.open(url)
	return p
}

// in returns a copy of the tab that reports to a subtest.
func (p *tab) in(t *testing.T) *tab { return &tab{p.browser, t, p.session} }

func (p *tab) call(method string, params object, result any) {
	p.t.Helper()
	p.mu.Lock()
	p.lastID++
	request, response := object{"id": p.lastID, "method": method}, make(chan devToolsMessage, 1)
	p.waiting[p.lastID] = response
	p.mu.Unlock()
	if params != nil {
		request["params"] = params
	}
	if p.session != "" {
		request["sessionId"] = p.session
	}
	text, _ := json.Marshal(request)
	if _, err := p.commands.Write(append(text, 0)); err != nil {
		p.t.Fatalf("%s: %v", method, err)
	}
	select {
	case m := <-response:
		if m.Error != nil && strings.Contains(m.Error.Message, "navigated") { // a key has opened another view
			p.call(method, params, result)
		} else if m.Error != nil {
			p.t.Fatalf("%s: %s", method, m.Error.Message)
		} else if result != nil {
			json.Unmarshal(m.Result, result)
		}
	case <-time.After(2 * time.Minute):
		p.t.Fatalf("%s: no response", method)
	}
}

// eval returns the value of a JavaScript expression. It waits for a promise.
func eval[T any](p *tab, expression string) T {
	p.t.Helper()
	var r struct {
		Result           struct{ Value T }
		ExceptionDetails *struct{ Exception struct{ Description string } }
	}
	p.call("Runtime.evaluate", object{"expression": expression, "awaitPromise": true, "returnByValue": true}, &r)
	if r.ExceptionDetails != nil {
		p.t.Fatalf("%.80s: %s", expression, r.ExceptionDetails.Exception.Description)
	}
	return r.Result.Value
}

// open loads a URL, and returns how long that took by the browser's clock.
func (p *tab) open(url string) time.Duration {
	p.t.Helper()
	p.call("Page.navigate", object{"url": url}, nil)
	return time.Duration(1e6 * eval[float64](p, `new Promise(done => {
		const painted = () => requestAnimationFrame(() => setTimeout(() => done(performance.now())));
		document.readyState === "complete" ? painted() : addEventListener("load", painted);
	})`))
}

func (p *tab) resize(width int, scheme string) {
	p.t.Helper()
	p.call("Emulation.setDeviceMetricsOverride", object{"width": width, "height": 768, "deviceScaleFactor": 1, "mobile": false}, nil)
	p.call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": scheme}}}, nil)
	eval[any](p, `new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))`)
}

// text returns the title and the visible text, with single spaces between the words.
func (p *tab) text() string {
	p.t.Helper()
	return strings.Join(strings.Fields(eval[string](p, `document.title + " " + document.body?.innerText`)), " ")
}

// await waits until the page shows all the texts, and returns how long that took. A text that
// begins with "!" must be absent.
func (p *tab) await(texts ...string) time.Duration {
	p.t.Helper()
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		page, wrong := p.text(), ""
		for _, text := range texts {
			if word, absent := strings.CutPrefix(text, "!"); strings.Contains(page, word) == absent {
				wrong = text
			}
		}
		if wrong == "" {
			return time.Since(start)
		} else if time.Since(start) > pagePatience {
			p.t.Fatalf("want %q on the page:\n%.4000s", wrong, page)
		}
	}
}

// awaitTrue waits until a JavaScript expression is true.
func (p *tab) awaitTrue(expression string) {
	p.t.Helper()
	for start := time.Now(); !eval[bool](p, expression); time.Sleep(50 * time.Millisecond) {
		if time.Since(start) > pagePatience {
			p.t.Fatalf("want %s on the page:\n%.4000s", expression, p.text())
		}
	}
}

func (p *tab) mustHaveCleanConsole() {
	p.t.Helper()
	for _, text := range p.consoleErrors() {
		p.t.Errorf("console: %s", text)
	}
}

// press presses Tab or Enter.
func (p *tab) press(key string) {
	p.t.Helper()
	event := object{"type": "keyDown", "key": key, "windowsVirtualKeyCode": 9}
	if key == "Enter" {
		event["windowsVirtualKeyCode"], event["text"] = 13, "\r"
	}
	p.call("Input.dispatchKeyEvent", event, nil)
	p.call("Input.dispatchKeyEvent", object{"type": "keyUp", "key": key}, nil)
}

// picture writes the whole page to a PNG file.
func (p *tab) picture(path string) {
	p.t.Helper()
	size := eval[[2]int](p, `[innerWidth, document.documentElement.offsetHeight]`)
	var r struct{ Data []byte }
	clip := object{"x": 0, "y": 0, "width": size[0], "height": size[1], "scale": 1}
	p.call("Page.captureScreenshot", object{"captureBeyondViewport": true, "clip": clip}, &r)
	if err := os.WriteFile(path, r.Data, 0o644); err != nil {
		p.t.Fatal(err)
	}
}

// violations returns what axe-core finds on the page, whatever its impact.
func (p *tab) violations() []string {
	p.t.Helper()
	if !eval[bool](p, `"axe" in window`) {
		script, err := os.ReadFile(axeScript)
		if err != nil {
			skipUnlessCI(p.t, "%v", err)
		}
		eval[any](p, fmt.Sprint(string(script), ";0"))
	}
	return eval[[]string](p, `axe.run({preload: false, resultTypes: ["violations"]}).then(r =>
		r.violations.map(v => [v.impact, v.id, v.nodes[0].html, v.nodes[0].failureSummary].join(": ")))`)
}
