"""Decides what CoreDNS' server block for .kairos contains, and when it is replaced. No I/O.

Each change makes CoreDNS reload, up to two minutes later. If the only master is off by then, CoreDNS resolves no
Service until it returns. So the block has no names, only the agents to ask, and stays for as long as it works.
The last server is the anycast address, which also reaches an agent on the nodes that join later.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from kairos_core import Address
from kairos_names.zone import DOMAIN, TTL, Zone

MAX_SERVERS = 5
"""Maximum number of nodes that CoreDNS forwards to; CoreDNS rejects more than 15."""

MIN_SERVERS = 2
"""Servers of the block that must remain online after a loss. With fewer, the lost ones are replaced."""

_FORWARD = re.compile(r"^ *forward \. ([^{\n]+)", re.MULTILINE)
_HOSTS = "    hosts /dev/null {"


def server_block(zone: Zone, servers: Sequence[Address], anycast: Address | None = None) -> list[str]:
    """Return a CoreDNS server block that forwards .kairos to the agents. Without any, it has the names itself."""
    if servers:
        body = [f"    {_forward(servers, anycast)} {{", "        policy sequential", "    }"]
    else:
        body = [_HOSTS, *(f"        {line}" for line in (*zone.host_lines(), f"ttl {TTL}")), "    }"]
    return [f"{DOMAIN}:53 {{", *body, "}"]


def manual_remedy(servers: Sequence[Address], anycast: Address | None = None) -> str:
    """Return what users must add to a Corefile of their own. It has no names, so it stays valid when they change."""
    if not servers:
        return "set p2p.names.port, so that the masters have a DNS server to which CoreDNS can forward"
    lines = f"'{DOMAIN}:53 {{', '{_forward(servers, anycast)}', '}}'"
    return f"add these three lines to the Corefile in your chart or manifest: {lines}"


def _forward(servers: Sequence[Address], anycast: Address | None) -> str:
    listed = list(servers[:MAX_SERVERS])
    if anycast is not None:
        listed.append(anycast)
    return f"forward . {' '.join(map(str, listed))}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Forwarding:
    """The state of the agents to which CoreDNS can forward.

    `online` are the DNS servers of the nodes that are online, and `masters` those of them that run on masters.
    `is_starting` means that this node's server is about to be among them. `has_old_master` means that a master of
    Kairos 0.8.0 may be online, which writes a block of its own. `anycast` is the server of CoreDNS' own node.
    """

    online: frozenset[Address] = frozenset()
    masters: frozenset[Address] = frozenset()
    anycast: Address | None = None
    is_starting: bool = False
    has_old_master: bool = False

    def keeps(self, present: Sequence[str]) -> bool:
        """Return True if the block that CoreDNS has should stay as it is."""
        match = _FORWARD.search("\n".join(present))
        if match is None:
            return False
        if self.is_starting:
            return True
        if _HOSTS in present:  # 0.8.0 has both, and would undo each change at once
            return self.has_old_master
        return self._are_enough(match[1].split())

    def _are_enough(self, listed: list[str]) -> bool:
        if self.anycast is not None and listed.pop() != str(self.anycast):
            return False
        online = set(map(str, self.online))
        remaining = [each for each in listed if each in online]
        if not remaining:
            return False
        if self.masters and remaining[0] not in map(str, self.masters):  # a worker could forge signed records
            return False
        has_replacement = bool(online.difference(listed))
        return remaining == listed or len(remaining) >= MIN_SERVERS or not has_replacement
