"""Provides the API socket directory and the configuration for commands that join the network without root."""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from kairos_app.api.agent_address import user_run_directory
from kairos_app.cli.agent.start import DEFAULT_RUN
from kairos_core.errors import ConfigError
from kairos_core.system import IS_LINUX, is_root
from kairos_core.system.files import make_private_directory

if TYPE_CHECKING:
    from kairos_core.config import Config
    from kairos_core.registry.providers import Provider

_CAP_NET_ADMIN = 12  # linux/capability.h


def needs_root(config: Config) -> bool:
    """Return True if the configuration needs a tunnel that this process lacks the privileges to create."""
    from kairos_core.agent.assembly import network_block
    from kairos_core.registry.builtin_names import switches

    may_create_tunnel = IS_LINUX and (is_root() or _may_configure_networks())
    return not may_create_tunnel and switches(config, network_block(config))["overlay"]


def unprivileged(config: Config, jobs: Iterable[Provider] = ()) -> Config:
    """Return the configuration without network plugins, and with only those of `jobs` that do not need root."""
    from kairos_core.agent.assembly import network_block

    p2p = network_block(config)
    selected = p2p.plugins.jobs
    kept = tuple(job.name for job in jobs if not job.needs_root and (selected is None or job.name in selected))
    return replace(config, p2p=replace(p2p, dns=False, plugins=replace(p2p.plugins, networks=(), jobs=kept)))


def make_run_directory(named: Path | None) -> Path:
    """Create and return the socket directory of `kairos bridge`: by default /run/kairos, or else the user's own.

    Raises ConfigError.
    """
    directory = named or DEFAULT_RUN
    may_use_default = IS_LINUX and os.access(DEFAULT_RUN if DEFAULT_RUN.exists() else DEFAULT_RUN.parent, os.W_OK)
    if named is None and not may_use_default:
        directory = user_run_directory(os.environ) or directory
    try:
        if IS_LINUX and directory in (named, DEFAULT_RUN):
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        else:  # the user's directory may be in /tmp, where another user could create it first
            make_private_directory(directory)
        why = "" if os.access(directory, os.W_OK) else "Permission denied"
    except OSError as error:
        why = error.strerror or str(error)
    if why:
        raise ConfigError(f"cannot create the API socket in {directory}: {why}. Choose a directory with --run-dir")
    return directory


def _may_configure_networks() -> bool:
    """Return True if this process has CAP_NET_ADMIN. Source: proc_pid_status(5)."""
    try:
        fields = dict(line.partition(":")[::2] for line in Path("/proc/self/status").read_text().splitlines())
        return bool(int(fields["CapEff"], 16) >> _CAP_NET_ADMIN & 1)
    except OSError, KeyError, ValueError:
        return False
