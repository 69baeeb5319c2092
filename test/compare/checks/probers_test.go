package checks

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// timeoutSeconds is long, so that a busy machine changes no verdict.
const timeoutSeconds = 8

// The verdicts. A reference has only up and down, or none if it can't probe the case.
const up, warning, down, unknown, leftOut, none = "Up", "Warning", "Down", "Unknown", "left-out", "-"

type result struct{ verdict, message string }

func upIf(passes bool) string {
	if passes {
		return up
	}
	return down
}

// probeAll probes a few cases at a time. A slow case is probably waiting for its timeout, so it
// gives its turn to the next one.
func probeAll(cases []*testCase, probe func(*testCase) result) map[string]result {
	results := map[string]result{}
	turns := make(chan struct{}, 16)
	var mu sync.Mutex
	var group sync.WaitGroup
	for _, c := range cases {
		turns <- struct{}{}
		group.Go(func() {
			release := sync.OnceFunc(func() { <-turns })
			defer release()
			time.AfterFunc(400*time.Millisecond, release)
			r := probe(c)
			mu.Lock()
			defer mu.Unlock()
			results[c.name] = r
		})
	}
	group.Wait()
	return results
}

func explain(err error) string {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return fmt.Sprintf("%v: %s", err, strings.TrimSpace(string(exit.Stderr)))
	}
	return err.Error()
}

func toJSON(value any) string { return string(must(json.Marshal(value))) }

// id is the name of the case's check and module.
func (c *testCase) id() string { return fmt.Sprintf("case-%x", hash(c.name)) }

// writeModules writes the configuration of blackbox_exporter.
func (w *world) writeModules() string {
	modules := object{}
	for _, c := range w.cases {
		c.module["timeout"] = fmt.Sprint(timeoutSeconds, "s")
		modules[c.id()] = c.module
	}
	return w.write("modules.yml", toJSON(object{"modules": modules}))
}

func reference(program string) string { return filepath.Join(os.Getenv("MUSTER_REFERENCES"), program) }

func (w *world) probeWithClient(c *testCase) result {
	if c.comparesAddress() {
		return w.probeWithGetent(c)
	}
	if c.client == nil {
		return result{verdict: none}
	}
	output, err := w.command(c.resolver, append([]string{reference(c.client[0])}, c.client[1:]...)...).Output()
	if err != nil {
		message, _, _ := strings.Cut(explain(err), "\n")
		return result{down, message}
	}
	return result{verdict: upIf(c.accepts(string(output)))}
}

// startExporters starts one blackbox_exporter for each resolver.
func (w *world) startExporters() func(*testCase) result {
	modules := w.writeModules()
	ports := map[string]string{}
	for _, c := range w.cases {
		if ports[c.resolver] == "" && !c.comparesAddress() {
			port := w.newPort()
			await := w.start(c.resolver, reference("blackbox_exporter"), "--config.file", modules, "--web.listen-address", ":"+port)
			await(listens(port))
			ports[c.resolver] = port
		}
	}
	return func(c *testCase) result {
		if c.comparesAddress() {
			return result{verdict: none}
		}
		query := url.Values{"module": {c.id()}, "target": {c.target}}
		response := must(http.Get("http://127.0.0.1:" + ports[c.resolver] + "/probe?" + query.Encode()))
		defer response.Body.Close()
		return result{verdict: upIf(strings.Contains(string(must(io.ReadAll(response.Body))), "\nprobe_success 1"))}
	}
}

// cluster is "muster dev" with one node, and with an outpost for each resolver.
type cluster struct {
	*world
	api    *client.Client
	checks map[string]*check.Check
}

