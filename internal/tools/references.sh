#!/bin/sh
# references.sh DIR puts curl, dig and blackbox_exporter into DIR/bin, for "make soak SUITE=verdicts". It installs nothing else.
# It needs Debian 12 and micromamba.
set -eu
mkdir -p "$1/bin"
cd "$1"
micromamba create -q -y -p "$PWD/conda" --override-channels -c conda-forge curl=8.23.0 'openssl=3.5.*'
ln -sf ../conda/bin/curl bin/
# conda-forge has no dig. The patterns allow Debian's security updates.
apt-get download 'bind9-dnsutils=1:9.18.*' 'bind9-libs=1:9.18.*' \
	libfstrm0 libjemalloc2 libjson-c5 liblmdb0 libmaxminddb0 libnghttp2-14 libprotobuf-c1 libuv1 libxml2 libicu72
for package in *.deb; do
	dpkg -x "$package" debian
	rm "$package"
done
cat >bin/dig <<'EOF'
#!/bin/sh
usr=${0%/*}/../debian/usr
LD_LIBRARY_PATH=$(echo "$usr"/lib/*-linux-gnu) exec "$usr/bin/dig" "$@"
EOF
chmod +x bin/dig
GOBIN=$PWD/bin go install github.com/prometheus/blackbox_exporter@v0.29.1
