"""The option --public-endpoint: puts the router's address for a node into a WireGuard guest's file. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

import click

from kairos_net_vpn.members.guest_warnings import PRIVATE_ENDPOINTS

_OPTION = re.compile(r"(?P<node>[^=]+)=(?P<endpoint>(?:[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\]):(?P<port>[0-9]{1,5}))")


def parse_public_endpoints(texts: Iterable[str]) -> dict[str, str]:
    """Return the endpoint of each node that is named in a text NODE=HOST:PORT. Raises click.UsageError."""
    endpoints: dict[str, str] = {}
    for text in texts:
        found = _OPTION.fullmatch(text)
        if found is None or not 0 < int(found["port"]) < 65536:
            raise click.UsageError(f"--public-endpoint is {text!a}; expected one like node-1=home.example.org:7376")
        if found["node"] in endpoints or found["endpoint"] in endpoints.values():
            raise click.UsageError(
                f"--public-endpoint {text!a} repeats a node or a port. Each node needs its own port."
            )
        endpoints[found["node"]] = found["endpoint"]
    return endpoints


def with_public_endpoints(answer: Mapping[str, Any], endpoints: Mapping[str, str]) -> dict[str, Any]:
    """Return the agent's answer with these endpoints. Their nodes become the first DNS servers, if they can be."""
    nodes = [{**node, "endpoint": endpoints.get(node["name"], node["endpoint"])} for node in answer["nodes"]]
    changed = {**answer, "nodes": nodes}
    chosen = answer.get("dns", [])
    named = {node["allowed"][0].partition("/")[0]: node for node in nodes if node["name"] in endpoints}
    servers = [address for address, node in named.items() if node.get("dns")]
    if chosen and servers:
        changed["dns"] = list(dict.fromkeys((*servers, *chosen)))[:2]
        changed["warnings"] = {**answer.get("warnings", {})}
        changed["warnings"].pop(PRIVATE_ENDPOINTS, None)
    return changed
