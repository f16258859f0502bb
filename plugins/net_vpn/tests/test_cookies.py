"""WireGuard cookies: the reply format, rate limits, and handshakes with a node under load."""

from __future__ import annotations

import hashlib
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kairos_net_vpn.records.drops import Refused, VpnDrop
from kairos_net_vpn.wireguard import cookies, spec, xchacha
from kairos_net_vpn.wireguard.cookies import CookieChecker, CookieJar

PUBLIC = bytes(range(32))
SOURCE, HOST = b"192.0.2.1 7000", b"192.0.2.1"
MESSAGE = b"\x01\0\0\0\x07\0\0\0" + bytes(108) + bytes(range(16)) + bytes(16)


def entropy(size: int) -> bytes:
    return bytes(range(size))


def loaded_checker(now: float = 10.0) -> CookieChecker:
    checker = CookieChecker(PUBLIC, entropy)
    while not checker.is_under_load(now):
        checker.admit(MESSAGE, SOURCE, HOST, now)
    return checker


def test_a_cookie_reply_matches_the_wireguard_paper() -> None:
    reply = loaded_checker().admit(MESSAGE, SOURCE, HOST, 10.0)
    assert reply is not None
    secret = entropy(32)
    cookie = hashlib.blake2s(SOURCE, key=secret, digest_size=16).digest()
    key = hashlib.blake2s(b"cookie--" + PUBLIC).digest()
    nonce = reply[8:32]
    assert reply[:8] == b"\x03\0\0\0\x07\0\0\0"
    assert int.from_bytes(nonce) == int.from_bytes(entropy(24)) + 1, (
        "the message that caused the load got the first cookie"
    )
    assert xchacha.open_sealed(key, nonce, reply[32:], bytes(range(16))) == cookie
    assert len(reply) == spec.COOKIE_SIZE

    cookie_jar = CookieJar(PUBLIC)
    assert cookie_jar.add_mac2(MESSAGE, 10.0) == MESSAGE
    cookie_jar.receive_reply(reply, 10.0)
    proven = cookie_jar.add_mac2(MESSAGE, 129.9)
    assert proven[:-16] == MESSAGE[:-16]
    assert proven[-16:] == hashlib.blake2s(MESSAGE[:-16], key=cookie, digest_size=16).digest()
    assert cookie_jar.add_mac2(MESSAGE, 130.0) == MESSAGE


def test_handshakes_need_no_cookie_when_the_node_is_not_under_load() -> None:
    checker = CookieChecker(PUBLIC, entropy)
    assert all(checker.admit(MESSAGE, SOURCE, HOST, float(second)) is None for second in range(100))


def test_a_node_under_load_accepts_a_handshake_with_a_valid_cookie() -> None:
    checker, cookie_jar = loaded_checker(), CookieJar(PUBLIC)
    cookie_jar.add_mac2(MESSAGE, 10.0)
    reply = checker.admit(MESSAGE, SOURCE, HOST, 10.0)
    assert reply is not None
    cookie_jar.receive_reply(reply, 10.0)
    proven = cookie_jar.add_mac2(MESSAGE, 10.1)
    assert checker.admit(proven, SOURCE, HOST, 10.1) is None
    assert checker.admit(proven, b"203.0.113.66 7000", b"203.0.113.66", 10.1) is not None
    assert checker.admit(proven[:-1] + b"?", SOURCE, HOST, 10.1) is not None


def test_a_host_with_a_cookie_still_has_a_rate_limit() -> None:
    checker, cookie_jar = loaded_checker(), CookieJar(PUBLIC)
    cookie_jar.add_mac2(MESSAGE, 10.0)
    cookie_jar.receive_reply(checker.admit(MESSAGE, SOURCE, HOST, 10.0) or b"", 10.0)
    proven = cookie_jar.add_mac2(MESSAGE, 10.0)
    for _ in range(5):
        assert checker.admit(proven, SOURCE, HOST, 10.1) is None
    with pytest.raises(Refused) as refused:
        checker.admit(proven, SOURCE, HOST, 10.1)
    assert refused.value.drop is VpnDrop.FLOODED


def test_a_node_stops_requiring_cookies_one_second_after_a_flood() -> None:
    checker = loaded_checker(10.0)
    assert checker.is_under_load(10.9)
    assert checker.admit(MESSAGE, SOURCE, HOST, 11.1) is None


