package cluster

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
)

// kubeAPI is a real kube-apiserver on the coordinator's host. Its users are admin and discovery,
// and each has its name as its token.
type kubeAPI struct {
	*world
	pid  int
	kill func()
}

const kubeURL = "https://127.0.0.1:6443"

func startKubeAPI(t *testing.T, w *world) *kubeAPI {
	etcd := strings.TrimPrefix(etcdtest.Start(t, etcdtest.Config{}).URL, "http://")
	listener := w.listen("coordinator", "127.0.0.1:2379")
	go func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			if out, err := net.Dial("tcp", etcd); err == nil {
				go relayAndClose(in, out)
				go relayAndClose(out, in)
			}
		}
	}()
	w.certify("localhost", day)
	w.write("tokens.csv", "admin,admin,1,system:masters\ndiscovery,discovery,2\n")
	k := &kubeAPI{world: w}
	k.start()
	k.request("POST", rbacPath+"clusterrolebindings", `{metadata: {name: discovery}, subjects: [{kind: User, name: discovery}],
		roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: discovery}}`)
	return k
}

func relayAndClose(to, from net.Conn) {
	_, _ = io.Copy(to, from) // an error only means that one side has gone
	to.Close()
}

func (k *kubeAPI) start() {
	pem := k.files + "/localhost.pem"
	k.pid, k.kill = k.daemon("coordinator", "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
		"--advertise-address=192.0.2.250", "--endpoint-reconciler-type=none", "--tls-cert-file="+pem, "--tls-private-key-file="+pem,
		"--token-auth-file="+k.files+"/tokens.csv", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes", "--service-account-key-file="+pem, "--service-account-signing-key-file="+pem,
		"--watch-cache=false")
	k.request("GET", "/readyz", "")
}

// request repeats an admin's request until it succeeds, because the server and its new APIs need
// time to start.
func (k *kubeAPI) request(method, path, body string) {
	k.t.Helper()
	for start := time.Now(); ; time.Sleep(300 * time.Millisecond) {
		out, err := tryOn(k.Cluster, "coordinator", "curl", "-sSk", "--fail-with-body", "--noproxy", "*", "-X", method, "--data-binary", body,
			"-H", "Authorization: Bearer admin", "-H", "Content-Type: application/yaml", kubeURL+path)
		if err == nil {
			return
		}
		if time.Since(start) > 3*time.Minute {
			k.t.Fatalf("%s %s: %s", method, path, out)
		}
	}
}

const (
	ingressesPath = "/apis/networking.k8s.io/v1/namespaces/default/ingresses"
	gatewayPath   = "/apis/gateway.networking.k8s.io/v1/namespaces/default/"
	rbacPath      = "/apis/rbac.authorization.k8s.io/v1/"
	crdsPath      = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
)

// allow sets the resources that the user discovery may list.
func (k *kubeAPI) allow(resources string) {
	k.request("PUT", rbacPath+"clusterroles/discovery", `{metadata: {name: discovery}, rules: [
		{verbs: [list], apiGroups: ["", networking.k8s.io, gateway.networking.k8s.io], resources: [`+resources+`]}]}`)
}

// source returns the arguments of "muster discover" for this server.
func (k *kubeAPI) source() []string {
	return []string{"kubernetes", "--name=prod", "--kubeconfig", k.write("kubeconfig", `{apiVersion: v1, kind: Config, current-context: c,
		contexts: [{name: c, context: {cluster: c, user: u}}], users: [{name: u, user: {token: discovery}}],
		clusters: [{name: c, cluster: {server: "`+kubeURL+`", tls-server-name: localhost, certificate-authority: ca.crt}}]}`)}
}

func (k *kubeAPI) addGatewayAPI() {
	for _, kind := range []string{"Gateway", "HTTPRoute"} {
		k.request("POST", crdsPath, fmt.Sprintf(`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
			metadata: {name: %[1]s.gateway.networking.k8s.io, annotations: {api-approved.kubernetes.io: "unapproved, a test"}},
			spec: {group: gateway.networking.k8s.io, scope: Namespaced, names: {plural: %[1]s, kind: %[2]s}, versions: [
			{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`,
			strings.ToLower(kind)+"s", kind))
	}
}

func (k *kubeAPI) addIngress(name, rules string) {
	k.request("POST", ingressesPath, fmt.Sprintf("{metadata: {name: %s}, spec: {rules: %s}}", name, rules))
}

