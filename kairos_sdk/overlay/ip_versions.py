"""Finds the nodes that this machine cannot reach because they have no IP version in common. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kairos_core.net.prefixes import read_prefixes
from kairos_sdk.overlay.entries import read_ip_versions, versions_of
from kairos_sdk.overlay.lan import Lan

ADD_IP_VERSION = "give one side both IP versions, or add a node or a relay that has both"

MAX_NAMED = 5
"""Machines that one message names."""


def ip_version_fields(lan: Lan) -> dict[str, list[int]]:
    """Return the field `ip_versions` for this node's `vpn` entry, unless peers can infer it from the addresses."""
    if lan.versions and lan.versions != versions_of(lan.hosts):
        return {"ip_versions": sorted(lan.versions)}
    return {}


def has_no_common_version(lan: Lan, versions: frozenset[int], hosts: Iterable[str]) -> bool:
    """Return True if another machine has only the IP version that this one lacks, and is in none of its networks."""
    if not (versions and lan.versions and versions.isdisjoint(lan.versions)):
        return False
    return not any(network.overlaps(host) for host in read_prefixes(hosts) for network in lan.networks)


def keys_without_common_version(lan: Lan, entries: Iterable[Mapping[str, Any]]) -> frozenset[bytes]:
    """Return the public keys in those `vpn` entries whose nodes have no IP version in common with this machine."""
    if len(lan.versions) != 1:
        return frozenset()
    keys = (entry.get("key") for entry in entries if has_no_common_version(lan, *read_ip_versions(entry)))
    return frozenset(key for key in keys if isinstance(key, bytes))


def describe_missing_version(own: frozenset[int], names: Iterable[str]) -> str:
    """Say that this machine has only the one IP version in `own`, and the named machines only the other."""
    ours, theirs = (4, 6) if 4 in own else (6, 4)
    others = sorted(names)
    shown = ", ".join(others[:MAX_NAMED])
    if len(others) > MAX_NAMED:
        shown += f" and {len(others) - MAX_NAMED} more"
    verb = "has" if len(others) == 1 else "have"
    return f"this machine has only IPv{ours}, and {shown} {verb} only IPv{theirs}"
