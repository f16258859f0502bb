"""Reports the ports at which the nodes' firewalls have refused connections.

A node has an entry in the topic `refused-ports` only while it has something to say:

    private, internet  the ports, such as "443/tcp", that it has refused to such a source during the last hour
    owners             on the acting master: what each port that any node has refused leads to
"""

import asyncio
import logging
import re
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from kairos_core import EngineError, Finding, JobHost, NetworkError, PeerId, Severity
from kairos_core.cluster.machine_names import safe_name
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.model import Command, Remedy
from kairos_sdk.firewall.internet import public_addresses
from kairos_sdk.firewall.rules import REFUSED, TABLE_NAME, PortFilter
from kairos_sdk.firewall.settings import Reach, as_written, includes
from kairos_sdk.text import clean
lazy from kairos_sdk.host.netfilter import ports_in_set
lazy from kairos_sdk.kubernetes.cache import cache_of
lazy from kairos_sdk.kubernetes.served_ports import served_ports

logger = logging.getLogger(__name__)

TOPIC = "refused-ports"

INTERVAL = 5.0
"""Seconds between two reads of the kernel's sets, which announce no change. A read starts no program."""

MEMORY = 3600.0
"""Seconds for which a refusal is reported."""

OWNERS_INTERVAL = 600.0
"""Seconds after which a master asks Kubernetes again about the same ports."""

MAX_PORTS = 60
"""Ports of one list. Scanners find every port that a public node serves."""

MAX_NOTES = 10
"""Ports that get a note each. One more note lists the others."""

_CHECK = "refused connections"
_PORT = re.compile(r"[1-9][0-9]{0,4}/(tcp|udp)")
_SOURCES = (Reach.PRIVATE, Reach.INTERNET)


