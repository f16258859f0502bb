"""Data classes that define a service: its files, its arguments and its directories. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field

from kairos_core.settings import SecretStr

__all__ = ["File", "Home", "Service"]

MARK = "# Written by Kairos; changes are overwritten."
"""The first comment of each unit, script and environment file that Kairos keeps up to date."""

LOG_LIMIT = 32 << 20
"""The size in bytes at which a log file is rotated to `.1`."""

_CHECK_MOUNTS = (
    '{ grep -sv "^[[:space:]]*#" "$2" || true; } | while read -r device point rest; do '
    'grep -qsxF -e "${point%/}" "$1" || continue; '
    'grep -qF -e " ${point%/} " /proc/self/mounts || { echo "not starting: $point is not mounted" >&2; exit 1; }; done'
)
"""Fails if fstab ($2) has a mount point that the file $1 lists, and nothing is mounted there."""


@dataclass(frozen=True, slots=True)
class File:
    """A file to write: absolute path, content (hidden in reprs) and mode.

    `restarts` is False for a file that the service itself never reads, so that changing it causes no restart.
    `is_copy` marks a file that repeats others, and keeps the service as it is if another program replaces those.
    """

    path: str
    content: str = field(repr=False)
    mode: int = 0o600
    _: KW_ONLY
    restarts: bool = True
    is_copy: bool = False


@dataclass(frozen=True, slots=True)
class Service:
    """A service for a supervisor to run, without the path of its executable.

    `title`, `documentation` (a URL) and `block` (the configuration block that sets the arguments) are written into the
    service files for readers. A service that `notifies` reports its readiness to systemd (sd_notify(3)).

    The service inherits the agent's HTTP proxy, except for private addresses and for the addresses, networks and
    domains in `no_proxy`. With `no_proxy=None` it gets `environment` unchanged. With a `login_prefix`, the login of the
    inherited proxy is only in variables whose names begin with it, such as CONTAINERD_HTTPS_PROXY.

    `guard` has two paths: once the first exists, the init system starts the service only if the second exists too.
    `backdated` is a file whose modification time is set to 0 before every start, if it exists.
    With `needs_home`, systemd sets $HOME to root's directory, from the service's next start.
    `mounts` is a file that lists directories. The init system starts the service only if those in fstab are mounted.
    `interface` is a network interface that the agent creates. After a boot, systemd waits some time for it.
    """

    name: str
    arguments: tuple[str, ...]
    environment: Mapping[str, SecretStr]
    title: str = "Kubernetes"
    documentation: str = "https://kubernetes.io"
    block: str = "engine's"
    notifies: bool = False
    _: KW_ONLY
    no_proxy: tuple[str, ...] | None = ()
    guard: tuple[str, str] | None = None
    backdated: str = ""
    needs_home: bool = False
    mounts: str = ""
    login_prefix: str = ""
    interface: str = ""

    def mounts_command(self, *, waits: bool) -> tuple[str, ...]:
        """Return a command that fails, or `waits`, while one of the `mounts` is missing; empty if there are none."""
        check = f"until ({_CHECK_MOUNTS}) 2>/dev/null; do sleep 1; done" if waits else _CHECK_MOUNTS
        return ("/bin/sh", "-c", check, "sh", self.mounts, "/etc/fstab") if self.mounts else ()

    @property
    def interface_command(self) -> tuple[str, ...]:
        """A command that waits up to 30 s for the `interface`, and never fails; empty if there is none."""
        script = 'for _ in $(seq 30); do test -e "/sys/class/net/$1" && break; sleep 1; done'
        return ("/bin/sh", "-c", script, "sh", self.interface) if self.interface else ()

    @property
    def guard_command(self) -> tuple[str, ...]:
        """A command that fails if the service must not start (see `guard`); empty if there is no such condition."""
        script = 'test ! -e "$1" || test -e "$2" || { echo "not starting: $2 is missing" >&2; exit 1; }'
        return ("/bin/sh", "-c", script, "sh", *self.guard) if self.guard else ()

    @property
    def backdate_command(self) -> tuple[str, ...]:
        """A command that backdates the file (see `backdated`) and never fails; empty if there is no such file."""
        return ("/bin/sh", "-c", 'touch -c -d @0 "$1" || true', "sh", self.backdated) if self.backdated else ()

    @property
    def commands_before_start(self) -> tuple[tuple[str, ...], ...]:
        """The commands that an init system runs before each start. If one fails, the service must not start."""
        return tuple(filter(None, (self.guard_command, self.backdate_command)))


@dataclass(frozen=True, slots=True)
class Home:
    """The directories of an engine: `state` for the files of Kairos, `settings` for the service's environment files."""

    state: str
    settings: str


def log_file(service: str) -> str:
    """Return the path of a service's log on a machine without a journal."""
    return f"/var/log/{service}.log"
