package compare

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// kubeletFiles configure the servers. TOOLS stands for the directory of their programs.
var kubeletFiles = map[string]string{
	"tokens.csv": "test,admin,1,system:masters\n",
	"kubeconfig": `{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "users": [{"name": "u", "user": {"token": "test"}}],
		"clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": true}}]}`,
	"pods.conflist": `{"cniVersion": "1.0.0", "name": "pods",
		"plugins": [{"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.77.0.0/20"}}]}`,
	"containerd.toml": `
version = 2
root = "` + nodeDir + `/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "` + nodeDir + `/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "` + registry + `/pause:1"
cni = { conf_dir = "` + nodeDir + `", bin_dir = "TOOLS" }
restrict_oom_score_adj = true # works without CAP_SYS_RESOURCE
disable_hugetlb_controller = true
disable_apparmor = true # would load a profile into the machine's kernel
enable_unprivileged_ports = true # this and the next are defaults of containerd 2
enable_unprivileged_icmp = true
`,
	"kubelet.yaml": `
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
protectKernelDefaults: true # fail instead of writing a sysctl
cgroupDriver: cgroupfs
enforceNodeAllocatable: []
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
failSwapOn: false
oomScoreAdj: 0
makeIPTablesUtilChains: false
registryPullQPS: 0
volumePluginDir: ` + nodeDir + `/plugins
clusterDNS: [10.77.0.1] # muster's address for DNS
clusterDomain: cluster.local
`,
}

// featureGates enables the fields that muster supports and that are new in this version of
// Kubernetes.
const featureGates = "--feature-gates=ContainerRestartRules=true,HostnameOverride=true"

// kubelet is a real Kubernetes node with an API server. It has no scheduler and no controllers.
type kubelet struct {
	*host
	client *http.Client
}

func startKubelet(h *host, tools string, objects []object) *kubelet {
	if !hasCgroupsV1() {
		h.t.Fatal("the reference node needs cgroups of version 1")
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(h.t, err)
	keyFile := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})
	must(h.t, os.WriteFile(filepath.Join(h.dir, "accounts.key"), keyFile, 0o600))
	for name, content := range kubeletFiles {
		must(h.t, os.WriteFile(filepath.Join(h.dir, name), []byte(strings.ReplaceAll(content, "TOOLS", tools)), 0o600))
	}
	// The kubelet insists on six sysctls of the whole machine. Files with the wanted values hide
	// the real ones.
	h.sh(`for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
			kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
			file=$(mktemp -p /run); echo ${setting#*=} >$file; mount --bind $file /proc/sys/${setting%=*}
		done
		mount -t tmpfs -o mode=755 tmpfs /var/lib; mount -t tmpfs -o mode=755 tmpfs /var/log # some paths there are fixed
		mkdir /sys/class/net
		mount --make-rshared /`)
	start := func(command string) {
		args := strings.Fields(strings.ReplaceAll(command, "DIR", nodeDir))
		cmd := exec.Command(filepath.Join(tools, args[0]), args[1:]...)
		cmd.Env = []string{"PATH=" + tools + ":/usr/sbin:/usr/bin:/sbin:/bin", "HOME=" + nodeDir}
		h.start(args[0], cmd)
	}
	start("containerd --config DIR/containerd.toml")
	start("etcd --data-dir /run/etcd")
	start(`kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir DIR/certs --token-auth-file DIR/tokens.csv
		--advertise-address ` + nodeIP + ` --service-cluster-ip-range 10.96.0.0/16 --kubelet-preferred-address-types InternalIP
		--service-account-key-file DIR/accounts.key --service-account-signing-key-file DIR/accounts.key --service-account-issuer test
		` + featureGates)
	k := &kubelet{h, &http.Client{Timeout: patience, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext:     func(ctx context.Context, _, address string) (net.Conn, error) { return h.dial(ctx, address) },
	}}}
	h.await(func() error {
		_, err := k.call("GET", "namespaces/default/services/kubernetes", nil)
		return err
	})
	_, err = k.call("POST", "namespaces", object{"metadata": object{"name": namespace}})
	must(h.t, err)
	if refused := k.create(objects); len(refused) > 0 {
		h.t.Fatal(refused)
	}
	start("kubelet --config DIR/kubelet.yaml --kubeconfig DIR/kubeconfig --root-dir DIR/kubelet --cert-dir DIR/certs " +
		"--node-ip " + nodeIP + " " + featureGates)
	h.await(func() error {
		text, err := k.call("GET", "nodes/"+nodeName, nil)
		if err == nil && !strings.Contains(text, `"KubeletReady"`) {
			err = fmt.Errorf("the node is not ready: %s", text)
		}
		return err
	})
	return k
}

func (k *kubelet) call(method, path string, body object) (string, error) {
	var content []byte
	if body != nil {
		content = toJSON(body)
	}
	req, err := http.NewRequest(method, "https://127.0.0.1:6443/api/v1/"+path, bytes.NewReader(content))
	must(k.t, err)
	req.Header = http.Header{"Authorization": {"Bearer test"}, "Content-Type": {"application/json"}}
	resp, err := k.client.Do(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if resp.StatusCode >= 300 {
		return "", fmt.Errorf("%s %s: %s", method, path, text)
	}
	return string(text), err
}

func (k *kubelet) get(path string) (o object) {
	text, err := k.call("GET", path, nil)
	must(k.t, err)
	must(k.t, json.Unmarshal([]byte(text), &o))
	return o
}

const podsPath = "namespaces/" + namespace + "/pods"

func (k *kubelet) create(objects []object) map[string]string {
	refused := map[string]string{}
	for _, o := range objects {
		if o["kind"] == "Pod" {
			o = merge(merge(object{}, o), object{"spec": object{"nodeName": nodeName}})
		}
		path := "namespaces/" + namespace + "/" + strings.ToLower(o["kind"].(string)) + "s?fieldValidation=Strict"
		if _, err := k.call("POST", path, o); err != nil {
			refused[at(o, "metadata", "name").(string)] = err.Error()
		}
	}
	return refused
}

func (k *kubelet) pods() []any { return list(k.get(podsPath), "items") }

func (k *kubelet) log(pod, container string) string {
	text, err := k.call("GET", podsPath+"/"+pod+"/log?container="+container, nil)
	if err != nil {
		k.t.Error(err)
	}
	return text
}

func (k *kubelet) remove(pod string) {
	_, err := k.call("DELETE", podsPath+"/"+pod+"?gracePeriodSeconds=1", nil)
	must(k.t, err)
}

func (k *kubelet) allocatable() any { return at(k.get("nodes/"+nodeName), "status", "allocatable") }
