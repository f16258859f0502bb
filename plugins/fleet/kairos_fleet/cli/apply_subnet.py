"""Refuses a range for the VPN that a rollout cannot reach: each changed machine would be cut off from the others."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import IPv4Network

from kairos_app.doctor.partial_config import read_values
from kairos_core.net.vpn_settings import DEFAULT_SUBNET
from kairos_fleet.apply.difference import OwnValues
from kairos_fleet.apply.layers import Values
from kairos_fleet.apply.limits import OwnReader
from kairos_fleet.rollout.planning import Machine
from kairos_sdk.errors import OperationError

_NAME = "p2p.vpn.subnet"
_KEY = tuple(_NAME.split("."))


def check_subnet(
    values: Mapping[Machine, tuple[Values, Values]], own_values: OwnReader, addresses: Collection[str]
) -> None:
    """Raise OperationError if a machine gets a subnet that does not contain its present one.

    `values` has each machine's applied settings before and after the change. `addresses` are those of the members. A
    subnet without any of them is not in use, as with another overlay.
    """
    for machine, (old, new) in values.items():
        wanted = _applied(new)
        present = _applied(old)
        if wanted is None or wanted == present:
            continue
        present = present or _of_own_files(own_values(machine))
        if present is None or present.subnet_of(wanted):
            continue
        if any(_is_in(each, present) for each in addresses):
            raise OperationError(
                f"nothing was changed, because {_NAME} {wanted} does not contain the present range {present}. Each "
                "changed machine would lose the others. Write it into the cluster's file, and run with all machines: "
                "kairos deploy --update HOST..."
            )


def _applied(values: Values) -> IPv4Network | None:
    return _network(read_values({_NAME: values[_KEY]})[_NAME]) if _KEY in values else None


def _of_own_files(own: OwnValues | None) -> IPv4Network | None:
    """Return the subnet that `VpnSettings.pool` gives a machine, or None if the machine has not answered."""
    if own is None:
        return None
    address = str(own.get("p2p.vpn.env.ADDRESS", ""))
    return _network(own.get(_NAME) or (address if "/" in address else DEFAULT_SUBNET))


def _network(value: object) -> IPv4Network | None:
    try:
        return IPv4Network(str(value), strict=False)
    except ValueError:
        return None


def _is_in(address: str, subnet: IPv4Network) -> bool:
    network = _network(address)
    return network is not None and network.subnet_of(subnet)
