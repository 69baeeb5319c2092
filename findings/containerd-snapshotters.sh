#!/bin/sh
# containerd 1.6.20 (Debian 12): the files of an image depend on the snapshotter.
#
# The default snapshotter, overlayfs, unpacks each layer into an empty directory. The native one unpacks it on top of the lower layers.
# 1. A layer has lib/extra, and /lib is a link to usr/lib in a lower layer. With overlayfs /lib becomes a directory, and /lib/libc is gone.
# 2. A layer has a hard link to a file of a lower layer. With overlayfs the image can't be unpacked.
#
# muster unpacks each layer on a mounted overlay of the lower ones. Output seen:
#   file below a symbolic link: native [extra libc], overlayfs [extra]
#   hard link to a lower layer: native [a b lib usr], overlayfs [import fails: no such file or directory]
#
# Needs root and Debian's containerd. Exit status 1: the behaviour has changed.
set -eu
containerd --version | grep -q ' 1\.6\.20' || { echo "needs containerd 1.6.20" >&2; exit 2; }
# With new PID and mount namespaces and a private /run, containerd and its mounts and files disappear when the script exits.
[ $$ = 1 ] || exec unshare --pid --fork --mount-proc --net sh "$0"
mount -t tmpfs tmpfs /run
dir=$(mktemp -d -p /var/tmp)
cd "$dir"
cat >config.toml <<END
version = 2
root = "$dir/root"
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
END
containerd --config config.toml 2>log &
trap 'kill $!; wait; rm -rf "$dir"' EXIT
timeout 60 sh -c 'until ctr version >/dev/null 2>&1; do sleep 0.1; done'

mkdir -p lower/usr/lib upper/lib mnt
touch lower/usr/lib/libc lower/a upper/lib/extra upper/a
ln -s usr/lib lower/lib
ln upper/a upper/b
tar -cf lower.tar -C lower usr lib a

# show SNAPSHOTTER PATH lists a directory of the image that consists of lower.tar and upper.tar.
show() {
	ids=$(sha256sum lower.tar upper.tar | sed 's/\([^ ]*\).*/"sha256:\1"/' | paste -sd ,)
	chain=$(printf %s "$ids" | tr -d '"' | tr , ' ' | sha256sum | cut -d ' ' -f 1)
	echo "{\"os\":\"linux\",\"architecture\":\"$(dpkg --print-architecture)\",\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[$ids]}}" >config
	echo '[{"Config":"config","RepoTags":["registry.example.com/'"$1:$chain"'"],"Layers":["lower.tar","upper.tar"]}]' >manifest.json
	tar -cf image.tar manifest.json config lower.tar upper.tar
	if ! ctr images import --snapshotter "$1" image.tar >error 2>&1; then
		echo "import fails: $(tail -n 1 error | sed 's/.*\(no such file or directory\).*/\1/')"
		return
	fi
	ctr snapshots --snapshotter "$1" view --target mnt "view-$chain" "sha256:$chain" | sh
	ls "mnt$2" | xargs
	umount mnt
}

# check TITLE PATH SEEN compares the result of both snapshotters with SEEN.
check() {
	got="native [$(show native "$2")], overlayfs [$(show overlayfs "$2")]"
	echo "$1: $got"
	[ "$got" = "$3" ] || { echo "this has changed"; exit 1; }
}

tar -cf upper.tar -C upper lib/extra
check "file below a symbolic link" /lib/ "native [extra libc], overlayfs [extra]"
tar -cf upper.tar -C upper a b
tar --delete -f upper.tar a
check "hard link to a lower layer" / "native [a b lib usr], overlayfs [import fails: no such file or directory]"
