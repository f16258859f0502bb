#!/bin/sh
# The first process of one machine: gives it private directories under their usual names, then waits.
# When it dies, the kernel kills every process of the machine: this is its power switch.
set -eu
name=$1 machine_id=$2 directory=$3 address=$4 kind=$5 stage=${6-first} # kind: plain, containers or systemd
scratch=$directory/scratch
lab=${directory%/*}
lab=${lab##*/}

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

hierarchies() {
    for each in /sys/fs/cgroup /sys/fs/cgroup/*; do
        if [ ! -L "$each" ] && [ -w "$each/cgroup.procs" ]; then echo "$each"; fi
        if is_cgroup_v2; then break; fi
    done
}

# Give the children of a group of cgroup v2 all its controllers. Only the host's root may do so while it has processes.
# Source: the kernel's admin-guide/cgroup-v2.rst, "Top-down Constraint" and "No Internal Process Constraint".
delegate() { sed 's/[^ ][^ ]*/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"; }

# Give a lab's group the default CPU weight once for each machine. Otherwise a whole cluster gets as much of a busy host
# as one process outside of it, and etcd loses its leader. Source: cgroup-v2.rst, "Weights".
weigh() {
    machines=$(find "$1" -mindepth 1 -maxdepth 1 -type d | head -n 100 | wc -l) # cpu.weight ends at 10000
    if [ -e "$1/cpu.weight" ]; then echo $((100 * machines)) >"$1/cpu.weight"; fi
    if [ -e "$1/cpu.shares" ]; then echo $((1024 * machines)) >"$1/cpu.shares"; fi
}

# A container may have read-only cgroups, or refuse to delegate.
can_branch() { [ -n "$(hierarchies)" ] && { ! is_cgroup_v2 || delegate /sys/fs/cgroup 2>/dev/null; }; }

# Kubelets that share /kubepods delete each other's pods as orphans. So each machine gets a branch of each cgroup
# hierarchy; the hub removes the branches. The kubelet, containerd and systemd look up the paths of /proc/PID/cgroup
# below /sys/fs/cgroup, so the branch is also the root of a cgroup namespace, in which this script starts again.
if [ "$stage" = first ] && [ "$kind" != plain ] && can_branch; then
    for hierarchy in $(hierarchies); do
        branch=$hierarchy/$lab/$name
        # A branch from before a power cut has stale groups, and with cgroup v2 it would accept no process.
        if [ -d "$branch" ]; then find "$branch" -depth -type d -delete; fi
        for group in "$hierarchy/$lab" "$branch"; do
            mkdir -p "$group"
            for inherited in cpuset.cpus cpuset.mems; do # a new cpuset of cgroup v1 is empty, and accepts no process
                if ! is_cgroup_v2 && [ -e "$group/$inherited" ]; then cat "$hierarchy/$inherited" >"$group/$inherited"; fi
            done
        done
        if is_cgroup_v2; then delegate "$hierarchy/$lab"; fi
        weigh "$hierarchy/$lab"
        echo 0 >"$branch/cgroup.procs"
    done
    exec unshare --cgroup -- sh "$0" "$@" second
fi

# The process id as the lab sees it: /proc is still the one of the outside.
read -r pid _ </proc/self/stat

# A slow disk is a loop device (see limits.py), which the kernel releases with the machine's last mount.
if [ -e "$directory/disk.img" ]; then
    mount -o loop,noinit_itable "$directory/disk.img" "$directory/card"
    # Otherwise the image's own page cache would count as the machine's memory. A tmpfs may refuse this.
    losetup --direct-io=on "$(findmnt --noheadings --output SOURCE "$directory/card")" 2>/dev/null || true
    for part in disk overlays; do mount --bind "$directory/card/$part" "$directory/$part"; done
fi

# Overlays let the machine write to these trees without changing the host's.
mount -t tmpfs -o mode=0755 tmpfs "$scratch"
changes=$scratch trees="/etc /var/lib"
disk="/etc/kairos /etc/rancher /var/lib/kairos /var/lib/rancher /var/lib/kubelet /var/lib/cni /var/log"
disk="$disk /var/lib/home" # $HOME
if [ "$kind" != plain ]; then
    changes=$directory/overlays trees="$trees /opt /usr/libexec /usr/local/bin /usr/local/share"
    disk="$disk /var/lib/containerd" # containerd's overlays cannot be stored on an overlay
    disk="$disk /var/lib/k0s"        # has the directory of its own containerd
    # kube-proxy's pod creates /lib/modules if it is missing.
    if [ ! -e /lib/modules ]; then trees="$trees $(readlink -f /lib)"; fi
fi
if [ -d "$changes/upper" ]; then is_first_boot=false; else is_first_boot=true; fi
for tree in $trees; do
    if [ ! -d "$tree" ]; then continue; fi
    mkdir -p "$changes/upper$tree" "$changes/work$tree"
    options=lowerdir=$tree,upperdir=$changes/upper$tree,workdir=$changes/work$tree
    # With an index, the kernel refuses the directories until it has released the mounts from before a power cut.
    if [ "$kind" != plain ]; then options=$options,index=off; fi
    mount -t overlay -o "$options" overlay "$tree"
done

for private in $disk; do
    mkdir -p "$directory/disk$private" "$private"
    mount --bind "$directory/disk$private" "$private"
done
if [ -d /oem ]; then mount -t tmpfs tmpfs /oem; fi

hostname "$name"
if $is_first_boot; then
    rm -f /etc/hostname /etc/hosts /etc/machine-id /etc/resolv.conf
    # The host's DNS server is out of reach, and each query would wait 10 s for it. The machine itself refuses immediately.
    echo "nameserver $address" >/etc/resolv.conf
    echo "$name" >/etc/hostname
    echo "$machine_id" >/etc/machine-id
    printf '127.0.0.1 localhost\n::1 localhost\n127.0.1.1 %s\n' "$name" >/etc/hosts
    # Hide the host's own Kubernetes and services. All of these are in the overlays.
    if [ "$kind" != plain ]; then
        rm -rf /etc/kubernetes /etc/kairos-kubeadm /etc/cni /etc/containerd /var/lib/etcd /opt/cni
    fi
    if [ "$kind" = systemd ]; then rm -rf /etc/systemd /var/lib/systemd; fi
fi

# /sys shows the network devices of the namespace that mounted it, so it is mounted again, with the cgroups below it.
mkdir "$scratch/cgroup"
if [ "$stage" = first ]; then
    mount --rbind /sys/fs/cgroup "$scratch/cgroup"
else
    # A tmpfs of its own for cgroup v1: systemd makes it read-only.
    if ! is_cgroup_v2; then
        mount -t tmpfs -o mode=0755 tmpfs "$scratch/cgroup"
        find /sys/fs/cgroup -maxdepth 1 -type l -exec cp -P -t "$scratch/cgroup" {} +
    fi
    for hierarchy in $(hierarchies); do
        mkdir -p "$scratch/cgroup${hierarchy#/sys/fs/cgroup}"
        mount --bind "$hierarchy/$lab/$name" "$scratch/cgroup${hierarchy#/sys/fs/cgroup}"
    done
    umount --no-mtab --lazy /sys/fs/cgroup # runc uses the first mount of a hierarchy, hidden or not
fi
mount -t sysfs sysfs /sys
mount --no-mtab --move "$scratch/cgroup" /sys/fs/cgroup # /run/mount is still the host's
if [ "$stage" = second ] && is_cgroup_v2; then
    mkdir /sys/fs/cgroup/init.scope # the name that systemd expects for the group of process 1
    echo 0 >/sys/fs/cgroup/init.scope/cgroup.procs
    delegate /sys/fs/cgroup
fi
mount -t proc proc /proc
# Global sysctls are the host's, so they are read-only here. Those that a kubelet must set are replaced by
# private files. The sysctls below net belong to the machine's own network namespace.
for tree in vm kernel fs; do
    mount --bind "/proc/sys/$tree" "/proc/sys/$tree"
    mount -o remount,bind,ro "/proc/sys/$tree"
done
mkdir -p "$scratch/sys/vm" "$scratch/sys/kernel/keys"
for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys \
    kernel/keys/root_maxbytes; do
    if [ -e "/proc/sys/$setting" ]; then
        cat "/proc/sys/$setting" >"$scratch/sys/$setting"
        mount --bind "$scratch/sys/$setting" "/proc/sys/$setting"
    fi
done
# Last, since it hides the host's sockets: no systemd, no dbus, no agent of the host is seen.
mount -t tmpfs -o mode=0755 tmpfs /run
mkdir /run/lock /run/tmp

if [ "$kind" = systemd ]; then . "${0%/*}/systemd.sh"; fi
# The kubelet needs shared mounts. unshare has detached them from the host's, so nothing propagates there.
if [ "$kind" != plain ]; then mount --make-rshared /; fi

echo "ready $pid"
if [ "$kind" = systemd ]; then
    read -r _ # the lab has connected the network and written systemd's configuration
    PATH=$PATH:/usr/bin # a new root directory may lack the caller's directories
    # The kernel is the host's: no clock, modules or kexec.
    exec setpriv --bounding-set=-sys_boot,-sys_time,-sys_module,-sys_rawio \
        env -i container=kairos-lab /lib/systemd/systemd --system >/dev/null 2>&1
fi
# Ignoring SIGCHLD makes the kernel reap processes that lost their parent. (A shell's trap would not last: dash
# catches this signal even if it is ignored.)
exec env --ignore-signal=CHLD cat >/dev/null 2>&1
