"""Decides which LoadBalancer Service has which port. All Services share the nodes' addresses. No I/O.

A list of ports is text such as "TCP/80 UDP/443", which keeps a Service with thousands of them small.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from typing import NamedTuple

MAX_PORTS = 3000
"""Ports of one namespace. It bounds the record and the work, and is above the 2,768 node ports of a whole cluster."""


class Request(NamedTuple):
    """The ports that a Service lists. It `is_served` if it has addresses."""

    created: str
    ports: str
    is_served: bool


class Decision(NamedTuple):
    """The ports that each Service has, and why each of the other Services gets no address. Keys are NAMESPACE/NAME."""

    held: dict[str, str]
    refusals: dict[str, str]


def decide(requests: Mapping[str, Request], held: Mapping[str, str], check: Callable[[str], str]) -> Decision:
    """Return the new holders. A Service keeps its ports while it lists them, and gets new ones only all at once.

    `check` returns why no Service may get a port, or "".
    """
    kept = {key: _still_listed(ports, requests[key].ports) for key, ports in held.items() if key in requests}
    holders = {port: key for key, ports in kept.items() for port in ports.split()}
    counts = Counter(key.partition("/")[0] for key in holders.values())
    refusals = {}

    def priority(key: str) -> tuple[bool, bool, str, str]:
        request = requests[key]
        # A Service with addresses and no record got them before any were recorded, or its record was deleted.
        is_unrecorded = request.is_served and key not in held
        return not is_unrecorded, not request.is_served, request.created, key

    for key in sorted(requests, key=priority):
        ports = requests[key].ports
        namespace = key.partition("/")[0]
        count = counts[namespace] + ports.count("/") - kept.get(key, "").count("/")
        if count > MAX_PORTS:
            refusals[key] = f"the LoadBalancer Services of its namespace would have more than {MAX_PORTS} ports"
            continue
        counts[namespace] = count  # also if the ports are refused, since checking them is work
        new = [port for port in ports.split() if holders.get(port) != key]
        if refusal := _refusal(new, holders, check):
            refusals[key] = refusal
        else:
            kept[key] = ports
            holders.update(dict.fromkeys(new, key))
    # An empty entry stays until the addresses are withdrawn, so that the Service does not count as unrecorded.
    return Decision({key: ports for key, ports in kept.items() if ports or requests[key].is_served}, refusals)


def _still_listed(held: str, listed: str) -> str:
    if held == listed:
        return held
    ports = set(held.split())
    return " ".join(port for port in listed.split() if port in ports)


def _refusal(ports: list[str], holders: Mapping[str, str], check: Callable[[str], str]) -> str:
    for port in ports:
        if port in holders:
            return f"the Service {holders[port]} has {port.replace('/', ' port ')}"
        if problem := check(port):
            return problem
    return ""
