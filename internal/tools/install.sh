#!/bin/sh
# install.sh [PACKAGE...] installs the given Debian packages, if they are missing.
# It also installs the missing system dependencies of CI: a C compiler for the race detector, musl as a second resolver, git for
# fresh clones, setpriv to run as a non-root user, systemd-analyze to verify the units, BusyBox for test images,
# mkfs.ext4 and fsfreeze for a small disk, nft and iptables for rules, redis for the shop example, Node and ws as servers for probes,
# PostgreSQL for shared volumes, PgBouncer, MariaDB and twemproxy for checks of databases,
# Prometheus for the alert rules, blackbox_exporter, tinyproxy and Squid to compare verdicts,
# nginx, Postfix, dnsmasq, monitoring plugins, Alertmanager, ntfy, iproute2, traceroute, OpenSSL, curl and borgmatic for checks
# and alerts, WireGuard for simulated networks, etcd as an old external store,
# Chromium and axe-core for the page and for load tests' reports, grpcurl, Python and protoc for the examples of the API,
# openapi-typescript for its description, actionlint for the workflows, and Helm for the chart.
set -eu
packages=
for package; do
	[ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || packages="$packages $package"
done
need() { command -v "$1" >/dev/null 2>&1 || packages="$packages $2"; }
need gcc "gcc libc6-dev"
need musl-gcc musl-tools
need git git
need nft nftables
need mkfs.ext4 e2fsprogs
need iptables-legacy iptables
need setpriv util-linux
need fsfreeze util-linux
need systemd-analyze systemd
need busybox busybox-static
need redis-server redis-server
[ -n "$(find /usr/lib/postgresql -name initdb 2>/dev/null)" ] || packages="$packages postgresql"
need /usr/sbin/pgbouncer pgbouncer
need /usr/sbin/nutcracker nutcracker
need mariadb-install-db mariadb-server
need etcd etcd-server
need node nodejs
[ -e /usr/share/nodejs/ws ] || packages="$packages node-ws"
need npm npm
need chromium "chromium fonts-dejavu-core"
need prometheus prometheus
need prometheus-blackbox-exporter prometheus-blackbox-exporter
need /usr/sbin/nginx nginx
need /usr/sbin/dnsmasq dnsmasq-base
need /usr/sbin/postfix postfix
need tinyproxy tinyproxy-bin
need /usr/sbin/squid squid
need prometheus-alertmanager prometheus-alertmanager
need ss iproute2
need wireguard-go wireguard-go
need wg wireguard-tools
need curl curl
need traceroute traceroute
need borgmatic borgmatic
need openssl openssl
need /usr/lib/nagios/plugins/check_http monitoring-plugins-basic
need ps procps
need protoc protobuf-compiler
need grpc_python_plugin protobuf-compiler-grpc
[ -e /usr/include/google/protobuf/timestamp.proto ] || packages="$packages libprotobuf-dev"
/usr/bin/python3 -c 'import grpc, google.protobuf' 2>/dev/null || packages="$packages python3-grpcio python3-protobuf"
install_conda() {
	micromamba create -q -y -p "/usr/local/lib/$1" -c conda-forge "${3:-$1}=$2"
	ln -sf "/usr/local/lib/$1/bin/$1" "/usr/local/bin/$1"
}
need_micromamba() {
	command -v micromamba >/dev/null 2>&1 && return
	echo "$1 is missing, and Debian 12 lacks it: install micromamba, so that it can come from conda-forge" >&2
	exit 1
}
if ! command -v ntfy >/dev/null 2>&1; then
	need_micromamba ntfy
	install_conda ntfy 2.21.0
fi
# The tests of logins need oidc-provider, which needs a newer Node than Debian 12 has.
provider=/usr/local/lib/oidc-provider
if [ ! -e $provider/node_modules/oidc-provider ]; then
	need_micromamba "Node 22"
	micromamba create -q -y -p $provider/node -c conda-forge nodejs=22.22.3
	PATH=$provider/node/bin:$PATH npm install --silent --ignore-scripts --prefix $provider oidc-provider@9.13.3
fi
# The tests of discovery need kube-apiserver.
if ! command -v kube-apiserver >/dev/null 2>&1; then
	need_micromamba kube-apiserver
	micromamba create -q -y -p /usr/local/lib/kubernetes-server -c conda-forge kubernetes-server=1.34.3
	ln -sf /usr/local/lib/kubernetes-server/bin/kube-apiserver /usr/local/bin/kube-apiserver
fi
# Debian has only MariaDB, which lacks MySQL's login method caching_sha2_password.
if [ ! -e /usr/local/lib/mysql-server/bin/mysqld ]; then
	need_micromamba MySQL
	micromamba create -q -y -p /usr/local/lib/mysql-server -c conda-forge mysql-server=9.6.0
fi
# install_go NAME VERSION PACKAGE [CONDA_NAME] installs a Go program that Debian lacks. conda-forge's build saves the time to compile it.
install_go() {
	if command -v "$1" >/dev/null 2>&1; then
		return
	elif command -v micromamba >/dev/null 2>&1; then
		install_conda "$1" "$2" "${4:-}"
	else
		GOBIN=/usr/local/bin go install "$3@v$2"
	fi
}
install_go grpcurl 1.9.3 github.com/fullstorydev/grpcurl/cmd/grpcurl
install_go actionlint 1.7.12 github.com/rhysd/actionlint/cmd/actionlint
install_go helm 4.2.0 helm.sh/helm/v4/cmd/helm kubernetes-helm
# Debian has neither axe-core nor openapi-typescript.
install_from_npm() {
	[ -e /usr/local/lib/axe-core/node_modules/axe-core ] || npm install --silent --ignore-scripts --prefix /usr/local/lib/axe-core axe-core@4.14.1
	[ -e /usr/local/lib/openapi-typescript/node_modules/openapi-typescript ] ||
		npm install --silent --ignore-scripts --prefix /usr/local/lib/openapi-typescript openapi-typescript@7.13.0 typescript@5.9.3
}
if [ -z "$packages" ]; then
	install_from_npm
	exit
fi
apt-get update -q
# Debian starts a server when it is installed, unless policy-rc.d forbids it. The tests start their own servers.
if [ ! -e /usr/sbin/policy-rc.d ]; then
	trap 'rm -f /usr/sbin/policy-rc.d' EXIT
	trap 'exit 1' HUP INT TERM
	printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
	chmod 755 /usr/sbin/policy-rc.d
fi
# shellcheck disable=SC2086 # a list of packages
DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends $packages
# Keep the newly installed servers from starting at the next boot.
for package in $packages; do
	case $package in
	nginx | ntfy | nutcracker | pgbouncer | postfix | postgresql | prometheus* | redis-server | squid) systemctl disable "$package" ;;
	mariadb-server) systemctl disable mariadb ;;
	etcd-server) systemctl disable etcd ;;
	esac
done
install_from_npm
