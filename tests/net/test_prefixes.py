"""Longest-prefix match, compared with a linear search."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from hypothesis import given
from hypothesis import strategies as st

from kairos_core import Prefix
from kairos_core.net.prefixes import Prefixes, is_within


def longest(entries: dict[Prefix, int], address: IPv4Address | IPv6Address) -> int | None:
    holding = [prefix for prefix in entries if address in prefix]
    return entries[max(holding, key=lambda prefix: prefix.prefixlen)] if holding else None


# Few different bits, so that prefixes nest and addresses hit them.
_number = st.integers(0, 15).flatmap(lambda low: st.sampled_from([0, 1, 5, 10]).map(lambda high: high << 28 | low))
_ipv4 = st.builds(lambda number, length: IPv4Network((number, length), strict=False), _number, st.integers(0, 32))
_ipv6 = st.builds(lambda n, length: IPv6Network((n << 96 | n, length), strict=False), _number, st.integers(0, 128))
_tables = st.lists(_ipv4 | _ipv6, max_size=20, unique=True).map(
    lambda prefixes: {prefix: n for n, prefix in enumerate(prefixes)}
)


@given(_tables, _number)
def test_longest_prefix_match_agrees_with_a_linear_search(table: dict[Prefix, int], number: int) -> None:
    prefixes = Prefixes(table)
    for address in (IPv4Address(number), IPv6Address(number << 96 | number)):
        assert prefixes.find(address.packed) == longest(table, address)


@given(_tables, st.binary(max_size=20))
def test_a_prefix_lookup_with_arbitrary_bytes_does_not_raise(table: dict[Prefix, int], address: bytes) -> None:
    found = Prefixes(table).find(address)
    assert found is None or len(address) in (4, 16)


@given(_ipv4 | _ipv6, _ipv4 | _ipv6)
def test_a_prefix_is_within_another_if_the_other_contains_all_its_addresses(one: Prefix, other: Prefix) -> None:
    ends = (one[0] in other and one[-1] in other) if one.version == other.version else False
    assert is_within(one, other) is ends
