#!/bin/sh
# Gives a lab machine the mounts of the Kairos OS, before systemd starts.
# Usage: kairos_os.sh DISK MEDIA [HOST_DIRECTORY...]
# Source: kairos-io/kairos, immucore and kairos-init/pkg/bundled/cloudconfigs/00_rootfs.yaml.
set -eu
disk=$1 media=$2
shift 2
persistent="/etc/cni /etc/k0s /etc/kubernetes /etc/rancher /etc/ssh /etc/sysconfig /etc/systemd /home /opt /root
    /var/lib/cni /var/lib/k0s /var/lib/kubelet /var/lib/rancher /var/lib/kairos /var/log"

# The image: the host's programs, below those of the OS.
mount --make-rprivate /
mount -t tmpfs -o mode=755 image "$disk/root"
cd "$disk/root"
mkdir usr etc var tmp oem media proc sys dev run old
for link in bin sbin lib lib64; do ln -s "usr/$link" "$link"; done
for directory in usr proc sys dev run; do mount --rbind "/$directory" "$directory"; done
mount -o remount,bind,ro usr
mount -t overlay -o "ro,lowerdir=$disk/image/usr/bin:/usr/bin" image usr/bin
cp -a "$disk/image/system" .
echo root=LABEL=COS_ACTIVE >run/cmdline
mount --bind run/cmdline proc/cmdline

# What a reboot erases.
memory=/run/overlay/etc/.overlay
mkdir -p "$memory/upper" "$memory/work"
mount -t overlay -o "lowerdir=$disk/image/etc:/etc,upperdir=$memory/upper,workdir=$memory/work" overlay etc
mount -t tmpfs -o mode=755 memory var
mount -t tmpfs memory tmp
mkdir -m 1777 var/tmp
ln -s /run var/run

# What it keeps. Newer files of the image replace the saved ones.
mount --bind "$disk/persistent" usr/local
mount --bind "$disk/oem" oem
for directory in $persistent; do
    state=usr/local/.state/$(echo "${directory#/}" | tr / -).bind
    mkdir -p "$state" ".$directory"
    cp -au ".$directory/." "$state"
    mount --bind "$state" ".$directory"
done
mkdir -p usr/local/etc usr/local/cloud-config
hostname "$(cat etc/hostname)"
printf '127.0.0.1 localhost %s\n::1 localhost\n' "$(hostname)" >usr/local/etc/hosts
ln -sf /usr/local/etc/hosts etc/hosts

mount -o bind,ro "$media" media
for directory in "$@"; do
    mkdir -p ".$directory"
    mount -o bind,ro "$directory" ".$directory"
done
pivot_root . old
cd /
umount --lazy /old
mount -o remount,ro /
mount --make-rshared /
