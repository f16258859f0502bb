import random

import pytest
from kairos_discovery_dht.krpc import Contact
from kairos_discovery_dht.node_id import _crc32c, has_valid_id, make_node_id

from kairos_core import Address


def test_crc32c_matches_the_rfc_3720_test_vector():
    assert _crc32c(bytes(32)) == 0x8A9136AA


@pytest.mark.parametrize(
    ("host", "last", "first"),
    [
        ("124.31.75.21", 1, 0x5FBFBF),
        ("21.75.31.124", 86, 0x5A3CE9),
        ("65.23.51.170", 22, 0xA5D432),
        ("84.124.73.14", 65, 0x1B0321),
        ("43.213.53.83", 90, 0xE56F6C),
    ],
)
def test_node_ids_match_the_bep_42_examples(host, last, first):
    """Only 21 bits of each ID are compared, because the next three bits are random."""

    class Chance(random.Random):
        def getrandbits(self, k):
            return last

    found = make_node_id(host, Chance(1))
    assert (len(found), found[-1]) == (20, last)
    assert int.from_bytes(found[:3]) >> 3 == first >> 3
    example = first.to_bytes(3) + bytes(16) + bytes([last])
    assert has_valid_id(Contact(example, Address(host, 6881)))
    assert not has_valid_id(Contact(example, Address("198.51.100.7", 6881)))


def test_node_ids_can_be_generated_for_ipv6_addresses():
    one, other = (make_node_id("2001:db8::7", random.Random(seed)) for seed in (1, 2))
    assert len(one) == len(other) == 20
    assert one != other
