#!/bin/sh
# build.sh DIR ARCH builds a Debian 12 machine for "make soak SUITE=guest-amd64". ARCH is amd64 or arm64. It needs root and a Debian mirror.
# It writes vmlinuz, initrd, disk.img and an ssh key to DIR, unless this version of the script has done so before. Remove DIR to get
# newer packages.
#
# The machine is m1 of docs/tutorials/set-up-a-cluster.md, before step 1. Docker, ufw, firewalld and an NFS server are installed, but disabled.
# busybox.tar in the superuser's home is the image busybox:1, in the format of "docker save".
set -eu
umask 022
usage='usage: build.sh DIR ARCH'
dir=$(realpath -m "${1:?$usage}") arch=${2:?$usage} self=$(realpath "$0")

fail() {
	echo "build.sh: $*" >&2
	exit 1
}
need() { command -v "$1" >/dev/null || fail "$1 is missing: install Debian's package $2"; }

case $arch in
amd64) emulator=qemu-x86_64 ;;
arm64) emulator=qemu-aarch64 ;;
*) fail "ARCH is $arch: must be amd64 or arm64" ;;
esac
[ "$(id -u)" = 0 ] || fail 'must run as root'
# A build is slow, so the script's content decides. Its modification time would change with a Git checkout.
! cmp -s "$self" "$dir/built-by" || exit 0
need mmdebstrap mmdebstrap
need mke2fs e2fsprogs
need ssh-keygen openssh-client

# The packages of another architecture run their scripts through an emulator, which binfmt_misc must know. If it does not, this
# script runs again in a user namespace. Since Linux 6.7, such a namespace has its own binfmt_misc, so the machine's stays unchanged.
# mmdebstrap can't mount a new sysfs there. It prints an error, and binds /sys instead.
binfmt=/proc/sys/fs/binfmt_misc
if [ "$arch" != "$(dpkg --print-architecture)" ] && [ ! -e $binfmt/$emulator ]; then
	need $emulator-static qemu-user-static
	unshare --user sleep infinity &
	holder=$!
	trap 'kill $holder' EXIT
	trap 'exit 1' HUP INT TERM
	while [ "$(readlink /proc/$holder/ns/user)" = "$(readlink /proc/$$/ns/user)" ]; do sleep 0.1; done
	echo '0 0 65536' >/proc/$holder/uid_map
	echo '0 0 65536' >/proc/$holder/gid_map
	nsenter --user --target $holder unshare --mount --pid --kill-child --mount-proc sh -eu <<-END
		mount -t binfmt_misc binfmt_misc $binfmt || { echo 'register $emulator: systemctl restart systemd-binfmt' >&2; exit 1; }
		grep '^:' /usr/lib/binfmt.d/$emulator.conf >$binfmt/register
		"$self" "$dir" $arch </dev/null
	END
	exit
fi

mkdir -p "$dir"
cd "$dir"
rm -rf --one-file-system built-by root image disk.img key key.pub
trap 'rm -rf --one-file-system root image' EXIT

# tiny-initramfs only loads the disk's drivers. Debian's default takes much longer to build and to boot under emulation.
packages=linux-image-cloud-$arch,tiny-initramfs,systemd-sysv,systemd-resolved,dbus,udev,kmod,apparmor,openssh-server
packages=$packages,iproute2,nftables,procps,busybox-static,docker.io,ufw,firewalld,nfs-kernel-server,e2fsprogs,xfsprogs
# shellcheck disable=SC2016 # mmdebstrap passes $1 to its hooks
INITRD=No mmdebstrap --mode=root --variant=apt --architectures="$arch" --include="$packages" --skip=check/qemu \
	--dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
	--customize-hook='chroot "$1" mktirfs -o /initrd -m no -M no --include-modules=virtio_pci,virtio_blk,ext4 "$(ls "$1/lib/modules")"' \
	bookworm root http://deb.debian.org/debian
mv root/initrd initrd
cp root/boot/vmlinuz-* vmlinuz

ssh-keygen -q -t ed25519 -N '' -C guest -f key
home=root$(awk -F : '$3 == 0 { print $6 }' root/etc/passwd) # of the guest's superuser
install -D -m 600 key.pub "$home/.ssh/authorized_keys"
echo m1 >root/etc/hostname
echo '127.0.0.1 localhost m1' >root/etc/hosts
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
cat >root/etc/systemd/network/lan.network <<END
[Match]
Name=en* eth0
[Network]
Address=10.9.0.1/24
Gateway=10.9.0.2
DNS=10.9.0.2
LinkLocalAddressing=no
END
units=root/etc/systemd/system
ln -s /lib/systemd/system/systemd-networkd.service $units/multi-user.target.wants/
rm -f $units/*.wants/docker.* $units/*.wants/containerd.* $units/*.wants/firewalld.* $units/*FirewallD* $units/*.wants/e2scrub* \
	$units/timers.target.wants/* $units/*.wants/nfs-* $units/*.wants/rpcbind.*

mkdir -p image/layer/bin
cp root/bin/busybox image/layer/bin/
for name in $(root/bin/busybox --list); do
	[ "$name" = busybox ] || ln -s busybox "image/layer/bin/$name"
done
tar -cf image/layer.tar --numeric-owner -C image/layer .
printf '{"os":"linux","architecture":"%s","config":{"Env":["PATH=/bin"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
	"$arch" "$(sha256sum image/layer.tar | cut -d ' ' -f 1)" >image/config.json
echo '[{"Config":"config.json","RepoTags":["busybox:1"],"Layers":["layer.tar"]}]' >image/manifest.json
tar -cf "$home/busybox.tar" -C image manifest.json config.json layer.tar

mke2fs -q -t ext4 -E lazy_itable_init=0,lazy_journal_init=0 -d root disk.img 8G # the file is sparse
cp "$self" built-by
