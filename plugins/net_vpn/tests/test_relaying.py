"""Limits on relayed traffic and on amplification."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from kairos_net_vpn.peers.relaying import RELAY_BURST, RELAY_RATE, Relaying
from kairos_net_vpn.records import control_frames
from kairos_net_vpn.records.control_frames import RELAY, RelayFrame, encode_relay_frame
from kairos_net_vpn.records.drops import Refused


def test_each_pair_of_peers_has_its_own_relay_quota() -> None:
    one, other = bytes(32), bytes([1]) * 32
    peers = {key: SimpleNamespace(remote=SimpleNamespace(public=key), current=object()) for key in (one, other)}
    table: Any = SimpleNamespace(find=peers.get)
    relaying = Relaying(table, can_relay=lambda peer, now: True)

    def forward(origin: bytes, target: bytes, now: float) -> None:
        session: Any = SimpleNamespace(peer=peers[origin])
        frame = encode_relay_frame(RELAY, RelayFrame(target, 1400, bytes(60000 - control_frames.RELAY_HEADER)))
        relaying.forward(session, frame, ("192.0.2.1", 1), now)

    for _ in range(int(RELAY_RATE * RELAY_BURST) // 60000):
        forward(one, other, 5.0)
    with pytest.raises(Refused, match="relay_flood"):
        forward(one, other, 5.0)
    forward(other, one, 5.0)
    forward(one, other, 6.0)


def test_a_pong_is_never_larger_than_its_ping() -> None:
    assert len(control_frames.encode_pong(bytes(8), "x" * 1000)) <= len(control_frames.encode_ping(bytes(8)))
    with pytest.raises(Refused):
        control_frames.token_of(b"\1" + bytes(20))