def test_cookie_replies_to_a_flood_are_rate_limited() -> None:
    checker, given_out, refused = loaded_checker(), 0, 0
    for step in range(20_000):
        try:
            given_out += checker.admit(MESSAGE, step.to_bytes(4), step.to_bytes(4), 10.0 + step / 20_000) is not None
        except Refused:
            refused += 1
    assert given_out <= 2 * cookies.REPLY_RATE
    assert refused > 0


def exhausted_checker(now: float = 10.0) -> CookieChecker:
    """Return a checker that has used up its rate of cookie replies."""
    checker = loaded_checker(now)
    while not checker.is_exhausted(MESSAGE, now):
        checker.admit(MESSAGE, SOURCE, HOST, now)
    return checker


def test_the_cookie_reply_limit_applies_only_to_handshakes_without_a_cookie() -> None:
    assert not CookieChecker(PUBLIC, entropy).is_exhausted(MESSAGE, 10.0)
    assert not loaded_checker().is_exhausted(MESSAGE, 10.0)
    checker = exhausted_checker()
    assert not checker.is_exhausted(MESSAGE[:-1] + b"?", 10.0)
    assert not checker.is_exhausted(MESSAGE, 10.1), "a tenth of a second later there are cookies again"
    assert not checker.is_exhausted(MESSAGE, 11.1), "it is quiet again"


def test_a_known_peer_still_gets_cookies_after_the_global_limit_is_reached() -> None:
    checker = exhausted_checker()
    checker.peer_hosts = {HOST}
    assert checker.has_reply_for(HOST, 10.0)
    assert checker.admit(MESSAGE, SOURCE, HOST, 10.0) is not None
    unknown = b"203.0.113.66"
    assert not checker.has_reply_for(unknown, 10.0)
    with pytest.raises(Refused) as refused:
        checker.admit(MESSAGE, b"203.0.113.66 7000", unknown, 10.0)
    assert refused.value.drop is VpnDrop.FLOODED


def test_cookie_replies_are_rate_limited_even_for_a_known_peer() -> None:
    checker = exhausted_checker()
    checker.peer_hosts = {HOST}
    replies = [checker.admit(MESSAGE, SOURCE, HOST, 10.0) for _ in range(int(cookies.PEER_REPLY_RATE))]
    assert all(replies)
    assert not checker.has_reply_for(HOST, 10.0)
    with pytest.raises(Refused):
        checker.admit(MESSAGE, SOURCE, HOST, 10.0)


def test_cookie_reply_nonces_are_unique_across_secret_changes() -> None:
    from random import Random

    checker, nonces = CookieChecker(PUBLIC, Random(1).randbytes), set()
    for now in (10.0, 70.0, 130.5):
        while not checker.is_under_load(now):
            checker.admit(MESSAGE, SOURCE, HOST, now)
        for _ in range(20):
            reply = checker.admit(MESSAGE, SOURCE, HOST, now)
            assert reply is not None
            nonces.add(reply[8:32])
    assert len(nonces) == 60
    assert len({nonce[:16] for nonce in nonces}) == 2


def test_the_cookie_secret_changes_every_two_minutes() -> None:
    checker, cookie_jar = loaded_checker(10.0), CookieJar(PUBLIC)
    cookie_jar.add_mac2(MESSAGE, 10.0)
    cookie_jar.receive_reply(checker.admit(MESSAGE, SOURCE, HOST, 10.0) or b"", 10.0)
    proven = cookie_jar.add_mac2(MESSAGE, 10.0)
    checker._entropy = bytes  # makes the next secret different
    while not checker.is_under_load(130.5):
        checker.admit(MESSAGE, SOURCE, HOST, 130.5)
    assert checker.admit(proven, SOURCE, HOST, 130.5) is not None


@given(st.integers(0, spec.COOKIE_SIZE - 1), st.integers(1, 255))
def test_a_modified_cookie_reply_is_rejected(position: int, mask: int) -> None:
    cookie_jar = CookieJar(PUBLIC)
    cookie_jar.add_mac2(MESSAGE, 10.0)
    reply = bytearray(loaded_checker().admit(MESSAGE, SOURCE, HOST, 10.0) or b"")
    reply[position] ^= mask
    if position < 8:
        return  # type and receiver index are checked elsewhere
    with pytest.raises(Refused) as refused:
        cookie_jar.receive_reply(bytes(reply), 10.0)
    assert refused.value.drop is VpnDrop.UNSEAL
    assert cookie_jar.add_mac2(MESSAGE, 10.0) == MESSAGE


