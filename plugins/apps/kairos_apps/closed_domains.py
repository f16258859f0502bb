"""On a master, finds the public domains that the internet cannot reach, because `p2p.apps.private` is unset."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from kairos_apps.states import Problem
from kairos_core.model import Command, Remedy
from kairos_sdk.firewall.internet import is_public_address, is_public_domain

RECHECK = 600.0
"""Seconds after which the domains are resolved again."""

MAX_DOMAINS = 50
"""Domains that are resolved. One is enough for the finding."""

_OPEN = Remedy(
    "put this line into a file: p2p: {apps: {private: false}}. Then open all applications to the internet: ",
    Command("kairos apply FILE"),
)


class ClosedDomains:
    """Keeps `problems` up to date, and calls `changed` when it has changed them."""

    def __init__(self, changed: Callable[[], None]) -> None:
        self.problems: list[Problem] = []
        self._changed = changed
        self._domains: list[str] = []
        self._has_new_domains = asyncio.Event()

    def check(self, hosts: Iterable[str]) -> None:
        """Set the hosts that are closed to the internet."""
        domains = sorted(filter(is_public_domain, hosts))[:MAX_DOMAINS]
        if domains != self._domains:
            self._domains = domains
            self._has_new_domains.set()

    async def run(self) -> None:
        """Work until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK if self._domains else None):
                    await self._has_new_domains.wait()
            self._has_new_domains.clear()
            closed = [domain for domain in self._domains if not await _is_for_private_use(domain)]
            problems = [_problem(closed)] if closed else []
            if problems != self.problems:
                self.problems = problems
                self._changed()


async def _is_for_private_use(domain: str) -> bool:
    """Return True if a domain leads only to private addresses, such as those of the VPN."""
    try:
        addresses = await resolve(domain.replace("*", "any"))
    except OSError, UnicodeError:
        return False
    return not any(map(is_public_address, addresses))


async def resolve(name: str) -> list[str]:
    """Return the addresses of a name. Raises OSError, UnicodeError."""
    return [str(address[0]) for *_, address in await asyncio.get_running_loop().getaddrinfo(name, None)]


def _problem(domains: list[str]) -> Problem:
    more = " and other hosts" if len(domains) > 1 else ""
    message = f"the internet cannot reach {domains[0]}{more}: applications answer only in the LAN and the VPN"
    return Problem(message, _OPEN, code="public-domain-closed", is_wrong=True)
