# The steps that `kairos deploy` runs as root on a machine. This text follows kairos_app/install/machine.sh.
# The machine has only a POSIX shell and the programs that `inspect` looks for.
# shellcheck shell=sh

ROOT=/opt/kairos
STAGE=$ROOT/.deploy # everything is copied here first, and installed only when all machines have it
LOCK=/run/kairos-deploy.lock

has() { command -v "$1" >/dev/null 2>&1; }
has_service() { [ -e /etc/systemd/system/kairos.service ] || [ -e /etc/init.d/kairos ]; }

# delete_trees PATH...: fails if something is mounted in one. `rm --one-file-system` would enter a bind mount.
delete_trees() {
    for tree in "$@"; do
        parent=$(cd -P "${tree%/*}" 2>/dev/null && pwd) || continue
        escaped=$(printf '%s\n' "$parent/${tree##*/}" | sed "s/\\\\/&134/g; s/ /\\\\040/g; s/$(printf '\t')/\\\\011/g")
        while read -r _ _ _ _ mounted _; do
            case $mounted/ in "$escaped"/*)
                printf 'Cannot delete %s: %s is a mount point. Unmount it.\n' "$tree" "$mounted" >&2
                return 1
                ;;
            esac
        done </proc/self/mountinfo || return
        rm -rf "$tree" || return
    done
}

installed_program() {
    for program in "$ROOT/current/bin/kairos" "$ROOT/bin/kairos" "$(command -v kairos)"; do
        if [ -x "$program" ]; then break; fi
    done
    echo "${program:-kairos}"
}

has_kairos() { [ -f "$(installed_program)" ]; }
installed_kairos() { "$(installed_program)" "$@"; }

staged_kairos() {
    if [ -d "$STAGE/kairos" ]; then "$STAGE/kairos/bin/kairos" "$@"; else installed_kairos "$@"; fi
}

staged_python() {
    for python in "$STAGE/kairos/bin/python" "$ROOT/current/bin/python" python3; do
        if [ -x "$python" ]; then break; fi
    done
    "$python" "$@"
}

# Lets this step finish even if the connection breaks. So it first waits for such a step of an interrupted run.
take_turn() {
    trap '' HUP PIPE
    if has flock; then (umask 077 && : >>"$LOCK") && exec 9>>"$LOCK" && flock 9; fi
}

# adoption_step KAIROS STEP [ARGUMENT...]
adoption_step() {
    take_turn
    program=$1 && shift
    result=$("$program" k3s adoption "$@")
    say result "$result"
}

service_control() {
    if [ -d /run/systemd/system ]; then systemctl "$1" kairos; else rc-service kairos "$1"; fi
}

# -- Steps that change nothing ---------------------------------------------------------------------------------

inspect() {
    say system "$(uname -s)"
    say machine "$(uname -m)"
    say hostname "$(uname -n)"
    say boot "$(cat /proc/sys/kernel/random/boot_id 2>/dev/null)"
    if [ -e /etc/NIXOS ] || grep -qsx 'ID="*nixos"*' /etc/os-release; then say has nixos; fi
    if [ -e /etc/kairos-release ] || [ -d /system/oem ]; then say has kairos-os; fi
    for program in tar gzip sha256sum sed df k3s k0s kubeadm kubelet; do
        if has "$program"; then say "program.$program" "$(command -v "$program")"; fi
    done
    if [ -d /run/systemd/system ] || [ -d /run/openrc ]; then say has init; fi
    if has k3s; then say_k3s_version k3s; fi
    while read -r _ network _ _ _ _ _ mask _; do say route "$network/$mask"; done </proc/net/route || true
    for directory in "$ROOT" /var/lib/kairos /etc/kairos /usr/local/bin; do inspect_disk "$directory"; done
    inspect_boot
    inspect_directories
    inspect_networks
    inspect_kubernetes
    inspect_kairos
}

# The IP versions that have a default route, and the networks that need none. `ip` also finds a VPN's own tables.
inspect_networks() {
    if ip -4 route get 198.51.100.1 >/dev/null 2>&1; then say has ipv4; fi
    while read -r interface network _ _ _ _ _ mask _; do
        if [ "$mask" = 00000000 ] && [ "$interface" != '*' ]; then say has ipv4; fi
        say network "$interface $network $mask"
    done </proc/net/route || true
    [ -e /proc/net/if_inet6 ] || return 0
    ipv6_address=''
    while read -r address _ length scope _ interface; do
        if [ "$scope" = 00 ]; then say network "$interface $address $length"; fi
        if [ "$scope" = 00 ] && [ "$interface" != kairos0 ]; then ipv6_address=$address; fi
    done </proc/net/if_inet6 || true
    while read -r _ length _ _ _ _ _ _ _ interface; do
        if [ "$length" = 00 ] && [ "$interface" != lo ] && [ -n "$ipv6_address" ]; then say has ipv6; fi
    done </proc/net/ipv6_route || true
}

inspect_kubernetes() {
    for path in /etc/systemd/system/k3s.service /etc/systemd/system/k3s-agent.service /etc/init.d/k3s \
        /etc/init.d/k3s-agent /var/lib/rancher/k3s/server/db /var/lib/rancher/k3s/agent/kubelet.kubeconfig \
        /var/lib/rancher/rke2/agent /var/lib/k0s/pki /etc/kubernetes/kubelet.conf; do
        if [ -e "$path" ]; then say kubernetes "$path"; fi
    done
}

inspect_kairos() {
    if has_service; then say has service; fi
    say kairos "$(installed_program)"
    if has_kairos; then say has kairos; fi
    if [ -e /var/lib/kairos/left ]; then say has left; fi
    if grep -qs revoked /var/lib/kairos/left; then say has revoked; fi
    if [ -e "$STAGE/installing" ]; then say has unfinished; fi
    if [ -d "$ROOT/k3s" ]; then say has brought-k3s; fi
    say build "$(cat "$ROOT/current/BUILD" 2>/dev/null)"
    for info in "$ROOT"/current/lib/python3/dist-packages/*.dist-info "$ROOT"/current/lib/python3/kept/*.dist-info; do
        if grep -qsF '[kairos.plugins]' "$info/entry_points.txt"; then say plugin "${info##*/}"; fi
    done
    if written=$(date -r /etc/kairos/kairos.yaml +%s 2>/dev/null); then say config-age $(($(date +%s) - written)); fi
    for file in /var/lib/kairos/election-*.json; do
        if [ -f "$file" ]; then say election "${file##*/election-}"; fi
    done
    for directory in /etc/kairos /usr/local/cloud-config /oem; do
        for file in "$directory"/*.yaml "$directory"/*.yml "$directory/cloud-config"; do
            if [ -f "$file" ]; then
                say file "$file"
                sed 's/^/kairos:line=/' "$file"
                echo
            fi
        done
    done
}

status() { say status "$(installed_kairos status --json --api unix:///run/kairos/api.sock | tr -d '\n')"; }

# k3s keeps an archive of images open while it imports it. The directory of the archives may be a link.
image_import() {
    archive='-> .*/(agent/images/|k3s-airgap-images-).*\.t(ar|bz|gz|zst)'
    # shellcheck disable=SC2010 # one ls reads all links
    if ls -l /proc/[0-9]*/fd 2>/dev/null | grep -Eq -e "$archive"; then say has import; fi
}