def flood(node: Any, count: int = 300) -> None:
    """Send initiations from unknown hosts with a valid mac1, to put the node under load."""
    from kairos_net_vpn.wireguard.noise import RemoteKeys

    keys = RemoteKeys(node.wire.nodes[-1].local, node.local.public)
    for number in range(count):
        head = spec.INITIATION.to_bytes(4, "little") + number.to_bytes(4, "little") + bytes(108)
        initiation = keys.with_macs(head)
        node.tunnel.receive(initiation, (f"203.0.113.{number % 250}", number + 1), node.wire.now)
        node.tunnel.take_outbox()


def test_peers_complete_a_handshake_during_a_flood(wire: Any) -> None:
    alice, bob, _ = wire.add(), wire.add(), wire.add()
    alice.meet(bob)
    bob.meet(alice, is_eager=False)
    for _ in range(20):
        flood(bob)
        wire.run(0.1)
    assert bob.tunnel.drops[VpnDrop.COOKIE] > 1000
    assert alice.knows(bob).current is not None
    assert wire.count(spec.COOKIE) == 1  # the second initiation had the cookie
    alice.say(bob)
    wire.run(0.1)
    assert len(bob.arrived) == 1


def test_most_of_a_large_flood_is_dropped_without_checking_mac1(wire: Any) -> None:
    bob, _ = wire.add(), wire.add()
    flood(bob, 300 + int(cookies.REPLY_RATE))
    before = bob.tunnel.drops.copy()
    not_for_bob = spec.INITIATION.to_bytes(4, "little") + bytes(144)
    bob.receive(not_for_bob, ("203.0.113.9", 9))
    assert bob.tunnel.drops - before == {VpnDrop.FLOODED: 1}, "checking mac1 would have counted bad_mac"
    wire.run(1.1)
    bob.receive(not_for_bob, ("203.0.113.9", 9))
    assert bob.tunnel.drops[VpnDrop.BAD_MAC] == 1


def test_a_peer_can_connect_while_a_flood_uses_up_the_cookie_replies(wire: Any) -> None:
    alice, bob, _ = wire.add(), wire.add(), wire.add()
    alice.meet(bob)
    bob.meet(alice, is_eager=False)
    for _ in range(10):
        flood(bob, 2 * int(cookies.REPLY_RATE))
        wire.run(0.1)
    assert bob.tunnel.drops[VpnDrop.FLOODED] > bob.tunnel.drops[VpnDrop.COOKIE]
    assert wire.count(spec.COOKIE) == 1
    assert alice.knows(bob).current is not None


def test_a_peer_that_is_added_during_a_flood_can_connect(wire: Any) -> None:
    alice, bob, _ = wire.add(), wire.add(), wire.add()
    alice.meet(bob, is_eager=False)
    flood(bob, 2 * int(cookies.REPLY_RATE))
    bob.meet(alice, is_eager=False)
    for _ in range(22):
        wire.run(0.1)
        flood(bob, 2 * int(cookies.REPLY_RATE))
        alice.say(bob)
    assert alice.knows(bob).current is not None


def test_an_overloaded_node_also_requires_a_cookie_in_handshake_responses(wire: Any) -> None:
    alice, bob, _ = wire.add(), wire.add(), wire.add()
    alice.meet(bob)
    bob.meet(alice, is_eager=False)
    for _ in range(20):
        flood(alice)
        wire.run(0.1)
    assert wire.count(spec.COOKIE) == 1
    assert alice.knows(bob).current is not None


def test_an_unsolicited_cookie_reply_is_dropped(wire: Any, pair: Any) -> None:
    alice, bob = pair
    bob.receive(spec.COOKIE.to_bytes(4, "little") + bytes(60), alice.endpoint)
    index = bob.knows(alice).current.index.to_bytes(4, "little")
    bob.receive(spec.COOKIE.to_bytes(4, "little") + index + bytes(56), alice.endpoint)
    bob.receive(spec.COOKIE.to_bytes(4, "little") + bytes(59), alice.endpoint)
    bob.receive(spec.COOKIE.to_bytes(4, "little") + bytes(61), alice.endpoint)
    drops = bob.tunnel.drops
    assert drops == {VpnDrop.UNKNOWN_INDEX: 1, VpnDrop.UNSEAL: 1, VpnDrop.TRUNCATED: 1, VpnDrop.MALFORMED: 1}
