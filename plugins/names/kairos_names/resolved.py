"""Configures systemd-resolved to send only .kairos queries to this machine's DNS server. Source: resolvectl(1)."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from kairos_core import Address, KairosError
from kairos_names.zone import DOMAIN
from kairos_sdk.service.supervisor import run_program

logger = logging.getLogger(__name__)

RESOLVECTL_TIMEOUT = 5.0
"""Timeout of one resolvectl call, in seconds. A hanging resolver can delay the agent's shutdown for this long."""

_RUN_DIRECTORY = "run/systemd/resolve"


async def has_other_dns(root: Path, interface: str) -> bool:
    """Return True if another program, such as Tailscale, has given an interface its DNS servers."""
    if not (root / _RUN_DIRECTORY).is_dir():
        return False
    try:
        return bool(await _setting("dns", interface)) and f"~{DOMAIN}" not in await _setting("domain", interface)
    except KairosError:  # `routing_domain` reports it
        return False


@asynccontextmanager
async def routing_domain(root: Path, interface: str, server: Address) -> AsyncIterator[None]:
    """Route .kairos queries to `server` while the context is open. Does nothing without systemd-resolved."""
    if not (root / _RUN_DIRECTORY).is_dir():
        yield
        return
    try:
        await _resolvectl("domain", interface, f"~{DOMAIN}")  # first, or the server would receive all queries
        try:
            await _resolvectl("dns", interface, str(server).removesuffix(":53"))
        except KairosError:  # systemd accepts a port only since version 246; port 53 is redirected
            await _resolvectl("dns", interface, server.host)
    except KairosError as error:
        logger.warning("wildcard DNS names do not resolve on this machine: %s", error)
    try:
        yield
    finally:
        with suppress(KairosError):  # the interface is gone, and its settings with it
            await _resolvectl("revert", interface)


async def _setting(name: str, interface: str) -> list[str]:
    """Return the values in an answer like "Link 5 (tailscale0): 100.100.100.100"."""
    _, output = await run_program("resolvectl", name, interface, timeout=RESOLVECTL_TIMEOUT)
    return output.partition("):")[2].split()


async def _resolvectl(*arguments: str) -> None:
    await run_program("resolvectl", *arguments, timeout=RESOLVECTL_TIMEOUT)
