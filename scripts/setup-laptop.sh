# Installs or updates Kairos from this clone, in ~/kairos-env, and links the command into ~/.local/bin.
# Source it in the clone, so that it can extend the PATH of your shell:  . scripts/setup-laptop.sh
# shellcheck shell=sh

# A subshell, so that neither `exit` nor a variable reaches the user's shell.
if (
    fail() {
        printf 'Error: %s\n' "$*" >&2
        exit 1
    }
    python=${PYTHON:-$(command -v python3.15 || echo python3)}
    environment=$HOME/kairos-env
    link=$HOME/.local/bin/kairos
    is_recent() { "$1" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; }
    install() { "$environment/bin/python" -m pip install -q --disable-pip-version-check -c constraints.txt "$@"; }

    [ -f scripts/setup-laptop.sh ] || fail "run this in the top directory of the clone."
    if [ -e "$link" ] && [ ! -L "$link" ]; then fail "$link is another program. Remove or rename it."; fi
    echo "Installing Kairos in $environment."
    if ! is_recent "$environment/bin/python" || [ ! -e "$environment/bin/pip" ]; then
        is_recent "$python" || fail "Kairos needs Python 3.15 or later. Install it, or set PYTHON to its path."
        rm -f "$environment"/bin/python "$environment"/bin/python3 # venv would keep these links to an older Python
        "$python" -m venv "$environment" || fail "cannot create $environment. Debian and Ubuntu need python3-venv."
    fi
    # With build isolation, each of the distributions would install its own hatchling.
    { install hatchling && install --no-build-isolation . ./plugins/*/; } || fail "pip has failed. See its messages."
    mkdir -p "${link%/*}" && ln -sf "$environment/bin/kairos" "$link"
); then
    case :$PATH: in
    *:"$HOME/.local/bin":*) ;;
    *)
        export PATH="$HOME/.local/bin:$PATH"
        echo "If a new terminal does not find kairos, add ~/.local/bin to the PATH in your shell's profile."
        ;;
    esac
    echo "Next: kairos init --installer FILE"
else
    false
fi
