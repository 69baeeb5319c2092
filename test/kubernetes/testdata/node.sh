#!/bin/sh
# Starts a Node. Its disk is a directory with the host's name, so the script also serves for each later boot.
. ./host.sh
mkdir -p "$(hostname)"
cd "$(hostname)"
dir=$PWD

# The kubelet insists on six settings of the whole machine, and gets files with its values.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
	kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
	overlay "/proc/sys/${setting%=*}" "${setting#*=}"
done
mkdir /sys/class/net
mount --make-rshared /
echo 1 >/proc/sys/net/ipv4/ip_forward
ip route add 10.96.0.0/16 dev eth0 # so that the host can call Services

cat >pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
	{"type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
	"ipam": {"type": "host-local", "subnet": "10.244.$own_number.0/24", "dataDir": "$dir/addresses"}}]}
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
clusterDNS: [$CONTROL]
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
serve containerd --config containerd.toml
await ctr version
if [ ! -d kubelet ]; then
	for image in ../busybox.tar "$MUSTER_DIST"/*.oci.tar; do
		ctr --namespace k8s.io images import "$image"
	done
fi
cat >start-kubelet <<END
kubelet --kubeconfig "$KUBECONFIG" --config "$dir/kubelet.yaml" --root-dir "$dir/kubelet" --cert-dir "$dir/certs" --node-ip "$ADDRESS" \
	--node-labels topology.kubernetes.io/zone=zone-$own_number >>"$dir/kubelet.log" 2>&1 &
END
sh start-kubelet
await kubectl get node "$(hostname)"
serve kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.244.0.0/16 --conntrack-max-per-core 0 --oom-score-adj 0
