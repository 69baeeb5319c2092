package cluster

import (
	"encoding/json"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// seriesLine is a line of "muster probe history --since -o json".
type seriesLine struct {
	Time              time.Time
	Target, Mean, Max string
	Attempts          int
	FailedRatio       *float64
}

// series returns the steps of the check "shop" that begin in an interval.
func (g *localGroup) series(from, to time.Time) (points []seriesLine) {
	g.t.Helper()
	for line := range strings.Lines(g.Muster("probe", "history", "check/shop", "--since", "1h", "-o", "json")) {
		var point seriesLine
		g.noError(json.Unmarshal([]byte(line), &point))
		if !point.Time.Before(from) && point.Time.Before(to) {
			points = append(points, point)
		}
	}
	return points
}

// runProgram runs a server until the test ends. It gets the arguments and the configuration for a
// free address, and returns that.
func (g *localGroup) runProgram(program string, setUp func(address, file string) (args []string, config string)) string {
	g.t.Helper()
	host, _, _ := strings.Cut(g.listen[3], ":")
	listener, err := net.Listen("tcp", host+":0")
	g.noError(err)
	listener.Close()
	file := filepath.Join(g.Dir, program+".conf")
	args, config := setUp(listener.Addr().String(), file)
	g.noError(os.WriteFile(file, []byte(config), 0o600))
	cmd := exec.Command(program, args...)
	cmd.Stderr = g.t.Output()
	g.noError(cmd.Start())
	g.t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	return listener.Addr().String()
}

// queryNumber returns the result of a PromQL query at a time, or 0.
func queryNumber(prometheus, query string, at time.Time) float64 {
	resp, err := http.PostForm("http://"+prometheus+"/api/v1/query", url.Values{"query": {query}, "time": {fmt.Sprint(at.Unix())}})
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	var body struct {
		Data struct{ Result []struct{ Value [2]any } }
	}
	if json.NewDecoder(resp.Body).Decode(&body) != nil || len(body.Data.Result) == 0 {
		return 0
	}
	number, _ := strconv.ParseFloat(body.Data.Result[0].Value[1].(string), 64)
	return number
}

func TestLatencyAgreesWithPrometheusAndSurvivesATakeoverAndARestore(t *testing.T) {
	const step, window = 2 * time.Second, 6 * time.Second
	needProgram(t, "nginx")
	needProgram(t, "prometheus")
	g := startLocalGroup(t, "--check-history-step", step.String())
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.StartAgent("prober")
	var delay atomic.Int64
	backend := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(time.Duration(delay.Load())) }))
	t.Cleanup(backend.Close)
	nginx := g.runProgram("nginx", func(address, file string) ([]string, string) {
		return []string{"-e", "stderr", "-c", file}, fmt.Sprintf(`
daemon off; master_process off; pid %[1]s/nginx.pid; error_log stderr; events {}
http {
	access_log off;
	client_body_temp_path %[1]s; proxy_temp_path %[1]s; fastcgi_temp_path %[1]s; uwsgi_temp_path %[1]s; scgi_temp_path %[1]s;
	server { listen %[2]s; location / { proxy_pass %[3]s; } }
}`, t.TempDir(), address, backend.URL)
	})
	g.Muster("config", "export", "--role", "viewer", filepath.Join(g.Dir, "viewer"))
	prometheus := g.runProgram("prometheus", func(address, file string) ([]string, string) {
		return []string{"--config.file", file, "--web.listen-address", address, "--storage.tsdb.path", file + ".data", "--log.level=error"}, `
scrape_configs:
  - job_name: checks
    scheme: https
    scrape_interval: 500ms
    metrics_path: /metrics/checks
    tls_config: {ca_file: viewer/ca.pem, cert_file: viewer/cert.pem, key_file: viewer/key.pem}
    static_configs: [{targets: ["` + g.Address(coordinatorName(0), "http") + `"]}]`
	})
	g.Apply(checkManifest("shop", "periodSeconds: 1,", "http://"+nginx+"/"))

	// On a busy machine, Prometheus can miss a slow attempt. The test then takes a later window.
	for _, latency := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond} {
		delay.Store(int64(latency))
		g.await(fmt.Sprint("the means agree at ", latency), func() bool {
			time.Sleep(time.Second)
			end := time.Now().Truncate(step)
			var total, attempts float64
			for _, point := range g.series(end.Add(-window), end) {
				mean, _ := time.ParseDuration(point.Mean)
				total += mean.Seconds() * float64(point.Attempts)
				attempts += float64(point.Attempts)
			}
			want := queryNumber(prometheus, fmt.Sprintf("avg_over_time(muster_check_duration_seconds[%v])", window), end)
			t.Logf("muster has %.1f ms, and Prometheus %.1f ms", 1000*total/attempts, 1000*want)
			return want >= latency.Seconds() && math.Abs(total/attempts-want) <= want/10
		})
	}

	leader := g.growToThree()
	finished := time.Now().Truncate(step)
	g.await("a later step has ended", func() bool { return len(g.series(finished, time.Now())) > 2 })
	want := g.series(time.Time{}, finished)
	snapshot := filepath.Join(g.Dir, "history.snapshot")
	g.Muster("snapshot", "save", snapshot)
	mustHaveSeries := func(after string) {
		t.Helper()
		if got := g.series(time.Time{}, finished); !reflect.DeepEqual(got, want) || want[0].FailedRatio == nil {
			t.Errorf("after %s: got %+v, want %+v", after, got, want)
		}
	}
	g.kill(leader)
	others := slices.Delete([]int{0, 1, 2}, leader, leader+1)
	g.awaitLeader(others...)
	mustHaveSeries("a takeover")

	g.kill(others[0])
	g.kill(others[1])
	stopped := time.Now()
	old := g.coordinatorDir(0) + "-old"
	g.noError(os.Rename(g.coordinatorDir(0), old))
	g.Muster("snapshot", "restore", snapshot, "--data-dir", g.coordinatorDir(0), "--secrets-key", filepath.Join(old, "secrets.key"))
	time.Sleep(time.Until(stopped.Add(2 * step)))
	started := time.Now()
	g.launchCoordinator(0)
	g.awaitVoters(0)
	g.useOnly(0)
	mustHaveSeries("a restore")
	if got := g.series(stopped, started.Add(-step)); got != nil {
		t.Errorf("the time without a leader has %+v", got)
	}
}

func TestALeaderThatHandsOverStoresItsUnfinishedStep(t *testing.T) {
	g := startLocalGroup(t)
	g.agentFlags = []string{"--check-allow", "127.0.0.0/8"}
	g.StartAgent("prober")
	g.Apply(checkManifest("shop", "periodSeconds: 1,", "tcp://127.0.0.1:1"))
	leader := g.growToThree()
	attempts := func() (total int) {
		for _, point := range g.series(time.Time{}, time.Now()) {
			total += point.Attempts
		}
		return total
	}
	g.await("the check has attempts", func() bool { return attempts() > 3 })
	g.terminate("prober")
	want := attempts()
	g.terminate(coordinatorName(leader))
	g.awaitLeader(slices.Delete([]int{0, 1, 2}, leader, leader+1)...)
	if got := attempts(); got < want*9/10 {
		t.Errorf("got %d attempts, want %d", got, want)
	}
}
