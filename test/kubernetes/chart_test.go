package kubernetes

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const (
	// shop is the check that discovery makes for the Ingress in testdata/shop.yaml.
	shop = "kubernetes.ingress.default.shop"
	// values shorten the intervals, and name the Secret with the receiver.
	values = `--set receivers.secretName=receivers --set discovery.interval=5s --set discovery.template.spec.periodSeconds=5 ` +
		`--set 'coordinator.extraArgs={--check-history-step=10s}'`
)

// installation is a release of the chart that is called "muster".
type installation struct {
	*cluster
	mu sync.Mutex
	// alerts has each alert that the webhook has got, as "STATUS NAME CHECK".
	alerts []string
}

func TestChart(t *testing.T) {
	i := &installation{cluster: startCluster(t)}
	i.serve("80", i.ingressController())
	i.serve("9000", http.HandlerFunc(i.receive))
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"one installation discovers an Ingress", i.install},
		{"a stopped server gives an alert", i.stopServer},
		{"pings and ICMP work", i.addChecks},
		{"deleted pods and an upgrade give no alert and lose no history", i.replacePods},
		{"a lost claim starts no second cluster", i.loseClaim},
		{"a second release adds only an outpost", i.addRemoteOutpost},
		{"the outpost of a deleted Node leaves without an alert", i.deleteNode},
		{"only the operator is an admin", i.checkRights},
	} {
		start := time.Now()
		step.run()
		t.Logf("%s (%.0f s)", step.name, time.Since(start).Seconds())
	}
}

// ingressController passes each request to the Service of testdata/shop.yaml.
func (i *installation) ingressController() http.Handler {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "10.96.0.80"})
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	dial := func(ctx context.Context, _, to string) (net.Conn, error) { return i.net.Dial(ctx, control, to) }
	proxy.Transport = &http.Transport{DisableKeepAlives: true, DialContext: dial}
	return proxy
}

func (i *installation) receive(_ http.ResponseWriter, r *http.Request) {
	var message struct {
		Alerts []struct {
			Status string
			Labels map[string]string
		}
	}
	if err := json.NewDecoder(r.Body).Decode(&message); err != nil {
		i.t.Error(err)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	for _, a := range message.Alerts {
		i.alerts = append(i.alerts, a.Status+" "+a.Labels["alertname"]+" "+a.Labels["check"])
	}
}

// hasAlerts returns an error unless the webhook has got exactly these alerts.
func (i *installation) hasAlerts(want ...string) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if !slices.Equal(i.alerts, want) {
		return fmt.Errorf("the webhook has got %q, want %q", i.alerts, want)
	}
	return nil
}

// theOutage has the only alerts of the whole test.
var theOutage = []string{"firing CheckDown " + shop, "resolved CheckDown " + shop}

// muster returns a script that runs a command as the chart's notes say.
func muster(args string) string { return "kubectl exec muster-1 -c coordinator -- muster " + args }

// verdicts is a script that prints the verdicts of all checks.
var verdicts = muster(`get checks -o 'jsonpath={.items[*].status.verdict}'`)

func (i *installation) install() {
	i.t.Log(i.sh(`kubectl apply -f shop.yaml
		kubectl rollout status deployment/shop
		kubectl create secret generic receivers --from-literal 'receivers.yaml=webhook: [http://alerts.example.test:9000/]'
		helm install muster "$MUSTER_DIST"/muster-*.tgz --wait --timeout 4m ` + values))
	i.awaitOutput(muster("get checks "+shop), `\sUp\s`)
	i.awaitOutput(muster("get nodes --show-labels"), `(node-\d\s+Ready.*zone=zone-\d.*\n?){3}`)
}

func (i *installation) stopServer() {
	i.sh("kubectl scale deployment/shop --replicas 0")
	i.await(func() error { return i.hasAlerts(theOutage[0]) })
	i.sh("kubectl scale deployment/shop --replicas 1")
	i.await(func() error { return i.hasAlerts(theOutage...) })
}

func (i *installation) addChecks() {
	i.sh(muster("create check node icmp://$CONTROL --period 5s"))
	i.sh(muster("create check service http://shop.default --period 5s"))
	_, path, _ := strings.Cut(i.sh(muster("create check backup push://backup --period 1h")), "ping path: ")
	i.sh("curl -fsS http://muster-ping.default.svc.cluster.local" + path)
	i.awaitOutput(verdicts, "^Up Up Up Up$")
}

func (i *installation) checkRights() {
	for account, secrets := range map[string]string{"default": "no", "muster-discovery": "no", "muster": "yes"} {
		must(i.t, i.prints("kubectl auth can-i get secret/muster-page --as system:serviceaccount:default:"+account+" || true", secrets))
	}
	must(i.t, i.prints(`token=$(kubectl get secret muster-page -o 'jsonpath={.data.token}' | base64 -d)
		curl -fsS -H "Host: localhost" -H "Authorization: Bearer $token" http://muster-page.default.svc.cluster.local/`, shop))
	for _, call := range []string{"muster-page -- muster delete check service", "muster-discovery -- muster token create"} {
		must(i.t, i.prints("kubectl exec deployment/"+call+" --config /etc/muster/client/client.yaml 2>&1 || true", "denied to user"))
	}
}

