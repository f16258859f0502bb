"""Parsing of other nodes' untrusted `vpn` ledger entries."""

from __future__ import annotations

from ipaddress import ip_network
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kairos_core import Address
from kairos_core.net.vpn_settings import MAX_ROUTES
from kairos_sdk.overlay.entries import MAX_ENTRY_HOSTS, MAX_ENTRY_SEEN, parse_entry
from kairos_sdk.overlay.pods import MAX_SHARES

KEY = bytes(range(32))
ENTRY = {
    "key": KEY, "records": 2, "port": 40000, "address": "10.1.0.7", "hosts": ["192.0.2.7"], "ipv6": True,
    "seen": ["203.0.113.5:40012", "nonsense"], "routes": ["192.168.5.0/24", "192.168.5.1/24"],
    "pods": {"own": ["10.42.1.0/24"], "ranges": ["10.42.0.0/16"]},
}  # fmt: skip


def test_a_complete_vpn_entry_is_parsed() -> None:
    entry = parse_entry(ENTRY)
    assert entry is not None
    assert (entry.key, entry.port, entry.hosts, entry.has_ipv6) == (KEY, 40000, ("192.0.2.7",), True)
    assert entry.seen == (Address("203.0.113.5", 40012),)
    assert (entry.routes, entry.pods.own) == (tuple(ENTRY["routes"]), (ip_network("10.42.1.0/24"),))


def test_the_vpn_entry_of_a_departed_node_keeps_its_public_key() -> None:
    entry = parse_entry({"key": KEY, "last_port": 40000})
    assert entry is not None
    assert (entry.port, entry.hosts) == (None, ())


@pytest.mark.parametrize(
    "fault",
    [{"key": "text"}, {"key": KEY[1:]}, {"port": 0}, {"port": True}, {"port": "7"}, {"hosts": "a"},
     {"routes": None}, {"pods": []}, {"pods": {"own": 7}}],
)  # fmt: skip
def test_a_malformed_vpn_entry_is_parsed_as_none(fault: dict[str, Any]) -> None:
    assert parse_entry({**ENTRY, **fault}) is None


_texts = st.text(max_size=12) | st.sampled_from(["10.0.0.0/8", "::/0", "1.2.3.4:5", "[::1]:5", "1.2.3.4"])
_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.binary(max_size=33) | _texts,
    lambda inner: st.lists(inner, max_size=80) | st.dictionaries(st.sampled_from(["own", "ranges"]), inner),
    max_leaves=90,
)


@given(st.dictionaries(st.sampled_from(sorted(ENTRY)), _values), st.booleans())
def test_parsing_an_arbitrary_vpn_entry_respects_the_size_limits(entry: dict[str, Any], has_key: bool) -> None:
    found = parse_entry({**entry, "key": KEY} if has_key else entry)
    if found is not None:
        assert len(found.key) == 32
        assert len(found.hosts) <= MAX_ENTRY_HOSTS
        assert len(found.seen) <= MAX_ENTRY_SEEN
        assert len(found.pods.own) <= MAX_SHARES
        assert len(found.routes) <= MAX_ROUTES
