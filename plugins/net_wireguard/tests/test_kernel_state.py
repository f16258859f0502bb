"""Tests which WireGuard peer changes are sent to the kernel, and how each peer's endpoint is chosen."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from ipaddress import ip_network

from hypothesis import given
from hypothesis import strategies as st
from kairos_net_wireguard.kernel_state import (
    ATTEMPT,
    SILENT_AFTER,
    EndpointSelection,
    KernelPeer,
    KernelState,
    changes,
)
from kairos_net_wireguard.roster import WantedPeer

from kairos_core import Address

PSK = b"s" * 32
ONE, TWO = Address("192.0.2.1", 1), Address("192.0.2.2", 2)
KEY = b"k" * 32

_keys = st.sampled_from([bytes([number]) * 32 for number in range(4)])
_prefixes = [ip_network(f"10.1.0.{number}/32") for number in range(6)]


def _disjoint(owners: list[bytes]) -> dict[bytes, frozenset]:
    return {key: frozenset(p for p, owner in zip(_prefixes, owners, strict=True) if owner == key) for key in owners}


_allowed = st.lists(_keys, min_size=6, max_size=6).map(_disjoint)
_wanted = _allowed.flatmap(
    lambda allowed: st.fixed_dictionaries(
        {key: st.builds(WantedPeer, st.just(key), st.just(PSK), st.just(own), st.just((ONE,)),
                        st.sampled_from([0, 15, 25]))
         for key, own in allowed.items()}
    )
)  # fmt: skip
_known = _allowed.flatmap(
    lambda allowed: st.fixed_dictionaries(
        {key: st.builds(KernelPeer, st.just(key), st.sampled_from([b"", PSK]), st.sampled_from([None, ONE, TWO]),
                        st.just(own), st.sampled_from([0, 25]))
         for key, own in allowed.items()}
    )
)  # fmt: skip


@given(_wanted, _known)
def test_applying_the_computed_changes_gives_the_kernel_the_desired_peers(
    apply_changes: Callable[..., dict[bytes, KernelPeer]],
    wanted: dict[bytes, WantedPeer],
    known: dict[bytes, KernelPeer],
) -> None:
    endpoints = dict.fromkeys(wanted, TWO)
    state = KernelState(7, 4000, known)
    after = apply_changes(dict(known), changes(wanted, endpoints, state))
    assert after.keys() == wanted.keys()
    for key, peer in wanted.items():
        assert after[key].allowed == peer.allowed
    assert not list(changes(wanted, endpoints, replace(state, peers=after)))


def test_an_unchanged_peer_causes_no_kernel_update() -> None:
    wanted = {KEY: WantedPeer(KEY, PSK, frozenset(_prefixes), (ONE,), 25)}
    known = KernelPeer(KEY, PSK, TWO, frozenset(_prefixes), 25)
    assert not list(changes(wanted, {}, KernelState(7, 4000, {KEY: known}))), "the peer has roamed"
    (change,) = changes(wanted, {KEY: ONE}, KernelState(7, 4000, {KEY: known}))
    assert (change.endpoint, change.psk, change.allowed, change.keepalive) == (ONE, None, None, None)


def test_the_preshared_key_is_not_in_any_repr() -> None:
    (change,) = changes({KEY: WantedPeer(KEY, PSK, frozenset(), (), 0)}, {}, KernelState(7, 4000))
    assert change.psk == PSK
    assert repr(PSK) not in repr(change) + repr(KernelPeer(KEY, PSK))


def test_each_endpoint_is_tried_in_turn_until_a_handshake_succeeds() -> None:
    selection = EndpointSelection()
    wanted = {KEY: WantedPeer(KEY, PSK, frozenset(), (ONE, TWO), 25)}

    def choose(now: float, **peer: float) -> Address | None:
        known = KernelPeer(KEY, **peer)  # type: ignore[arg-type]
        return selection.choose(wanted, KernelState(7, 4000, {KEY: known}), now).get(KEY)

    assert choose(0) == ONE
    assert choose(ATTEMPT - 1) == ONE
    assert choose(ATTEMPT) == TWO
    assert choose(2 * ATTEMPT) == ONE
    assert choose(2 * ATTEMPT + 1, handshake=1000.0) is None, "the kernel's endpoint works"
    assert choose(SILENT_AFTER, handshake=1000.0, received=9) is None
    assert choose(2 * SILENT_AFTER - 1, handshake=1000.0, received=9) is None
    assert choose(2 * SILENT_AFTER, handshake=1000.0, received=9) == TWO, "the peer has stopped responding"


def test_a_new_address_of_an_unresponsive_peer_is_tried_immediately() -> None:
    selection, state = EndpointSelection(), KernelState(7, 4000)
    assert selection.choose({KEY: WantedPeer(KEY, PSK, frozenset(), (ONE,), 25)}, state, 0) == {KEY: ONE}
    assert selection.choose({KEY: WantedPeer(KEY, PSK, frozenset(), (TWO,), 25)}, state, 1) == {KEY: TWO}


def test_no_endpoint_is_set_for_an_offline_or_addressless_peer() -> None:
    for peer in (WantedPeer(KEY, PSK), WantedPeer(KEY, PSK, keepalive=25)):
        assert EndpointSelection().choose({KEY: peer}, KernelState(7, 4000), 0) == {}
