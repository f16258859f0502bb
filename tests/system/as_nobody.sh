#!/bin/sh
# Runs a command as an unprivileged user, in a private mount namespace so that the host is not changed.
#   as_nobody.sh PREPARE READABLE PROGRAM [ARGUMENTS]
set -eu
prepare=$1 readable=$2
shift 2

# A device node whose mode the test may change.
mount -t tmpfs -o mode=0755 tmpfs /dev/net
mknod /dev/net/tun c 10 200

# An interpreter in a home directory may not be world-readable. Expose it, and nothing else from there.
closed=$readable
while [ "$closed" != / ] && [ "$(stat -c %A "$closed" | cut -c10)" != - ]; do closed=$(dirname "$closed"); done
if [ "$closed" != / ]; then
    saved=$(mktemp -d)
    mount --bind "$readable" "$saved"
    mount -t tmpfs -o mode=0755 tmpfs "$closed"
    mkdir -p "$readable"
    mount --bind "$saved" "$readable"
    umount "$saved"
    rmdir "$saved"
fi

forbidding=
eval "$prepare"
set -- setpriv --reuid=65534 --regid=65534 --clear-groups "$@"
if [ -z "$forbidding" ]; then exec "$@"; fi
# This limit belongs to the user namespace, so the host's is unchanged.
exec setpriv --reuid=65534 --regid=65534 --clear-groups \
    unshare --user --map-user=65534 --map-group=65534 --keep-caps \
    sh -c 'echo 0 >/proc/sys/user/max_user_namespaces; shift 4; exec "$@"' - "$@"
