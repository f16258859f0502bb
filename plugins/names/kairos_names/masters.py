"""The name of the masters that are online, for the kubeconfigs of colleagues. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from kairos_core import JobHost
from kairos_core.model import MASTERS_HOST
from kairos_names.zone import DOMAIN, Zone

NAME = MASTERS_HOST.removesuffix(f".{DOMAIN}")

KIND = "masters"
"""The kind of that name in `kairos name list`."""


def master_addresses(host: JobHost) -> tuple[str, ...]:
    """Return the VPN addresses of this cluster's masters: those that are online, or else all.

    Those that are ready come first. A client tries the next address if one refuses the connection.
    """
    masters = host.online_masters() or sorted(host.cluster.masters if host.cluster else ())
    addresses = {each.peer: str(each.address) for each in host.cluster_members() if each.is_in_vpn}
    return tuple(addresses[peer] for peer in masters if peer in addresses)


def add_masters(zone: Zone, addresses: tuple[str, ...]) -> bool:
    """Give the masters their name, and return False if a machine or a record has it.

    It is taken from an Ingress, because a colleague who may create one must not cut off the others.
    """
    if NAME in zone.names and NAME not in zone.applications:
        return False
    if addresses:
        zone.names[NAME] = addresses
        zone.applications -= {NAME}
    return True


def with_masters(rows: list[dict[str, Any]], addresses: Sequence[str]) -> list[dict[str, Any]]:
    """Like `add_masters`, for the rows of `describe_names`."""
    others = [each for each in rows if (each["name"], each["kind"]) != (MASTERS_HOST, "application")]
    if not addresses or any(each["name"] == MASTERS_HOST for each in others):
        return rows
    return [*others, {"name": MASTERS_HOST, "kind": KIND, "answers": addresses}]