func TestOnHostsDiscoveryFollowsKubernetesAndSurvivesItsFailures(t *testing.T) {
	Binary(t)
	needProgram(t, "kube-apiserver")
	needProgram(t, "curl")
	w := startWorld(t, worldConfig{nodes: 1, names: "192.0.2.1 shop.test blog.test long.test"})
	w.certify("blog.test", 90*day)
	k := startKubeAPI(t, w)
	source := k.source()
	beats := func() int { return len(w.inbox.bodies("heartbeat")) }
	awaitRounds := func(n int) {
		t.Helper()
		n += beats()
		w.await(w.patience(), "more good rounds have ended", func() bool { return beats() >= n })
	}
	mustHave := func(want string) {
		t.Helper()
		if got := allTargets(w.Cluster); got != want {
			w.fail("got the targets %s, want %s", got, want)
		}
	}

	// Kubernetes 1.34 answers 403 for an API that does not exist, if the user lacks the right for
	// it.
	k.allow("ingresses")
	log := startDiscovery(w.Cluster, editorConfig(w.Cluster, "editor"),
		append(source, "--prune-after=2s", "--heartbeat=http://"+inboxAddress+"/heartbeat")...)
	awaitRounds(1)
	k.allow("ingresses, httproutes, gateways")
	k.addGatewayAPI()
	k.request("POST", gatewayPath+"gateways", `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: main},
		spec: {listeners: [{name: a, protocol: HTTP, port: 80}, {name: b, protocol: HTTPS, port: 443}]}}`)
	k.request("POST", gatewayPath+"httproutes", `{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: blog},
		spec: {hostnames: [blog.test], parentRefs: [{name: main}]}}`)
	k.addIngress("odd", `[{host: "*.shop.test"}, {}]`)
	k.addIngress(strings.Repeat("a", 253), "[{host: long.test}]")
	k.addIngress("shop", "[{host: shop.test}]")
	awaitRounds(2)
	mustHave("http://long.test/ http://shop.test/ https://blog.test/")
	w.awaitState("Up")

	// A pod has a service account, and neither HOME nor a kubeconfig.
	out, err := tryOn(w.Cluster, "coordinator", "unshare", "--mount", "sh", "-ec", `mount -t tmpfs pod /var/run
		dir=/var/run/secrets/kubernetes.io/serviceaccount; mkdir -p $dir; cp $1/ca.crt $dir; printf discovery >$dir/token
		env -i KUBERNETES_SERVICE_HOST=localhost KUBERNETES_SERVICE_PORT=6443 $0 discover kubernetes --name pod --dry-run`, w.bin, w.files)
	if err != nil || strings.Count(out, "kind: Check") != 3 {
		t.Errorf("in a pod: %v\n%s", err, out)
	}

	k.request("DELETE", ingressesPath+"/"+strings.Repeat("a", 253), "")
	const kept = "http://shop.test/ https://blog.test/"
	took := w.await(w.patience(), "the check of the deleted Ingress goes", func() bool { return allTargets(w.Cluster) == kept })
	if took < time.Second {
		t.Errorf("the check went after %v", took)
	}

	// mustFail waits for a cause in the log. No heartbeat may come from then until --prune-after
	// has passed.
	mustFail := func(cause string, fault func()) {
		t.Helper()
		seen := len(log())
		fault()
		w.await(w.patience(), "the log names "+cause, func() bool { return strings.Contains(log()[seen:], cause) })
		before := beats()
		w.Throughout(pick(t, time.Second, 5*time.Second), "the heartbeat has stopped", func() bool { return beats() == before })
		mustHave(kept)
	}
	if soak(t) { // On an open connection, only the round's 30 s end the wait.
		mustFail("timed out", func() { w.noError(syscall.Kill(k.pid, syscall.SIGSTOP)) })
		w.noError(syscall.Kill(k.pid, syscall.SIGCONT))
		awaitRounds(1)
	}
	mustFail(`cannot list resource \"gateways\"`, func() { k.allow("ingresses, httproutes") })
	k.allow("ingresses, httproutes, gateways")
	awaitRounds(1)
	// Kubernetes deletes the routes before their definition. A round may see that, and pause a
	// check. So count the writes now.
	writes := strings.Count(log(), "check written")
	mustFail("httproutes: 404", func() { k.request("DELETE", crdsPath+"/httproutes.gateway.networking.k8s.io", "") })

	w.noError(syscall.Kill(k.pid, syscall.SIGSTOP))
	if _, err := w.Try(slices.Concat([]string{"discover"}, source, []string{"--once"})...); !strings.Contains(fmt.Sprint(err), "timeout") {
		t.Errorf("with a frozen server: got %v", err)
	}
	mustFail("connection refused", k.kill)
	if notes := strings.Count(log(), "*.shop.test"); writes != 5 || notes != 1 {
		t.Errorf("got %d writes and %d notes about the wildcard, want 5 and 1:\n%s", writes, notes, log())
	}
}
