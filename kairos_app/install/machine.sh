# The checks and repairs that `kairos install` runs as root on this machine, and `kairos deploy` over SSH, before a
# machine has Kairos. machine_steps.py appends a call to this text, which then goes to `sh -s`.
# shellcheck shell=sh
set -eu
umask 022
export LC_ALL=C PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

SYS=/sys
PROC=/proc

say() { printf 'kairos:%s=%s\n' "$1" "$2"; }

fail() {
    echo "$*" >&2
    exit 1
}

# -- Checks ----------------------------------------------------------------------------------------------------

inspect_boot() {
    say command-line "$(cat /proc/cmdline 2>/dev/null)"
    if has_memory_cgroup; then say has memory-cgroup; fi
    if [ -d /run/openrc ] && [ -z "$(ls /sys/fs/cgroup 2>/dev/null)" ]; then say has unmounted-cgroups; fi
}

has_memory_cgroup() {
    [ -d /sys/fs/cgroup/memory ] && return
    case " $(cat /sys/fs/cgroup/cgroup.controllers 2>/dev/null) " in *" memory "*) ;; *) return 1 ;; esac
}

inspect_directories() {
    for directory in /opt/kairos /var/lib/rancher /usr/local/bin; do inspect_mount "$directory"; done
    if [ -d /run/systemd/system ]; then services=/etc/systemd/system; else services=/etc/init.d; fi
    inspect_persistence kairos /opt/kairos /etc/kairos /var/lib/kairos /usr/local/bin "$services"
    inspect_persistence k3s /etc/rancher /var/lib/rancher/k3s
    inspect_persistence k0s /var/lib/k0s
    inspect_persistence kubeadm /etc/kubernetes /var/lib/etcd /var/lib/kubelet
}

find_existing() {
    existing=$1
    while [ ! -d "$existing" ]; do existing=$(dirname "$existing"); done
}

# inspect_mount DIRECTORY: the last mount at or above a directory hides the earlier ones.
inspect_mount() {
    find_existing "$1"
    real=$(cd -P "$existing" && pwd) found=''
    while read -r _ point _ options _; do
        case $real/ in "${point%/}"/*) found=",$options, $point" ;; esac
    done </proc/mounts || true
    case $found in *,noexec,*) say "noexec.$1" "${found#* }" ;; esac
}

inspect_disk() {
    find_existing "$1"
    if [ ! -w "$existing" ]; then say read-only "$existing"; fi
    say "disk.$1" "$(df -Pk "$existing" | sed -n 2p)"
}

# inspect_persistence PROGRAM DIRECTORY...: those of a program's directories that a reboot erases.
inspect_persistence() {
    owner=$1 && shift
    for directory in "$@"; do
        case $(inspect_storage "$directory" 4 2>/dev/null || true) in
        *medium=memory*) say "in-memory.$owner" "$directory" ;;
        esac
    done
}

# inspect_storage DIRECTORY DEPTH: the media below a directory. Source: proc_pid_mountinfo(5).
inspect_storage() {
    if [ "$2" = 0 ]; then return; fi
    find_existing "$1"
    real=$(cd -P "$existing" && pwd) found='' longest=0
    while read -r _ _ number _ point rest; do
        case $real/ in "${point%/}"/*) ;; *) continue ;; esac
        if [ ${#point} -ge "$longest" ]; then found="$number ${rest#* - }" longest=${#point}; fi
    done <"$PROC/self/mountinfo"
    read -r number kind source options <<END
$found
END
    case $kind in
    tmpfs | ramfs | rootfs) say medium memory ;;
    overlay)
        upper=${options#*upperdir=} && upper=${upper%%,*}
        if [ -d "$upper" ]; then
            inspect_storage "$upper" $(($2 - 1))
        elif grep -Eqsw 'boot=overlay|systemd.volatile=overlay' "$PROC/cmdline"; then
            say medium memory # the initramfs has mounted it, and its tmpfs is no longer visible
        fi
        ;;
    zfs)
        for device in $(zpool list -vHP "${source%%/*}" | grep -o '/dev/[^[:space:]]*'); do
            inspect_device "$(device_of "$device")" "$2"
        done
        ;;
    btrfs) # its device number belongs to no disk, and it may have several disks
        for device in "$SYS"/fs/btrfs/*/devices/"$(basename "$(device_of "$source")")"; do
            for member in "${device%/*}"/*; do inspect_device "$member" "$2"; done
        done
        ;;
    *) inspect_device "$SYS/dev/block/$number" "$2" ;;
    esac
}

device_of() { echo "$SYS/class/block/$(basename "$(readlink -f "$1" || echo "$1")")"; }

# inspect_device DIRECTORY_IN_SYS DEPTH: follows partitions, LVM, LUKS, RAID and loop devices down to the disks.
inspect_device() (
    cd -P "$1" 2>/dev/null || exit 0
    if [ -e partition ]; then cd ..; fi
    for lower in slaves/*; do
        if [ -d "$lower" ]; then inspect_device "$PWD/$lower" "$2"; fi
    done
    case ${PWD#"$SYS"} in
    */mmcblk*) if grep -qsx MMC device/type; then say medium emmc; else say medium sd-card; fi ;;
    */zram*) say medium memory ;;
    */usb*) if grep -qsx 1 removable; then say medium usb-stick; fi ;; # an SSD in a USB case is not "removable"
    */loop*) if [ -f loop/backing_file ]; then inspect_storage "$(cat loop/backing_file)" $(($2 - 1)); fi ;;
    esac
)

# read_file FILE BYTES: in hexadecimal, so that line ends arrive unchanged.
read_file() {
    if [ -f "$1" ]; then say content "$(od -An -v -tx1 -N "$2" "$1" | tr -d ' \n')"; fi
}

# -- Repairs ---------------------------------------------------------------------------------------------------

# open_firewall COMMANDS: those that the doctor on this machine has suggested.
open_firewall() { sh -ec "$1" >/dev/null; }

# replace_boot_file FILE SHA256 TEXT: keeps the old file under an unused name. FAT has no hard links, owners or journal.
replace_boot_file() {
    trap '' HUP PIPE # finish even if the connection breaks
    file=$(readlink -f "$1")
    if [ "$(sha256sum <"$file")" != "$2  -" ]; then fail "$1 has changed meanwhile. Run the command again."; fi
    copy=$file.before-deploy
    number=1
    while [ -e "$copy" ] && [ "$(sha256sum <"$copy")" != "$2  -" ]; do
        number=$((number + 1))
        copy=$file.before-deploy.$number
    done
    draft=$file.kairos-new
    trap 'rm -f "$draft"' EXIT
    if [ ! -e "$copy" ]; then
        cp "$file" "$draft"
        sync "$draft"
        mv "$draft" "$copy"
    fi
    cp "$file" "$draft" # for the mode
    printf %s "$3" >"$draft" || fail "cannot write $draft. Is the partition full?"
    sync "$draft"
    mv "$draft" "$file"
    sync
    say copy "$copy"
}

reboot_machine() {
    if [ -d /run/systemd/system ]; then set -- systemctl reboot; else set -- reboot; fi
    # The shutdown may end the command with a signal, and then it prints nothing.
    if ! answer=$("$@" 2>&1) && [ -n "$answer" ]; then say refusal "$(printf %s "$answer" | tr '\n' ' ')"; fi
}