# findings KAIROS [OPTION...]: the doctor's findings on this machine.
findings() {
    program=$1 && shift
    say findings "$("$program" doctor --machine-only --json "$@" | tr -d '\n')"
}

check_hand_back() {
    if ! installed_kairos k3s adoption --help >/dev/null 2>&1; then
        fail "its Kairos is too old for this, or lacks the plugin for k3s. First run: kairos upgrade agent"
    fi
    k3s_adoption check-hand-back
}

# count_nodes DATA_DIRECTORY: says nothing on a worker, or while the API server is down.
# Without the variable, k3s would unpack its programs again, into the default directory.
count_nodes() {
    if nodes=$(K3S_DATA_DIR=$1 k3s kubectl get nodes -o name --request-timeout=20s 2>/dev/null); then
        say nodes "$(printf '%s\n' "$nodes" | grep -c .)"
    fi
}

examine_installed() { findings "$(installed_program)"; }

examine_agent() { say findings "$(installed_kairos doctor --json --api unix:///run/kairos/api.sock | tr -d '\n')"; }

# -- Steps that leave nothing behind ---------------------------------------------------------------------------

SYNCED_WRITES=50
SYNC_TICKS=200 # hundredths of a second after which no further write starts

# measure DIRECTORY: the memory, the cores, and the disk that holds the directory, or will hold it.
measure() {
    say memory-kb "$(sed -n 's/^MemTotal: *\([0-9]*\) kB/\1/p' "$PROC/meminfo")"
    say cores "$(nproc 2>/dev/null)"
    (inspect_storage "$1" 4) || true
    (time_writes "$1") || true
}

