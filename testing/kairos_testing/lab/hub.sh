#!/bin/sh
# The first process of a lab: owns the bridge, and runs as long as the lab keeps our standard input open.
# Being process 1 of its own pid namespace, it takes every process of the lab with it, however the lab ended.
set -eu
directory=$1 ipv4=$2 ipv6=$3

# The process id as the lab sees it: /proc is still the one of the outside.
read -r pid _ </proc/self/stat

ip link set lo up
# Without a multicast router a snooping bridge stops forwarding groups after some minutes.
ip link add br0 type bridge mcast_snooping 0
ip address add "$ipv4/24" dev br0
ip address add "$ipv6/64" dev br0 nodad
ip link set br0 up

echo "ready $pid"
cat >/dev/null 2>&1 || true
kill -KILL -1 2>/dev/null || true
# With cgroup v1, the processes of a frozen machine die only when they are thawed.
for freezer in /sys/fs/cgroup/freezer/"${directory##*/}"/*/freezer.state; do
    if [ -e "$freezer" ]; then echo THAWED >"$freezer" || true; fi
done
# Remove the machines' cgroups, if any. One with an exiting process cannot be removed yet.
for branch in /sys/fs/cgroup/"${directory##*/}" /sys/fs/cgroup/*/"${directory##*/}"; do
    tries=50
    while [ -d "$branch" ] && ! find "$branch" -depth -type d -delete 2>/dev/null && [ $((tries -= 1)) -gt 0 ]; do
        sleep 0.1
    done
done
# /tmp and /var/tmp are the host's, and units with PrivateTmp= leave directories there at a power cut.
cat "$directory"/*/boot-ids 2>/dev/null | while read -r boot; do
    rm -rf /tmp/systemd-private-"$boot"-* /var/tmp/systemd-private-"$boot"-*
done
rm -rf -- "$directory"
