"""Builds the pre-shared key, keepalive and packet filter for guests (WireGuard devices without Kairos). No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from kairos_core import keep_old_names
from kairos_net_wireguard.roster import WantedPeer
from kairos_sdk.firewall.guest_filter import FilteredGuest
from kairos_sdk.overlay.guests import AdmittedGuest, guest_psk

keep_old_names(__name__)


def configure(
    peers: Mapping[bytes, WantedPeer], admitted: Mapping[bytes, AdmittedGuest], secret: bytes
) -> dict[bytes, WantedPeer]:
    """Return a copy of `peers` in which each WireGuard guest device has its keepalive and derived pre-shared key."""
    configured = dict(peers)
    for key in admitted.keys() & peers.keys():
        keepalive = admitted[key].peer.keepalive if admitted[key].peer.endpoint else 0
        configured[key] = replace(peers[key], keepalive=keepalive, psk=guest_psk(secret, key))
    return configured


def restricted(
    peers: Mapping[bytes, WantedPeer], admitted: Mapping[bytes, AdmittedGuest]
) -> dict[bytes, FilteredGuest]:
    """Return the WireGuard guest devices that have restricted access, so that their packets must be filtered."""
    return {
        key: FilteredGuest(access=guest.peer.access, sources=peers[key].allowed)
        for key, guest in admitted.items()
        if guest.peer.access.is_restricted and key in peers
    }
