# Prepares a machine to boot systemd. Sourced by machine.sh. Source: systemd.io/CONTAINER_INTERFACE.
# shellcheck shell=sh disable=SC2154

# Only these units of the host exist: the others would set up hardware and start the host's services.
mkdir "$scratch/units"
for unit in basic.target sysinit.target multi-user.target local-fs.target network.target network-pre.target \
    network-online.target paths.target slices.target sockets.target timers.target time-sync.target time-set.target \
    shutdown.target umount.target final.target reboot.target poweroff.target systemd-reboot.service \
    systemd-poweroff.service systemd-journald.service systemd-journald.socket systemd-journald-dev-log.socket; do
    cp "/lib/systemd/system/$unit" "$scratch/units"
done
ln -s multi-user.target "$scratch/units/default.target"
mkdir "$scratch/units/sysinit.target.wants"
ln -s ../systemd-journald.service ../systemd-journald-dev-log.socket "$scratch/units/sysinit.target.wants"
mount --bind "$scratch/units" /lib/systemd/system
for hidden in /lib/systemd/system-generators /lib/systemd/system-shutdown /usr/local/lib/systemd; do
    if [ -d "$hidden" ]; then mount -t tmpfs -o mode=0755 tmpfs "$hidden"; fi
done

# A /dev of its own: systemd writes to the console, and creates /dev/log.
mkdir "$scratch/dev"
mount -t tmpfs -o mode=0755 tmpfs "$scratch/dev"
mkdir "$scratch/dev/net" "$scratch/dev/pts" "$scratch/dev/shm"
for device in null zero full random urandom tty kmsg net/tun; do
    if [ -e "/dev/$device" ]; then cp -a "/dev/$device" "$scratch/dev/$device"; fi
done
mount --move "$scratch/dev" /dev
mount -t devpts -o newinstance,ptmxmode=0666 devpts /dev/pts
ln -s pts/ptmx /dev/ptmx

mount -o remount,bind,ro /sys # tells systemd not to expect udev
cat /proc/sys/kernel/random/uuid >"$scratch/boot_id"
mount --bind "$scratch/boot_id" /proc/sys/kernel/random/boot_id
tr -d - <"$scratch/boot_id" >>"$directory/boot-ids" # for the hub
