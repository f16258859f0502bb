"""Finds the node that a VPN command names. The VPN spans all clusters of a token, so it may be in any of them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from ipaddress import IPv4Address

from kairos_core import ControlError, NetworkError, NetworkHost, PeerId
from kairos_core.cluster.machine_lookup import MachineNames, find_machine


def find_node(
    host: NetworkHost, text: str, leases: Mapping[IPv4Address, PeerId], preferred: Collection[PeerId] = ()
) -> PeerId:
    """Return the node that `text` means. Of namesakes, the `preferred` ones are meant. Raises NetworkError."""
    entries = host.published("peers")
    own_cluster = entries.get(host.identity.peer_id, {}).get("network_id", "")
    # A node also holds the leases of its guests, so it may have several.
    addresses = {peer: text for address, peer in leases.items() if str(address) == text}

    def describe(peer: PeerId) -> MachineNames:
        entry = entries.get(peer, {})
        cluster = entry.get("network_id", "")
        return MachineNames(
            peer=str(peer),
            name=str(entry.get("name", "")),
            address=addresses.get(peer),
            other_cluster="" if cluster == own_cluster else str(cluster),
            preference=peer in preferred,
        )

    try:
        return find_machine(text, {*entries, *addresses, *preferred}, describe)
    except ControlError as error:
        raise NetworkError(str(error)) from None