class Refusals:
    """The refusals of all nodes, as one node knows them. The firewall's job keeps `loaded` and `listeners` current."""

    def __init__(self, host: JobHost) -> None:
        self.loaded: PortFilter | None = None
        self.listeners: Collection[int] = ()
        self._host = host
        self._seen: dict[tuple[Reach, str], float] = {}
        self._owners: dict[str, str] = {}
        self._owners_due = 0.0
        self._asked: set[str] = set()

    async def run(self) -> None:
        """Keep this node's entry current until cancelled."""
        while True:
            self.read()
            await self._find_owners()
            self.publish()
            await asyncio.sleep(INTERVAL)

    def publish(self) -> None:
        """Write this node's entry, or delete it, if it has changed."""
        entry = self._own_entry()
        if self._owners:
            entry["owners"] = self._owners
        if entry != self._host.cluster_entries(TOPIC).get(self._host.me.peer, {}):
            with suppress(NetworkError):  # the node reports a full ledger itself
                self._host.publish(TOPIC, entry or None)

    def read(self) -> None:
        """Take in what the kernel has recorded. Loading the table again empties its sets."""
        now = time.monotonic()
        self._seen = {key: at for key, at in self._seen.items() if now - at < MEMORY}
        if self.loaded is None:
            return
        with suppress(OSError):  # another program has just deleted the table
            for name, (source, protocol) in REFUSED.items():
                for port in (f"{number}/{protocol}" for number in ports_in_set(TABLE_NAME, name)):
                    if (source, port) in self._seen or self._is_of_interest(self.loaded, source, port):
                        self._seen[source, port] = now

    def examine(self) -> Iterator[Finding]:
        """Yield a note for each refused port, with the narrowest line that would have admitted a client."""
        if self.loaded is None:
            return
        self.read()
        refused = self._refused()
        ports = sorted(refused, key=lambda port: (min(refused[port]), _number(port)))
        for port in ports[:MAX_NOTES]:
            source = min(refused[port])
            yield self._note(self.loaded, port, source, refused[port][source])
        if others := ports[MAX_NOTES:]:
            message = f"the firewall has also refused connections to {', '.join(others[:MAX_PORTS])}"
            remedy = "to open one of these ports, add it to p2p.open_ports"
            yield Finding(_CHECK, Severity.NOTE, message, remedy, code="more-ports-refused")

    def _is_of_interest(self, loaded: PortFilter, source: Reach, port: str) -> bool:
        """The rules cover the ports of every role, and scanners try those of Kubernetes at every public address."""
        if not (loaded.closes_kubernetes and includes(loaded.ports, port)):
            return True
        if not port.endswith("/tcp") or _number(port) not in self.listeners:
            return False
        is_public = any(":" not in each for each in public_addresses(lan_addresses()))  # homes have public IPv6 too
        return source is Reach.PRIVATE or (port in loaded.inbound.api and not is_public)

    def _own_entry(self) -> dict[str, Any]:
        lists = {each.key: [port for source, port in self._seen if source is each] for each in _SOURCES}
        return {key: sorted(ports, key=_number)[:MAX_PORTS] for key, ports in lists.items() if ports}

    def _refused(self) -> dict[str, dict[Reach, list[PeerId]]]:
        """Return the nodes that have refused each port, by the kind of source."""
        host = self._host
        entries = {peer: entry for peer, entry in host.cluster_entries(TOPIC).items() if host.is_online(peer)}
        refused: dict[str, dict[Reach, list[PeerId]]] = {}
        for peer, entry in (entries | {host.me.peer: self._own_entry()}).items():
            for source in _SOURCES:
                for port in _ports_in(entry.get(source.key)):
                    refused.setdefault(port, {}).setdefault(source, []).append(peer)
        return refused

    async def _find_owners(self) -> None:
        ports = set(sorted(self._refused(), key=_number)[:MAX_PORTS])
        if not (ports and self._host.is_acting_master):
            self._owners = {}
            self._asked = set()
        elif not ports <= self._asked or time.monotonic() >= self._owners_due:
            try:
                served = await served_ports(cache_of(self._host).connect())
            except EngineError as error:
                logger.debug("cannot list the Services: %s", error)
                return
            self._owners = {each.port: each.owner[:150] for each in reversed(served) if each.port in ports}
            self._asked = ports
            self._owners_due = time.monotonic() + OWNERS_INTERVAL

    def _owner(self, loaded: PortFilter, port: str) -> str:
        if port in loaded.inbound.api:
            return "Kubernetes' API"
        if includes(loaded.ports, port):
            return "Kubernetes"
        entries = self._host.cluster_entries(TOPIC)
        for owners in (self._owners, *(entries.get(peer, {}).get("owners") for peer in self._host.online_masters())):
            if isinstance(owners, Mapping) and port in owners:
                return clean(owners[port], 150)
        return "an application"

    def _note(self, loaded: PortFilter, port: str, source: Reach, peers: Collection[PeerId]) -> Finding:
        members = {each.peer: each.name for each in self._host.cluster_members()}
        first, *others = sorted(safe_name(members.get(peer, ""), peer) for peer in peers)
        nodes = f"{first} and {len(others)} more" if others else first
        message = f"the firewall of {nodes} has refused {source.origin} at port {port} ({self._owner(loaded, port)})"
        # `kairos apply` replaces a list, so the line keeps the ports that are open now.
        ports = dict.fromkeys(str(as_written(each)) for each in (*loaded.policy.open_ports.of(source), port))
        remedy = Remedy(
            "if it should stay closed, do nothing. To open only this port, put this line into a file: "
            f"p2p: {{open_ports: {{{source.key}: [{', '.join(ports)}]}}}}. Then run: ",
            Command("kairos apply FILE"),
        )
        return Finding(_CHECK, Severity.NOTE, message, remedy, code="port-refused", subject=port)


def _ports_in(value: object) -> list[str]:
    """Return the valid ports of another machine's list."""
    listed = value[:MAX_PORTS] if isinstance(value, list | tuple) else ()
    return [each for each in listed if isinstance(each, str) and _PORT.fullmatch(each) and _number(each) < 65536]


def _number(port: str) -> int:
    return int(port.partition("/")[0])
