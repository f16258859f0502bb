#!/bin/sh
# SECRET: this file has the token of a Kairos cluster. To add a machine to that cluster, run there: sudo sh FILE
# The checksum covers all lines after its own. Up to there, each line ends in a comment, which hides a carriage return.
[ -f "$0" ] || { echo 'Error: save this file on the machine, and run: sudo sh FILE' >&2 && exit 1; } #
command -v sha256sum >/dev/null || { echo 'Error: sha256sum is missing. Install it.' >&2 && exit 1; } #
[ "$(tail -n +7 <"$0" | sha256sum)" = '@SHA256@  -' ] || { echo 'Error: this file is damaged, so nothing was changed. Copy it again, as a binary file.' >&2 && exit 1; } #
set -eu
umask 022
root=/opt/kairos

fail() {
    printf 'Error: %s\n' "$*" >&2
    exit 1
}

clean_up() {
    rm -rf "$work"
    rmdir $root 2>/dev/null || true
}

# A copy from a web server or a USB stick is readable by every user.
is_public() { case $(ls -lL -- "$0") in ????r* | ???????r*) ;; *) return 1 ;; esac; }

[ $# = 0 ] || fail "this file takes no arguments. Run: sudo sh $0"
[ "$(id -u)" = 0 ] || fail "the installation needs root. Run: sudo sh $0"
if is_public; then chmod go= -- "$0" 2>/dev/null || true; fi
if is_public; then
    printf 'Warning: other users can read the token in %s. Afterwards, delete it, or remove its disk.\n' "$0" >&2
fi
case $(uname -sm) in
'Linux x86_64') architecture=amd64 ;;
'Linux aarch64' | 'Linux arm64') architecture=arm64 ;;
*) fail "this machine runs $(uname -sm). Install a 64-bit Linux (amd64 or arm64)." ;;
esac
for program in tar gzip; do
    command -v $program >/dev/null || fail "$program is missing. Install it."
done

# Not in /tmp, which may be small or forbid executing files.
{ mkdir -p $root && work=$(mktemp -d $root/.unpack.XXXXXX); } || fail "cannot write to $root. Make it writable."
trap clean_up EXIT
trap 'exit 1' HUP INT PIPE TERM
tail -n +@ARCHIVE_LINE@ <"$0" | tar -xOf - $architecture.tar.gz | tar -xzof - -C "$work" ||
    fail "cannot unpack Kairos. It needs 200 MB in $root."
"$work/kairos/bin/python" -I -c '' 2>/dev/null ||
    fail "Kairos does not run here. The system must have 64 bits, and $root must not be mounted noexec."
"$work/kairos/bin/python" -I -m kairos_deploy.installer.installing -- "$0"
exit
