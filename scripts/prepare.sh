# Sets up what the commands of ./run need: system packages, and a .venv with all plugins and the development tools.
# Sourced by ./run, in the project's directory. Its commands call `need_programs` and `need_venv`.
# shellcheck shell=bash

VENV=${KAIROS_VENV:-$PWD/.venv}
CONSTRAINTS=${KAIROS_CONSTRAINTS:-constraints.txt} # the tested versions; /dev/null: the newest that the ranges allow

say() { printf '%s\n' "run: $*" >&2; }

fail() {
    say "$*"
    exit 1
}

is_root() { [ "$(id -u)" -eq 0 ]; }

# Succeeds if a program is installed. It is a name, or a path that may have a wildcard.
has_program() {
    case $1 in
    /*) compgen -G "$1" ;;
    *) PATH=$PATH:/usr/sbin:/sbin type -P "$1" ;; # the sbin directories are not in every user's PATH
    esac >/dev/null
}

# Print the lines of scripts/programs.txt that belong to a group.
group_lines() {
    local line heading=
    while read -r line; do
        if [[ $line == \[* ]]; then
            heading=${line//[][]/ }
        elif [[ $heading == *" $1 "* ]]; then
            echo "${line%%#*}"
        fi
    done <scripts/programs.txt
}

# Print the packages of the missing programs of these groups.
missing_packages() {
    local group words program
    for group in "$@"; do group_lines "$group"; done | while read -ra words; do
        for program in "${words[@]:1}"; do
            [ "${words[0]}" = - ] || has_program "$program" || echo "${words[0]}"
        done
    done | sort -u
}

# Run a command; on a terminal, show the newest line of its output while it runs. Show all of it if it fails.
narrate() {
    local log code=0
    log=$(mktemp)
    if [ -t 2 ]; then
        "$@" 2>&1 | tee "$log" | while IFS= read -r line; do printf '\r\033[K%.100s' "$line" >&2; done || code=$?
        printf '\r\033[K' >&2
    else
        "$@" >"$log" 2>&1 || code=$?
    fi
    [ "$code" -eq 0 ] || cat "$log" >&2
    rm "$log"
    return "$code"
}

install_packages() {
    if ! is_root || ! command -v apt-get >/dev/null; then
        fail "missing system packages: $*. Install them (on Debian: apt-get install $*) and try again."
    fi
    say "installing system packages: $*"
    export DEBIAN_FRONTEND=noninteractive
    { narrate apt-get update -q && narrate apt-get install -q -y --no-install-recommends "$@"; } ||
        fail "apt-get could not install $*. See its messages above."
}

# Only the machines and pods of a lab run these servers, but their packages also start them on this machine.
disable_services() {
    local package
    for package in "$@"; do
        case $package in
        openssh-server) systemctl disable --now ssh.socket ssh.service ;;
        postgresql | prometheus) systemctl disable --now "$package.service" ;;
        esac >/dev/null 2>&1 || true
    done
}

# Install the missing programs of these groups of scripts/programs.txt.
need_programs() {
    local packages
    # Until Debian 12, promtool has no package of its own, and comes with prometheus.
    mapfile -t packages < <(missing_packages "$@" | grep -vx promtool)
    if [ "${#packages[@]}" -gt 0 ]; then
        install_packages "${packages[@]}"
        disable_services "${packages[@]}"
    fi
    if [[ $(missing_packages "$@") == *promtool* ]]; then install_packages promtool; fi
}

check_python() {
    command -v "$1" >/dev/null || fail "$1 was not found. Install Python 3.15 or later, or set PYTHON=/path/to/python"
    "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' ||
        fail "$1 is $("$1" -V); Kairos needs Python 3.15 or later. Set PYTHON=/path/to/python"
}

# The stamp in an environment has two lines: its inputs, and its interpreter.
wanted_stamp() { cat pyproject.toml testing/pyproject.toml plugins/*/pyproject.toml scripts/prepare.sh "$CONSTRAINTS" | sha256sum; }

stamp() { sed -n "$1p" "$VENV/.stamp" 2>/dev/null; }

is_made_with() { [ "$(stamp 2)" = "$(command -v "$1")" ]; }

is_prepared() {
    [ "$(stamp 1)" = "$(wanted_stamp)" ] && { [ -z "${PYTHON-}" ] || is_made_with "$PYTHON"; }
}

