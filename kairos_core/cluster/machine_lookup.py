"""Finds the machine that a user means by a name, a peer id, a short id, a DNS name or an address. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Any

from kairos_core.cluster.machine_names import MAX_COMPARED, MAX_LISTED, unknown_name_message
from kairos_core.errors import ControlError
from kairos_core.model import PeerId

__all__ = ["MachineNames", "find_machine", "match_machines"]


@dataclass(frozen=True, slots=True, kw_only=True)
class MachineNames:
    """The names that select a machine. Only `peer` is verified; the machine itself reports the rest."""

    peer: str
    name: str = ""
    address: str | None = None
    node: str = ""
    """The name of its Kubernetes Node."""
    other_cluster: str = ""
    """Its network id, if it is not in the selected cluster."""
    preference: int = 0
    """Of the machines with one name or address, those with the highest value are meant, such as the online ones."""

    @classmethod
    def from_json(cls, row: Mapping[str, Any], *, preference: int = 0) -> MachineNames:
        """Read a machine in a response of the API."""
        return cls(
            peer=row["peer"],
            name=row["name"],
            address=row.get("address"),
            node=row.get("node", ""),
            preference=preference,
        )


class UnknownMachineError(ControlError):
    """No machine matches what the user has typed."""


class AmbiguousMachineError(ControlError):
    """Several machines match what the user has typed. `peers` are their peer ids."""

    def __init__(self, text: str, peers: Sequence[str]) -> None:
        short_ids = [peer[-8:] for peer in peers]
        ids = short_ids if len(set(short_ids)) == len(peers) else peers
        listed = ", ".join(ids[:MAX_LISTED])
        super().__init__(f"{len(peers)} machines are named {text[:MAX_COMPARED]!a}. Select one by its id: {listed}")
        self.peers = peers


def find_machine[Machine](
    text: str, machines: Iterable[Machine], describe: Callable[[Machine], MachineNames]
) -> Machine:
    """Return the one machine that `text` means; see `match_machines`. Raises ControlError for none or several."""
    machines = list(machines)
    found = match_machines(text, machines, describe)
    if not found:
        own = (each.name for each in map(describe, machines) if not each.other_cluster)
        raise UnknownMachineError(unknown_name_message(text, own))
    if len(found) > 1:
        raise AmbiguousMachineError(text, sorted(describe(each).peer for each in found))
    return found[0]


def match_machines[Machine](
    text: str, machines: Iterable[Machine], describe: Callable[[Machine], MachineNames]
) -> list[Machine]:
    """Return the machines that match `text` best: by id, else by address, else by name.

    Among those with one name or address, the selected cluster wins, then the exact spelling, then the `preference`.
    Pass unusable machines too, and check the result. Otherwise, a machine could name itself after the id of one.
    """
    described = [(machine, describe(machine)) for machine in machines]
    by_id = [machine for machine, names in described if text in (names.peer, names.peer[-8:])]
    if by_id or is_peer_id(text):
        return by_id
    host = _host_name(text)
    if not host:
        return []
    if by_id := [machine for machine, names in described if host in (names.peer.lower(), names.peer[-8:].lower())]:
        return by_id

    found = []
    if address := _address(host):
        found = [(machine, names) for machine, names in described if _address(names.address) == address]
    if not found:
        found = [(machine, names) for machine, names in described if host in map(_host_name, (names.name, names.node))]

    def rank(names: MachineNames) -> tuple[bool, bool, int]:
        is_exact = address is None and text in (names.name, names.node)
        return not names.other_cluster, is_exact, names.preference

    best = max((rank(names) for _, names in found), default=None)
    return [machine for machine, names in found if rank(names) == best]


def is_peer_id(text: str) -> bool:
    """Return True if `text` is a full peer id."""
    try:
        PeerId.parse(text)
    except ValueError:
        return False
    return True


def other_cluster_message(text: str, network_id: str) -> str:
    """Return the error message for a machine that has the same token, but is not in the selected cluster."""
    return (
        f"{text[:MAX_COMPARED]!a} is in another cluster, with the network id {network_id[:MAX_COMPARED]!a}. "
        "Select that cluster with --cluster NAME"
    )


def _host_name(text: str) -> str:
    """Remove the domain from a DNS name, which has no case (RFC 4343), and may end with a dot."""
    return text.lower().removesuffix(".").removesuffix(".kairos")


def _address(text: str | None) -> IPv4Address | IPv6Address | None:
    try:
        return ip_address(text or "")
    except ValueError:
        return None