# time_writes DIRECTORY: appends blocks as etcd does to its log, with and without a flush. The difference is the disk's
# share. BusyBox's dd has neither oflag=dsync nor conv=fdatasync, and its date has no fractions of a second.
time_writes() {
    find_existing "$1"
    file=$existing/.kairos-disk-test.$$
    set -C
    exec 3>"$file"
    rm "$file" # at once, so that even a killed shell leaves no file
    write_blocks notrunc,fsync "$SYNCED_WRITES" || return
    synced="$written $elapsed"
    write_blocks notrunc "$written" || return
    say writes "$synced $written $elapsed"
}

# write_blocks CONVERSIONS COUNT: sets `written`, and `elapsed` in hundredths of a second.
write_blocks() {
    read_clock || return
    started=$ticks written=0 elapsed=0
    while [ "$written" -lt "$2" ] && [ "$elapsed" -lt "$SYNC_TICKS" ]; do
        # Random bytes, because a file system that compresses would not write zeros.
        dd if=/dev/urandom of=/proc/self/fd/3 bs=4096 count=1 seek="$written" conv="$1" 2>/dev/null || return
        read_clock || return
        written=$((written + 1)) elapsed=$((ticks - started))
    done
}

read_clock() {
    read -r ticks _ <"$PROC/uptime" || return
    ticks=$((${ticks%.*} * 100 + 1${ticks#*.} - 100)) # the 1 keeps 08 from being read as octal
}

# -- Steps that change only the staging directory --------------------------------------------------------------

# begin BUILD: keeps the copy of Kairos from an interrupted run, if it is that build.
begin() {
    mkdir -p "$ROOT"
    (umask 077 && mkdir -p "$STAGE")
    if [ "$(cat "$STAGE/kairos/BUILD" 2>/dev/null)" = "$1" ]; then say has staged; else delete_trees "$STAGE/kairos"; fi
    delete_trees "$STAGE/config" "$STAGE/unpacking" "$STAGE/k3s"
    mkdir "$STAGE/config"
}

# verify FILE SHA256
verify() {
    found=$(sha256sum <"$1")
    if [ "${found%% *}" != "$2" ]; then
        rm -f "$1"
        fail "${1##*/} was damaged in transit, and was deleted. Run the command again."
    fi
}

# unpack SHA256 [OMITTED_PLUGIN...]: the self-test omits the plugins; see kairos_app.install.plugin_choice.
unpack() {
    verify "$STAGE/kairos.tar.gz" "$1"
    delete_trees "$STAGE/unpacking"
    mkdir "$STAGE/unpacking"
    tar -xzof "$STAGE/kairos.tar.gz" -C "$STAGE/unpacking"
    rm "$STAGE/kairos.tar.gz"
    shift
    printf '%s\n' "$@" >>"$STAGE/unpacking/kairos/OMITTED"
    program=$STAGE/unpacking/kairos/bin/kairos
    if errors=$("$program" self test 2>&1 >/dev/null); then
        mv "$STAGE/unpacking/kairos" "$STAGE/kairos"
    else
        say has failed-self-test
        printf '%s\n' "$errors" | while read -r line; do say self-test-error "$line"; done
        say plugins "$("$program" plugins list --json | tr -d '\n')"
    fi
}

staged_plugins() { say plugins "$(staged_kairos plugins list --json | tr -d '\n')"; }

# use_agent_environment [NAME=VALUE...]: the agent has its environment file and p2p.proxy, but not a login's variables.
use_agent_environment() {
    if [ -n "${HTTPS_PROXY-}${HTTP_PROXY-}${https_proxy-}${http_proxy-}" ]; then say has login-proxy; fi
    names='HTTPS_PROXY HTTP_PROXY NO_PROXY https_proxy http_proxy no_proxy SSL_CERT_FILE SSL_CERT_DIR CURL_CA_BUNDLE NETRC'
    for name in $names; do unset "$name"; done
    for name in $names KAIROS_RESTIC_URL; do
        value=$(sed -n "s/^$name=\"\{0,1\}\([^\"]*\).*/\1/p" /etc/kairos/agent.env 2>/dev/null) || true
        if [ -n "$value" ]; then export "$name=$value"; fi
    done
    HOME=~root && export HOME "$@"
}

# check_k3s_download VERSION URL [NAME=VALUE...]
check_k3s_download() {
    version=$1 url=$2 && shift 2
    use_agent_environment "$@"
    if staged_kairos k3s download --check --url "$url" "$version"; then say has download; fi
}

# A Kairos without this command exits with 2, and needs no restic.
check_restic_download() {
    use_agent_environment "$@"
    installed_kairos volume fetch-restic --check || if [ $? = 1 ]; then say has no-download; fi
}

# survey_k3s [--resumed]: also stages this machine's own settings, which have its secrets.
survey_k3s() { adoption_step staged_kairos survey "$STAGE/config/kairos_adopted.yaml" "$@"; }

# reach_server HOST PORT
reach_server() { adoption_step staged_kairos reach "$@"; }

begin_k3s() { mkdir "$STAGE/k3s"; }

# offer_k3s PROGRAM TASK, take_k3s PROGRAM TASK: see neighbor_copy.py.
offer_k3s() {
    cd "$STAGE/k3s" 2>/dev/null || cd "$ROOT/k3s" # the machine may be installed by now
    port=$(printf %s "$2" | staged_python -I -c "$1" offer)
    say port "$port"
}

take_k3s() {
    cd "$STAGE/k3s"
    umask 077
    printf %s "$2" | staged_python -I -c "$1" take
}

staged_k3s() { chmod u+x "$STAGE/k3s/$1" && say_k3s_version "$STAGE/k3s/$1"; }
say_k3s_version() { say k3s "$("$1" --version 2>/dev/null | sed -n '1s/.* version \([^ ]*\).*/\1/p')"; }

# Links the files in the order in which the agent will merge them.
merge_config() {
    mkdir -p "$STAGE/config/merged"
    for file in /etc/kairos/*.yaml /etc/kairos/*.yml /etc/kairos/cloud-config "$STAGE"/config/*.yaml; do
        if [ -f "$file" ]; then ln -sf "$file" "$STAGE/config/merged/"; fi
    done
}

validate() {
    merge_config
    set -- "$STAGE/config/merged"
    for directory in /usr/local/cloud-config /oem; do
        if [ -d "$directory" ]; then set -- "$@" "$directory"; fi
    done
    staged_kairos validate "$@" >/dev/null
}

examine_staged() {
    merge_config
    set -- --config "$STAGE/config/merged"
    for directory in /usr/local/cloud-config /oem; do
        if [ -d "$directory" ]; then set -- "$@" --config "$directory"; fi
    done
    findings staged_kairos "$@"
}

discard() {
    if [ -e "$STAGE/installing" ]; then return; fi
    delete_trees "$STAGE"
    rmdir "$ROOT" 2>/dev/null || true
}

# -- Steps that change the machine -----------------------------------------------------------------------------

start() { service_control start >/dev/null; }

# The agent of a machine that has left its network waits for this.
rejoin() { installed_kairos join >/dev/null; }

# set_role FILE TEXT: writes the file, or deletes it if the text is empty. The agent reads its files only at a start.
set_role() {
    trap '' HUP PIPE # finish even if the connection breaks
    if [ -n "$2" ]; then
        (umask 077 && printf %s "$2" >"$1.new")
        sync "$1.new"
        mv "$1.new" "$1"
    else
        rm -f "$1"
    fi
    service_control restart >/dev/null
}

# replace_config FILE TEXT
replace_config() {
    file=$(readlink -f "$1")
    (umask 077 && printf %s "$2" >"$file.new")
    sync "$file.new"
    mv "$file.new" "$file"
}

restart() {
    trap '' HUP PIPE # finish even if the connection breaks
    service_control restart >/dev/null
}

# call_agent REQUEST: passes an HTTP request to the agent's socket, which only root can open. Both ways are in base64.
call_agent() {
    answer=$(printf %s "$1" | staged_python -I -c '
import base64, socket, sys
try:
    agent = socket.socket(socket.AF_UNIX)
    agent.settimeout(60)
    agent.connect("/run/kairos/api.sock")
    agent.sendall(base64.b64decode(sys.stdin.read()))
    print(base64.b64encode(agent.makefile("rb").read()).decode())
except OSError as error:
    sys.exit(f"its agent does not answer: {error}")')
    say answer "$answer"
}

# k3s_adoption STEP [ARGUMENT...]
k3s_adoption() { adoption_step installed_kairos "$@"; }

# The agent would notice the change by itself, but only after it has reported its old refusal once more.
take_over_k3s() {
    k3s_adoption take-over /etc/kairos/kairos_adopted.yaml
    restart
}

# Also at the next boot, and with the kernel's rules that the agent has added.
stop_agent() {
    take_turn
    installed_kairos uninstall --yes >/dev/null
}

# erase_kairos: after a hand-back. The program goes last, so that an interrupted call can be repeated.
erase_kairos() {
    take_turn
    if has_kairos; then installed_kairos uninstall --purge --yes >/dev/null; fi
    for name in kairos kairos_adopted kairos_join kairos_k3s kairos_role; do
        rm -f "/etc/kairos/$name.yaml" "/etc/kairos/$name.yaml.before-deploy"
    done
    rmdir /etc/kairos 2>/dev/null || true # the owner's own files stay
    if dpkg -S "$ROOT" >/dev/null 2>&1 || rpm -qf "$ROOT" >/dev/null 2>&1; then
        say has package
        return
    fi
    if [ -x "$ROOT/current/bin/kairos" ]; then "$ROOT/current/bin/kairos" self deactivate >/dev/null; fi
    delete_trees "$ROOT"
}

# begin_restic FILE SHA256
begin_restic() {
    (umask 077 && mkdir -p "${1%/*}")
    if [ -f "$1" ] && [ "$(sha256sum <"$1")" = "$2  -" ]; then say has restic; fi
}

# commit_restic FILE SHA256
commit_restic() {
    verify "$1.new" "$2"
    sync "$1.new"
    mv "$1.new" "$1"
}

# commit: installs what is staged. If that fails on a new machine, nothing stays behind.
commit() {
    trap '' HUP PIPE # finish even if the connection breaks
    had_service=false had_kairos=false
    if has_service; then had_service=true; fi
    if [ -e "$ROOT/current" ]; then had_kairos=true; fi
    : >>"$STAGE/installing" # lists the files to remove on failure
    if [ ! -e /etc/kairos/agent.env ]; then echo /etc/kairos/agent.env >>"$STAGE/installing"; fi
    if log=$(install_staged 2>&1); then
        delete_trees "$STAGE"
        return
    fi
    if ! $had_service; then undo >/dev/null 2>&1 || true; fi
    fail "$log"
}

# Runs in a condition, where `set -e` has no effect.
install_staged() {
    if [ -d "$STAGE/kairos" ]; then "$STAGE/kairos/bin/kairos" self activate --no-test --no-restart >/dev/null || return; fi
    if [ -d "$STAGE/k3s" ]; then delete_trees "$ROOT/k3s" && mv "$STAGE/k3s" "$ROOT/k3s" || return; fi
    mkdir -p /etc/kairos || return
    for file in "$STAGE"/config/*.yaml; do
        target=/etc/kairos/${file##*/}
        if [ -f "$target" ] && [ "$(sha256sum <"$file")" = "$(sha256sum <"$target")" ]; then continue; fi
        if [ -f "$target" ]; then cp -p "$target" "$target.before-deploy" || return; fi
        echo "$target" >>"$STAGE/installing"
        cp -p "$file" "$target.new" && sync "$target.new" && mv "$target.new" "$target" || return
    done
    # This mark makes the command restart the agent, which it may have to do anyway. See kairos_app.install.installer.
    if $had_service; then : >/run/kairos.restart || return; fi
    # The command also fails if the agent runs, and the doctor has found a problem. `kairos deploy` reports that itself.
    installed_kairos install >/dev/null || service_control status >/dev/null 2>&1 || return
    if [ -e /run/kairos.restart ]; then service_control restart && rm /run/kairos.restart; fi
}

undo() {
    if $had_kairos; then
        "$ROOT/current/bin/kairos" uninstall --yes
    else
        "$ROOT/current/bin/kairos" self deactivate
        build=$(cat "$STAGE/kairos/BUILD") && delete_trees "${ROOT:?}/${build:?}" "$ROOT/k3s"
    fi
    while read -r file; do
        rm -f "$file" "$file.new"
        if [ -f "$file.before-deploy" ]; then mv "$file.before-deploy" "$file"; fi
    done <"$STAGE/installing"
    delete_trees "$STAGE"
    rmdir "$ROOT"
}