has_uv() { command -v uv >/dev/null && uv --version >/dev/null 2>&1; }

# pip supports --group only since 25.1; Debian 12 has 23.0.
dependency_group() {
    "$VENV/bin/python" -c '
import sys, tomllib
for line in tomllib.load(open("pyproject.toml", "rb"))["dependency-groups"][sys.argv[1]]: print(line)' "$1"
}

# Install into the environment, with only our constraints: the machine's own might conflict.
# With an empty PIP_CONSTRAINT pip falls back to its configuration, so /dev/null is used for an empty list.
install() {
    local installer=("$VENV/bin/python" -m pip install --disable-pip-version-check)
    # Compile, as pip does. Otherwise each process that cannot write bytecode spends time and memory on it.
    if has_uv; then installer=(uv pip install --python "$VENV/bin/python" --compile-bytecode); fi
    local unpinned=(PIP_CONSTRAINT=/dev/null)
    # Current versions of pip refuse a build constraint, even an empty one, without build isolation.
    if [ "$1" != --no-build-isolation ]; then unpinned+=(PIP_BUILD_CONSTRAINT=/dev/null); fi
    narrate env -u UV_CONSTRAINT -u UV_BUILD_CONSTRAINT -u UV_OVERRIDE -u UV_EXCLUDE_NEWER -u UV_RESOLUTION \
        -u PIP_BUILD_CONSTRAINT "${unpinned[@]}" "${installer[@]}" -c "$CONSTRAINTS" "$@" ||
        fail "could not install the Python packages. See the messages above."
}

# An environment that uv created has no pip.
can_install() { has_uv || [ -x "$VENV/bin/pip" ]; }

make_empty_venv() {
    if [ -d "$VENV" ] && [ ! -f "$VENV/pyvenv.cfg" ]; then fail "$VENV is not a Python virtual environment, so it was not replaced"; fi
    rm -rf "$VENV"
    # Tests run it as other users, who cannot follow a link in root's home directory, such as that of pyenv.
    local python
    python=$("$1" -c 'import os, sys; print(os.path.realpath(sys.executable))')
    if has_uv; then
        uv venv --quiet --python "$python" "$VENV"
    else
        "$python" -c 'import ensurepip, venv' 2>/dev/null || install_packages python3-venv
        "$python" -m venv "$VENV"
    fi
}

make_venv() {
    local python=${PYTHON:-python3} plugin editable=(-e . -e './testing[kubernetes,virtual]') tools
    check_python "$python"
    say "preparing $VENV with $("$python" -V)"
    if ! is_made_with "$python" || ! can_install; then make_empty_venv "$python"; fi
    for plugin in plugins/*/; do editable+=(-e "./${plugin%/}"); done
    mapfile -t tools < <(dependency_group dev)
    say "installing the development tools"
    install "${tools[@]}"
    say "installing Kairos and its plugins"
    # The tools include hatchling. With build isolation, each distribution would install its own copy.
    install --no-build-isolation "${editable[@]}"
    { wanted_stamp && command -v "$python"; } >"$VENV/.stamp"
}

need_venv() {
    if ! is_prepared; then
        # Under a lock: two terminals must not fill one .venv at the same time.
        local lock
        exec {lock}>"$VENV.lock"
        flock "$lock"
        # No `is_prepared || make_venv`: on the right of || an error would not end the script (set -e).
        if ! is_prepared; then make_venv; fi
        exec {lock}>&-
    fi
    PATH=$VENV/bin:$PATH:/usr/sbin:/sbin
}

# Install pip into an environment that uv created, if uv is no longer available.
need_installer() {
    if can_install; then return; fi
    "$VENV/bin/python" -c 'import ensurepip' 2>/dev/null || install_packages python3-venv
    narrate "$VENV/bin/python" -m ensurepip --default-pip ||
        fail "could not install pip into $VENV. Put uv on the PATH, or remove $VENV and try again."
}

# Install a dependency group of pyproject.toml that only some commands need.
need_group() {
    local tools
    mapfile -t tools < <(dependency_group "$1")
    need_installer
    install "${tools[@]}"
}

need_playwright() {
    if "$VENV/bin/python" -c 'import axe_playwright_python, playwright' 2>/dev/null; then return; fi
    need_group browser
}
