from ipaddress import IPv4Address

from hypothesis import given, settings
from hypothesis import strategies as st
from kairos_net_kubevip.arp import probe, user_of

EIP = IPv4Address("192.168.1.110")
MINE, THEIRS = bytes.fromhex("020000000001"), bytes.fromhex("020000000002")
REPLY = MINE + THEIRS + bytes.fromhex("0806 0001 0800 06 04 0002") + THEIRS + EIP.packed + MINE + bytes(4)


def test_an_arp_probe_has_the_frame_format_of_rfc_5227() -> None:
    assert probe(MINE, EIP) == bytes.fromhex(
        "ffffffffffff 020000000001 0806"  # broadcast, our MAC, ARP
        "0001 0800 06 04 0001"  # Ethernet, IPv4, request
        "020000000001 00000000"  # sender IP 0.0.0.0, so no ARP cache is updated
        "000000000000 c0a8016e"
    )


def test_an_arp_reply_reveals_the_mac_of_the_host_using_the_address() -> None:
    assert user_of(REPLY, EIP) == THEIRS


def test_a_padded_arp_reply_is_recognized() -> None:
    assert user_of(REPLY + bytes(18), EIP) == THEIRS


def test_another_nodes_arp_probe_does_not_mean_the_address_is_in_use() -> None:
    assert user_of(probe(THEIRS, EIP), EIP) is None


def test_arp_packets_from_other_addresses_are_ignored() -> None:
    assert user_of(REPLY, IPv4Address("192.168.1.111")) is None


@settings(deadline=None)
@given(st.one_of(st.binary(max_size=80), st.binary(max_size=40).map(lambda tail: REPLY[:24] + tail)))
def test_parsing_an_arp_frame_never_raises(frame: bytes) -> None:
    assert user_of(frame, EIP) in (None, frame[22:28])
