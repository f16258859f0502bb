"""The definition of a service, as values: its files, its arguments, and its directories. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from kairos_core.settings import SecretStr

MARK = "# Written by Kairos; changes are overwritten."
"""The first comment of each unit, script and environment file that Kairos keeps up to date."""

LOG_LIMIT = 32 << 20
"""Bytes after which a log file is moved to `.1`."""


@dataclass(frozen=True, slots=True)
class File:
    """A file to write: absolute path, content (never shown), mode.

    `restarts` is False for a file that belongs to a service which never reads it: a change needs no restart.
    """

    path: str
    content: str = field(repr=False)
    mode: int = 0o600
    restarts: bool = field(default=True, kw_only=True)


@dataclass(frozen=True, slots=True)
class Service:
    """A service for a supervisor, without the path of its program.

    `title`, `documentation` (a URL) and `block` (of the configuration, where the arguments come from) are for people
    who read the files. A service that `notifies` tells systemd when it is ready (sd_notify(3)).

    The service inherits the agent's HTTP proxy, except for private addresses and for the addresses, networks and
    domains in `no_proxy`. With `no_proxy=None` it gets `environment` unchanged.
    """

    name: str
    arguments: tuple[str, ...]
    environment: Mapping[str, SecretStr]
    title: str = "Kubernetes"
    documentation: str = "https://kubernetes.io"
    block: str = "engine's"
    notifies: bool = False
    no_proxy: tuple[str, ...] | None = field(default=(), kw_only=True)


@dataclass(frozen=True, slots=True)
class Home:
    """The directories of an engine: `state` for our own files, `settings` for those of the program (environments)."""

    state: str
    settings: str


def log_file(service: str) -> str:
    """Return the path of a service's log on a machine without a journal."""
    return f"/var/log/{service}.log"
