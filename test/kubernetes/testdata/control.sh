#!/bin/sh
# Starts the control plane and the DNS server, and keeps their files in the current directory. This host is no Node.
. ./host.sh
dir=$PWD
ip route add 10.96.0.0/16 via "${NODES%% *}" # the first Node's kube-proxy serves the Services for this host

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout api.key -out api.crt \
	-addext "subjectAltName=IP:$CONTROL,IP:10.96.0.1" 2>openssl.log
echo test,admin,1,system:masters >tokens.csv
kubectl config set-cluster test --server "https://$CONTROL:6443" --certificate-authority api.crt --embed-certs
kubectl config set-credentials admin --token test
kubectl config set-context test --cluster test --user admin
kubectl config use-context test

# As in a cluster of kubeadm, a name can lead to a deleted pod for 30 s. Names below example.test lead to this host.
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
		answer "{{.Name}} 30 IN A $CONTROL"
	}
	template ANY ANY example.test
	template ANY ANY {
		rcode NXDOMAIN
	}
}
END

# audit.log gets a line for each write of muster's service account to a Node or a pod.
cat >audit.yaml <<END
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - level: Metadata
    users: [system:serviceaccount:default:muster]
    verbs: [create, update, patch, delete, deletecollection]
    resources: [{resources: [nodes, nodes/*, pods, pods/*]}]
END
touch audit.log

serve etcd --data-dir /run/etcd
serve kube-apiserver --advertise-address "$CONTROL" --etcd-servers http://127.0.0.1:2379 --service-cluster-ip-range 10.96.0.0/16 \
	--tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens.csv --authorization-mode RBAC \
	--service-account-issuer test --service-account-key-file api.key --service-account-signing-key-file api.key \
	--kubelet-preferred-address-types InternalIP --audit-policy-file audit.yaml --audit-log-path audit.log
await kubectl get --raw /readyz
serve kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --root-ca-file api.crt --flex-volume-plugin-dir "$dir/plugins"
serve kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
serve coredns

# The kubelet applies fsGroup to a volume of the type "local", but not to a hostPath. A claim gets its volume on the Node of its pod.
kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
for node in $(seq "$number"); do
	for name in "node-$node-a" "node-$node-b"; do
		mkdir -p "volumes/$name"
		cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: $name}
spec:
  accessModes: [ReadWriteOnce]
  capacity: {storage: 100Gi}
  storageClassName: local
  local: {path: $dir/volumes/$name}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-$node]}]}]}}
END
	done
done | kubectl create -f -
await kubectl get serviceaccount default
kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
