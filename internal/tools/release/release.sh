#!/bin/sh
# release.sh DIST VERSION ARCH... is "make release". It replaces the files of a release in DIST. All times in them are that of the
# commit, or SOURCE_DATE_EPOCH, so the same commit and Go version give the same files. The ARCH arm64 includes an archive for macOS.
set -eu
umask 022
usage='usage: release.sh DIST VERSION ARCH...'
dist=$(realpath -m "${1:?$usage}") version=${2:?$usage}
shift 2
cd "$(dirname "$0")/../../.."
top=$PWD
echo "$version" | grep -Eqx '[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?' || {
	echo "release.sh: VERSION is $version: want one such as 0.1.0 or 0.2.0-rc.1" >&2
	exit 2
}
: "${SOURCE_DATE_EPOCH:=$(git log -1 --format=%ct)}"
: "${MAINTAINER:=muster maintainers <musterhq@users.noreply.github.com>}"
export SOURCE_DATE_EPOCH MAINTAINER
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$stage/out" "$stage/muster/man" "$stage/muster/completions" "$stage/units"
archive() { tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --mode=go-w,a+rX "$@"; }

(cd internal/tools/release && go build -o "$stage/" . github.com/goreleaser/nfpm/v2/cmd/nfpm)

# $stage/muster is the content of an archive.
go run -tags manuals -ldflags "-X github.com/musterhq/muster/internal/version.release=$version" ./cmd/muster "$stage/muster"
gzip -9n "$stage"/muster/man/*.1
cp -R LICENSE README.md CHANGELOG.md SECURITY.md docs deploy "$stage/muster/"
for arch; do
	for os in linux darwin; do
		GOOS=$os GOARCH=$arch go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/muster
	done
done | LC_ALL=C sort -u >"$stage/modules"
printf '%s\n' "go $(go env GOVERSION) $(go env GOROOT)" "uPlot bundled $top/ui/style/uplot" \
	"idiomorph bundled $top/ui/assets" >>"$stage/modules"
"$stage/release" licenses <"$stage/modules" >"$stage/muster/licenses.txt"
cp "$stage/muster/licenses.txt" "$stage/out/"

for unit in deploy/systemd/*.service; do
	sed -e '1,/^$/d' -e 's,/usr/local/bin/,/usr/bin/,' "$unit" >"$stage/units/${unit##*/}" # the first lines say how to install it by hand
done
cat >"$stage/changelog.yaml" <<END
- semver: $version
  date: $(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)
  packager: $MAINTAINER
  deb: {urgency: medium, distributions: [stable]}
  changes: [{note: See /usr/share/doc/muster/CHANGELOG.md.}]
END

for arch; do
	GOARCH=$arch ${MAKE:-make} --no-print-directory build VERSION="$version" out="$stage/muster/muster"
	(
		cd "$stage"
		export ARCH="$arch" VERSION="$version"
		find muster units -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} + # nfpm keeps the times of the files in a tree
		for format in deb rpm; do
			./nfpm package --config muster/deploy/package/nfpm.yaml --packager $format --target out/
		done
		archive -cf - muster | gzip -9n >"out/muster_${version}_linux_$arch.tar.gz"
		./release image muster "$arch" "$version" image
		archive -C image -cf "out/muster_${version}_linux_$arch.oci.tar" blobs index.json manifest.json oci-layout
		rm -r image
	)
	if [ "$arch" = arm64 ]; then
		GOOS=darwin GOARCH=$arch ${MAKE:-make} --no-print-directory build VERSION="$version" out="$stage/muster/muster"
		archive -C "$stage" -cf - muster | gzip -9n >"$stage/out/muster_${version}_darwin_$arch.tar.gz"
	fi
done

# A chart is an archive of its directory, so a release needs no Helm. Helm reads no links.
cp -RL deploy/helm "$stage/"
sed -i -E "s/^(version|appVersion):.*/\1: $version/" "$stage/helm/muster/Chart.yaml"
archive -C "$stage/helm" -cf - muster | gzip -9n >"$stage/out/muster-$version.tgz"

cd "$stage/out"
sums=$(sha256sum -- *)
echo "$sums" >SHA256SUMS
mkdir -p "$dist"
rm -f "$dist"/muster_*.deb "$dist"/muster-*.rpm "$dist"/muster_*.tar "$dist"/muster_*.tar.gz "$dist"/muster-*.tgz
mv -- * "$dist/"
ls "$dist"
