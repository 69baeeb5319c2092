#!/bin/sh
# kubelet.sh DIR puts the programs of a Kubernetes cluster into DIR/bin, for the soak suites "kubelet" and "kubernetes". It installs
# nothing, so no server starts. It needs Debian 12 and micromamba.
set -eu
kubernetes=1.34.3
mkdir -p "$1/bin"
cd "$1"
# The patterns allow Debian's security updates.
apt-get download 'containerd=1.6.20*' 'runc=1.1.5*' 'containernetworking-plugins=1.1.1*' 'etcd-server=3.4.23*'
for package in *.deb; do
	dpkg -x "$package" debian
	rm "$package"
done
micromamba create -q -y -p "$PWD/conda" --override-channels -c conda-forge kubernetes-node=$kubernetes kubernetes-server=$kubernetes \
	kubernetes-client=$kubernetes kubernetes-helm=4.2.0 coredns=1.8.4
cd bin
ln -sf ../debian/usr/bin/* ../debian/usr/lib/cni/* ../conda/bin/kube* ../conda/bin/helm ../conda/bin/coredns .
