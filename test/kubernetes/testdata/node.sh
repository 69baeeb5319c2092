#!/bin/sh
# Starts Kubernetes in a simulated host with the address $NODE, and keeps all files in the current directory. The servers end with the host.
set -eu
umask 022
dir=$PWD
serve() { "$@" >"$1.log" 2>&1 & }
await() {
	for _ in $(seq 240); do
		"$@" >await.log 2>&1 && return
		sleep 0.5
	done
	cat await.log >&2
	return 1
}
# overlay FILE TEXT changes a file for this host only.
overlay() {
	target=$(readlink -m "$1")
	case $target in /run/*) install -D /dev/null "$target" ;; esac
	echo "$2" >"/run/overlay-${1##*/}"
	mount --bind "/run/overlay-${1##*/}" "$target"
}

# No server can change a setting of the whole machine. The kubelet insists on six of them, and gets files with its values.
for group in fs kernel vm; do
	mount --rbind -o ro /proc/sys/$group /proc/sys/$group
done
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
	kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
	overlay "/proc/sys/${setting%=*}" "${setting#*=}"
done
overlay /etc/resolv.conf "nameserver $NODE"
mount -t tmpfs -o mode=755 tmpfs /var/lib
mount -t tmpfs -o mode=755 tmpfs /var/log
mkdir /sys/class/net
mount --make-rshared /
ip route add 10.96.0.0/16 dev eth0 # so that the host can call Services

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout api.key -out api.crt \
	-addext "subjectAltName=IP:$NODE,IP:10.96.0.1" 2>openssl.log
echo test,admin,1,system:masters >tokens.csv
kubectl config set-cluster test --server "https://$NODE:6443" --certificate-authority api.crt --embed-certs
kubectl config set-credentials admin --token test
kubectl config set-context test --cluster test --user admin
kubectl config use-context test

cat >pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
	{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
END
cat >containerd.toml <<END
version = 2
root = "$dir/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "$dir/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "busybox:test"
cni = { conf_dir = "$dir", bin_dir = "$MUSTER_KUBELET" }
restrict_oom_score_adj = true
disable_hugetlb_controller = true
disable_apparmor = true
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$NODE]
clusterDomain: cluster.local
enforceNodeAllocatable: []
evictionHard: {memory.available: "0%"}
failSwapOn: false
imageGCHighThresholdPercent: 100
makeIPTablesUtilChains: false
oomScoreAdj: 0
protectKernelDefaults: true
volumePluginDir: $dir/plugins
END
# As in a cluster of kubeadm, a name can lead to a deleted pod for 30 s. Names below example.test lead to the node.
cat >Corefile <<END
cluster.local {
	kubernetes {
		kubeconfig $KUBECONFIG test
		ttl 30
	}
	cache 30
}
. {
	template IN A example.test {
		answer "{{.Name}} 30 IN A $NODE"
	}
	template ANY ANY example.test
	template ANY ANY {
		rcode NXDOMAIN
	}
}
END

serve containerd --config containerd.toml
serve etcd --data-dir /run/etcd
serve kube-apiserver --advertise-address "$NODE" --etcd-servers http://127.0.0.1:2379 --service-cluster-ip-range 10.96.0.0/16 \
	--tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens.csv --authorization-mode RBAC \
	--service-account-issuer test --service-account-key-file api.key --service-account-signing-key-file api.key \
	--kubelet-preferred-address-types InternalIP
await ctr version
for image in busybox.tar "$MUSTER_DIST"/*.oci.tar; do
	ctr --namespace k8s.io images import "$image"
done
await kubectl get --raw /readyz
serve kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --root-ca-file api.crt --flex-volume-plugin-dir "$dir/plugins"
serve kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
serve kubelet --kubeconfig "$KUBECONFIG" --config kubelet.yaml --root-dir "$dir/kubelet" --cert-dir "$dir/certs" --node-ip "$NODE" \
	--node-labels topology.kubernetes.io/zone=north
serve coredns
await kubectl wait --for condition=Ready "node/$(hostname)"
serve kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0 --oom-score-adj 0

# The kubelet applies fsGroup to a volume of the type "local", but not to a hostPath.
for name in v1 v2 v3 v4 v5 v6; do
	mkdir -p volumes/$name
	cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 100Gi}
  local: {path: $dir/volumes/$name}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
done | kubectl create -f -
await kubectl get serviceaccount default
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