// awaitPods waits until each pod of the release is ready.
func (i *installation) awaitPods() {
	i.awaitOutput(`kubectl get pods --no-headers -l app.kubernetes.io/instance=muster`, `^(\S+ +(1/1|2/2) +Running.*\n?){8}$`)
}

func (i *installation) replacePods() {
	outages := i.sh(muster("get outages -o json"))
	latency := strings.Split(i.sh(muster("probe history check/"+shop+" --since 1h -o json")), "\n")
	if !strings.Contains(outages, "502") || len(latency) < 5 {
		i.t.Fatalf("the history has the outages %s and the latency %q", outages, latency)
	}
	for _, pod := range []string{"muster-0", "muster-1", "muster-2", "-l app.kubernetes.io/component=outpost"} {
		i.sh("kubectl delete pod " + pod)
		i.awaitPods()
	}
	const pods = `kubectl get pods -l app.kubernetes.io/instance=muster -o 'jsonpath={.items[*].metadata.uid}'`
	before := i.sh(pods)
	i.sh(`helm upgrade muster "$MUSTER_DIST"/muster-*.tgz --wait --timeout 5m ` + values + `$(
		for part in coordinator outpost page discovery; do printf ' --set %s.podAnnotations.upgraded=yes' $part; done)`)
	time.Sleep(3 * time.Minute)
	for uid := range strings.FieldsSeq(i.sh(pods)) {
		if strings.Contains(before, uid) {
			i.t.Errorf("the upgrade has left the pod %s", uid)
		}
	}
	must(i.t, i.prints(muster("get nodes --no-headers"), `^(node-\d\s+Ready.*\n?){3}$`))
	must(i.t, i.prints(verdicts, "^Up Up Up Up$"))
	must(i.t, i.hasAlerts(theOutage...))
	must(i.t, i.prints(muster("get outages -o json"), "^"+regexp.QuoteMeta(outages)+"$"))
	finished := strings.Join(latency[:len(latency)-1], "\n")
	must(i.t, i.prints(muster("probe history check/"+shop+" --since 1h -o json"), "^"+regexp.QuoteMeta(finished)))
}

func (i *installation) loseClaim() {
	i.sh(`kubectl delete persistentvolumeclaim data-muster-0 --wait=false
		kubectl delete pod muster-0`)
	i.awaitPods()
	must(i.t, i.prints("kubectl exec muster-0 -c coordinator -- muster get checks", shop))
	must(i.t, i.prints(muster("get coordinators --no-headers"), `^(muster-\d .*\n?){3}$`))
	must(i.t, i.hasAlerts(theOutage...))
}

func (i *installation) addRemoteOutpost() {
	i.sh(`kubectl create secret generic remote --from-literal token="$(` + muster("token create --role outpost --ephemeral") + `)"
		helm install remote "$MUSTER_DIST"/muster-*.tgz --wait --timeout 4m \
			--set 'remote.join={muster:7700}' --set remote.name=elsewhere --set remote.tokenSecretName=remote`)
	must(i.t, i.prints(`kubectl get pods --no-headers -l app.kubernetes.io/instance=remote`, `^\S+outpost\S* +1/1 .*$`))
	i.awaitOutput(muster("get nodes --no-headers"), `elsewhere\s+Ready`)
}

// deleteNode adds a Node without a kubelet, and runs its outpost as a plain process.
func (i *installation) deleteNode() {
	i.sh(`echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-4", "labels": {"topology.kubernetes.io/zone": "south"}}}' |
			kubectl create -f -
		tar -xzf "$MUSTER_DIST"/muster_*_linux_*.tar.gz muster/muster
		export MUSTER_AGENT_TOKEN=$(kubectl get secret muster-outpost -o 'jsonpath={.data.token}' | base64 -d)
		muster/muster agent --outpost --node node-4 --data-dir node-4 --join muster.default.svc.cluster.local:7700 \
			--check-allow 10.0.0.0/8 >node-4.log 2>&1 &
		echo $! >node-4.pid`)
	i.awaitOutput(muster("get nodes --show-labels"), `node-4\s+Ready.*zone=south`)
	i.sh("kill -KILL $(cat node-4.pid); kubectl delete node node-4")
	time.Sleep(2 * time.Minute) // NodeLost would begin after 50 s
	must(i.t, i.prints(muster("get nodes -o name"), "^node/elsewhere\nnode/node-1\nnode/node-2\nnode/node-3$"))
	must(i.t, i.hasAlerts(theOutage...))
}