func (w *world) startMuster() func(*testCase) result {
	m := &cluster{world: w, checks: map[string]*check.Check{}}
	binary := os.Getenv("MUSTER_BIN")
	allow := "--check-allow=" + strings.Join([]string{live4, closed4, live6, closed6}, ",")
	await := w.start("", binary, "dev", "--nodes=1", "--no-context", "--images=ignore", "--data-dir=dev", allow)
	converted := w.convert(binary)
	await(func() (err error) {
		m.api, err = client.FromConfig(filepath.Join(w.dir, "dev/client.yaml"), "")
		return err
	})
	await(m.canProbe(""))
	// MUSTER_CASES may select no module.
	if converted != "" {
		m.load(converted)
	}
	m.load(w.manifests())
	for name := range w.resolvers() {
		token := strings.TrimSpace(w.run(binary, "token", "create", "--role=outpost"))
		args := []string{binary, "agent", "--outpost", "--data-dir", name, "--node", name, joinFlag(name), "--token", token, allow}
		if proxy := w.proxies[name]; proxy != nil {
			args = append(args, "--check-allow", silent4, "--check-proxy", proxy.String())
		}
		await := w.start(name, args...)
		defer await(m.canProbe(name))
	}
	return m.probe
}

// convert returns the manifests for the cases that have only a module.
func (w *world) convert(binary string) string {
	var jobs []object
	for _, c := range w.cases {
		if c.check == nil {
			jobs = append(jobs, object{
				"job_name": c.id(), "metrics_path": "/probe", "params": object{"module": []string{c.id()}},
				"static_configs": []object{{"targets": []string{c.target}}},
			})
		}
	}
	prometheus := w.write("prometheus.yml", toJSON(object{"scrape_configs": jobs}))
	// The command fails because it leaves out some modules. The recording says which ones.
	output, _ := w.command("", binary, "convert", "--from=blackbox", w.writeModules(), prometheus).Output()
	return string(output)
}

func (w *world) manifests() string {
	var items []object
	for name, data := range w.secrets {
		items = append(items, object{"apiVersion": "v1", "kind": "Secret", "metadata": object{"name": name}, "stringData": data})
	}
	for _, c := range w.cases {
		if c.check == nil {
			continue
		}
		if c.resolver == "" { // the default timeout must be enough for a resolver's faults
			c.check["timeoutSeconds"] = timeoutSeconds
		}
		items = append(items, object{"apiVersion": "muster.dev/v1", "kind": "Check", "metadata": object{"name": c.id()}, "spec": c.check})
	}
	return toJSON(object{"apiVersion": "v1", "kind": "List", "items": items})
}

// load stores the Secrets of a manifest in the cluster, and keeps its checks for probe.
func (m *cluster) load(manifests string) {
	for _, o := range must(manifest.Decode([]byte(manifests), "manifests", manifest.Options{})) {
		switch value := o.Value.(type) {
		case *check.Check:
			m.checks[o.Name] = value
		case *spec.Secret:
			_, err := m.api.Secrets.CreateSecret(m.Context(), &musterv1.CreateSecretRequest{Secret: wire.SecretToProto(value)})
			m.must(err)
		default:
			m.Errorf("%s is invalid: %v", o.Name, o.Errors)
		}
	}
}

func (m *cluster) canProbe(resolver string) func() error {
	c := &check.Check{Spec: check.Spec{Targets: []string{"tcp://" + closed4 + ":1"}}}
	c.Name = "ready"
	return func() error {
		if r := m.try(c, resolver); r.verdict != down {
			return errors.New(r.message)
		}
		return nil
	}
}

func (m *cluster) probe(c *testCase) result {
	if c.resolver != "" && m.proxies[c.resolver] == nil {
		return m.probeWithResolver(c)
	}
	if check := m.checks[c.id()]; check != nil {
		return m.try(check, c.resolver)
	}
	return result{verdict: leftOut}
}

func (m *cluster) try(check *check.Check, resolver string) result {
	r, _ := m.attempt(check, resolver)
	return r
}

// attempt also returns the address that muster has probed.
func (m *cluster) attempt(check *check.Check, resolver string) (_ result, address string) {
	check.Spec.From.NodeSelector = map[string]string{"kubernetes.io/hostname": cmp.Or(resolver, "node-1")}
	response, err := m.api.Checks.RunCheck(m.Context(), &musterv1.RunCheckRequest{Check: wire.CheckToProto(check, nil)})
	if len(response.GetResults()) != 1 {
		return result{"not-probed", fmt.Sprint(response, err)}, ""
	}
	attempt := response.GetResults()[0].GetAttempt()
	verdicts := map[string]string{"success": up, "warning": warning, "failure": down}
	return result{cmp.Or(verdicts[wire.Text(attempt.GetOutcome())], unknown), attempt.GetMessage()}, attempt.GetAddress()
}
