#!/bin/sh
# build.sh DIR builds images of real servers from Debian's packages, for "make soak SUITE=images" and "make bench NAME=images".
# It needs root, mmdebstrap and a Debian mirror. It writes DIR/NAME.tar in the format of "docker save", tagged registry.example.com/NAME:1.
#
# A server's image has three layers: Debian, the server's packages, and the directory NAME next to this script as /app.
# The first two are cached in DIR; remove it to get newer packages.
set -eu
umask 022
src=$(realpath "$(dirname "$0")")
mkdir -p "${1:?usage: build.sh DIR}"
cd "$1"

# layer NAME compresses the tar archive layer.tar, and records its uncompressed digest.
layer() {
	gzip -nc layer.tar >"$1.gz"
	sha256sum layer.tar | cut -d ' ' -f 1 >"$1.id"
	rm layer.tar
}

# packages NAME PACKAGE... makes a layer of the files that the packages add to the base.
packages() {
	name=$1
	shift
	[ ! -f "$name.id" ] || return 0
	echo "installing $*"
	rm -rf build
	mkdir -p build/lower build/upper/dev build/work build/root lists
	tar -xf base.gz --numeric-owner -C build/lower
	unshare --mount --pid --fork sh -eu -s "$@" >"$name.log" 2>&1 <<-'END' || { tail "$name.log" >&2; exit 1; }
		mount -t overlay overlay -o lowerdir=build/lower,upperdir=build/upper,workdir=build/work,metacopy=off build/root
		mount --bind lists build/root/var/lib/apt/lists
		mount -t proc proc build/root/proc
		for path in /dev /etc/hosts /etc/resolv.conf; do mount --rbind $path build/root$path; done
		DEBIAN_FRONTEND=noninteractive chroot build/root sh -c \
			"apt-get update && apt-get install -y --no-install-recommends $* && apt-get clean" </dev/null
	END
	find build/upper -type c -delete # overlayfs' whiteouts
	tar -cf layer.tar --numeric-owner -C build/upper .
	layer "$name"
	rm -rf build
}

# image NAME CONFIG LAYER... writes NAME.tar. CONFIG has fields of the image's configuration, in JSON.
image() {
	name=$1 config=$2 ids='' files=''
	shift 2
	for l; do
		ids="$ids,\"sha256:$(cat "$l.id")\"" files="$files,\"$l.gz\""
	done
	printf '{"os":"linux","architecture":"%s","config":{%s},"rootfs":{"type":"layers","diff_ids":[%s]}}' \
		"$(dpkg --print-architecture)" "$config" "${ids#,}" >config.json
	printf '[{"Config":"config.json","RepoTags":["registry.example.com/%s:1"],"Layers":[%s]}]' "$name" "${files#,}" >manifest.json
	printf '%s.gz\n' "$@" | tar -cf "$name.tar" manifest.json config.json -T -
	rm manifest.json config.json
}

# server NAME CONFIG PACKAGE... builds a server's image.
server() {
	name=$1 config=$2
	shift 2
	packages "$name" "$@"
	rm -rf build
	mkdir build
	cp -r "$src/$name" build/app
	if [ "$name" = nginx ]; then
		mkdir -p build/var/log/nginx
		ln -s /dev/stdout build/var/log/nginx/access.log
		ln -s /dev/stderr build/var/log/nginx/error.log
	fi
	tar -cf layer.tar --numeric-owner --mtime @0 --mode a+rX -C build .
	layer "$name-app"
	rm -r build
	image "$name" "\"Entrypoint\":[\"/app/entrypoint\"],$config" base "$name" "$name-app"
}

if [ ! -f base.id ]; then
	mmdebstrap --variant=apt --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' \
		--dpkgopt='path-exclude=/usr/share/locale/*' --skip=output/dev \
		--customize-hook='for f in hosts hostname resolv.conf; do rm -f "$1/etc/$f" && touch "$1/etc/$f"; done' \
		bookworm layer.tar http://deb.debian.org/debian
	layer base
fi
image base '"Cmd":["bash"]' base

# containerd's sandbox image. Like Kubernetes' pause, catatonit is a small static C program.
packages pause catatonit
image pause '"Entrypoint":["/usr/bin/catatonit","-P"]' pause

server nginx '"Cmd":["nginx","-g","daemon off;"],"StopSignal":"SIGQUIT"' nginx-light
server redis '"Cmd":["redis-server"],"WorkingDir":"/data","Volumes":{"/data":{}}' redis-server
server postgres '"Cmd":["postgres"],"StopSignal":"SIGINT","Volumes":{"/var/lib/postgresql/data":{}},
	"Env":["PATH=/usr/lib/postgresql/15/bin:/usr/sbin:/usr/bin","PGDATA=/var/lib/postgresql/data"]' postgresql-15 gosu
server java '"Cmd":["java","/app/Server.java"],"WorkingDir":"/data"' openjdk-17-jre-headless gosu
server python '"Cmd":["python3","/app/server.py"],"WorkingDir":"/data","Env":["PYTHONUNBUFFERED=1"]' python3
