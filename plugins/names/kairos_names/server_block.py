"""Decides what CoreDNS' server block for .kairos contains, and when it is replaced. No I/O.

Each change makes CoreDNS reload, up to two minutes later. If the only master is off by then, CoreDNS resolves no
Service until it returns. So the block has no names, only the agents to ask, and stays for as long as it works.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from kairos_core import Address
from kairos_names.zone import DOMAIN, TTL, Zone

MAX_SERVERS = 5
"""Maximum number of servers that CoreDNS forwards to; CoreDNS rejects more than 15."""

MIN_SERVERS = 2
"""Servers of the block that must remain online after a loss. With fewer, the lost ones are replaced."""

_FORWARD = re.compile(r"^ *forward \. ([^{\n]+)", re.MULTILINE)
_HOSTS = "    hosts /dev/null {"


def server_block(zone: Zone, servers: Sequence[Address]) -> list[str]:
    """Return a CoreDNS server block that forwards .kairos to the agents. Without any, it has the names itself."""
    if servers:
        body = [f"    {_forward(servers)} {{", "        policy sequential", "    }"]
    else:
        body = [_HOSTS, *(f"        {line}" for line in (*zone.host_lines(), f"ttl {TTL}")), "    }"]
    return [f"{DOMAIN}:53 {{", *body, "}"]


def manual_remedy(servers: Sequence[Address]) -> str:
    """Return what users must add to a Corefile of their own. It has no names, so it stays valid when they change."""
    if not servers:
        return "set p2p.names.port, so that the masters have a DNS server to which CoreDNS can forward"
    lines = f"'{DOMAIN}:53 {{', '{_forward(servers)}', '}}'"
    return f"add these three lines to the Corefile in your chart or manifest: {lines}"


def _forward(servers: Sequence[Address]) -> str:
    return f"forward . {' '.join(map(str, servers[:MAX_SERVERS]))}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Forwarding:
    """The state of the agents to which CoreDNS can forward.

    `online` are the DNS servers of the nodes that are online, and `masters` those of them that run on masters.
    `is_starting` means that this node's server is about to be among them. `has_old_master` means that a master of
    Kairos 0.8.0 may be online, which writes a block of its own.
    """

    online: frozenset[Address] = frozenset()
    masters: frozenset[Address] = frozenset()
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
        listed = match[1].split()
        online = set(map(str, self.online))
        remaining = [each for each in listed if each in online]
        if not remaining:
            return False
        if self.masters and remaining[0] not in map(str, self.masters):  # a worker could forge signed records
            return False
        has_replacement = bool(online.difference(listed))
        return remaining == listed or len(remaining) >= MIN_SERVERS or not has_replacement
