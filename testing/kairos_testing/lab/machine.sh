#!/bin/sh
# The first process of one machine: gives it private directories under their usual names, then waits.
# When it dies, the kernel kills every process of the machine: this is its power switch.
set -eu
name=$1 machine_id=$2 directory=$3 address=$4 user=$5 stage=${6-first}
scratch=$directory/scratch
lab=${directory%/*}
lab=${lab##*/}

# Real kubelets that share /kubepods end each other's pods as orphans, and leave it behind. So each machine sees a branch
# of each hierarchy of control groups as its root; the hub removes the branches. The stand-in makes no control groups.
needs_branches() { [ "$user" = root ] && command -v k3s >/dev/null; }

# Give the children of a group of cgroup v2 all its controllers. Only the host's root may do so while it has processes.
# Source: the kernel's admin-guide/cgroup-v2.rst, "Top-down Constraint" and "No Internal Process Constraint".
delegate() { sed 's/[^ ][^ ]*/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control"; }

# In its place and not on top: runc goes by the first mount of a hierarchy, hidden or not.
show_branch() {
    mkdir -p "$scratch/branch"
    mount --bind "$1/$lab/$name" "$scratch/branch"
    umount "$1"
    mount --move "$scratch/branch" "$1"
}

# With cgroup v2, the kubelet and containerd look up the path in /proc/PID/cgroup below /sys/fs/cgroup. So the branch is
# also the root of a cgroup namespace, in which this script starts again. A container may refuse to delegate: no branch.
if [ "$stage" = first ] && needs_branches && [ -e /sys/fs/cgroup/cgroup.controllers ] &&
    delegate /sys/fs/cgroup 2>/dev/null; then
    branch=/sys/fs/cgroup/$lab/$name
    # The branch from before a power cut has delegated, and would take no process.
    if [ -d "$branch" ]; then find "$branch" -depth -type d -delete; fi
    mkdir -p "$branch/init"
    delegate "/sys/fs/cgroup/$lab"
    echo 0 >"$branch/cgroup.procs"
    exec unshare --cgroup -- sh "$0" "$@" second
fi

# The process id as the lab sees it: /proc is still the one of the outside.
read -r pid _ </proc/self/stat

# The directories below may be missing on the host, so /etc and /var/lib are overlays that can grow them.
mount -t tmpfs -o mode=0755 tmpfs "$scratch"
for tree in /etc /var/lib; do
    mkdir -p "$scratch/upper$tree" "$scratch/work$tree"
    mount -t overlay -o "lowerdir=$tree,upperdir=$scratch/upper$tree,workdir=$scratch/work$tree" overlay "$tree"
done

# The disk: what survives a power cut.
for private in /etc/kairos /etc/rancher /var/lib/kairos /var/lib/rancher /var/lib/kubelet /var/lib/cni /var/log; do
    mkdir -p "$directory/disk$private" "$private"
    mount --bind "$directory/disk$private" "$private"
done
if [ -d /oem ]; then mount -t tmpfs tmpfs /oem; fi

hostname "$name"
rm -f /etc/hostname /etc/hosts /etc/machine-id /etc/resolv.conf
# The host's DNS server is out of reach, and each query would wait 10 s for it. The machine itself refuses at once.
echo "nameserver $address" >/etc/resolv.conf
echo "$name" >/etc/hostname
echo "$machine_id" >/etc/machine-id
printf '127.0.0.1 localhost\n::1 localhost\n127.0.1.1 %s\n' "$name" >/etc/hosts

if [ "$stage" = second ]; then
    show_branch /sys/fs/cgroup
    echo 0 >/sys/fs/cgroup/init/cgroup.procs
    delegate /sys/fs/cgroup
elif needs_branches && [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then
    for hierarchy in /sys/fs/cgroup/*; do
        if [ -L "$hierarchy" ] || [ ! -w "$hierarchy/cgroup.procs" ]; then continue; fi
        for branch in "$hierarchy/$lab" "$hierarchy/$lab/$name"; do
            mkdir -p "$branch"
            for inherited in cpuset.cpus cpuset.mems; do # a new cpuset is empty, and takes no process
                if [ -e "$branch/$inherited" ]; then cat "$hierarchy/$inherited" >"$branch/$inherited"; fi
            done
        done
        show_branch "$hierarchy"
    done
fi

# /sys shows the network devices of whoever mounted it; the control groups below it stay as they are.
mkdir "$scratch/cgroup"
mount --rbind /sys/fs/cgroup "$scratch/cgroup"
mount -t sysfs sysfs /sys
mount --rbind "$scratch/cgroup" /sys/fs/cgroup
mount -t proc proc /proc
# Settings of the kernel itself are the host's: read-only here, but for those that a kubelet sets and insists on. They are
# files of this machine. What is below net belongs to the machine's own network.
for tree in vm kernel; do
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

echo "ready $pid"
# Ignoring SIGCHLD makes the kernel reap processes that lost their parent. (A shell's trap would not last: dash
# catches this signal whatever it is told.)
exec env --ignore-signal=CHLD cat >/dev/null 2>&1
