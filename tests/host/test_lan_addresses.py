"""The choice of the node IP when there is no VPN."""

from __future__ import annotations

from ipaddress import ip_interface
from pathlib import Path

import pytest

from kairos_core.host import lan_addresses, netlink
from kairos_core.host.lan_addresses import LanAddress, is_linked, lan_attachment
from kairos_core.host.netlink import InterfaceAddress
from kairos_core.model import Address, Attachment

ADDRESSES = [
    LanAddress("eth0", "192.168.1.7"),
    LanAddress("eth1", "10.0.0.7"),
    LanAddress("eth0", "fd00::7"),
    LanAddress("eth1", "fd01::7"),
]
ROUTES = {"192.168.1.8": "192.168.1.7", "fd00::8": "fd00::7", "10.0.0.8": "10.0.0.7", "fd01::8": "fd01::7"}


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lan_addresses, "lan_addresses", lambda: list(ADDRESSES))
    monkeypatch.setattr(lan_addresses, "_source_of_route", lambda towards: ROUTES.get(towards.host))


@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        ([], Attachment("eth0", "192.168.1.7")),
        (["192.168.1.8"], Attachment("eth0", "192.168.1.7")),
        (["fd00::8"], Attachment("eth0", "192.168.1.7")),  # discovered over IPv6, with the same result
        (["fd01::8"], Attachment("eth1", "10.0.0.7")),
        (["10.0.0.8", "fd00::8"], Attachment("eth0", "192.168.1.7")),
        (["fd00::8", "10.0.0.8"], Attachment("eth0", "192.168.1.7")),
        (["203.0.113.1"], Attachment("eth0", "192.168.1.7")),
    ],
)
def test_the_node_ip_does_not_depend_on_the_ip_version_of_a_peer(peers: list[str], expected: Attachment) -> None:
    assert lan_attachment(Address(peer, 7373) for peer in peers) == expected


def test_an_ipv6_only_machine_uses_its_ipv6_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lan_addresses, "lan_addresses", lambda: [LanAddress("eth0", "fd00::7")])
    assert lan_attachment([Address("fd00::8", 7373)]) == Attachment("eth0", "fd00::7")


def test_a_machine_without_a_lan_address_gets_no_node_ip(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lan_addresses, "lan_addresses", list)
    assert lan_attachment([Address("192.168.1.8", 7373)]) == Attachment()


def test_the_link_counts_as_up_if_one_lan_interface_has_a_carrier(tmp_path: Path) -> None:
    for name, carrier in {"eth0": "0", "wlan0": "0", "docker0": "1"}.items():
        (tmp_path / name).mkdir()
        (tmp_path / name / "carrier").write_text(f"{carrier}\n")
    assert not is_linked(tmp_path)
    (tmp_path / "wlan0/carrier").write_text("1\n")
    assert is_linked(tmp_path)
    assert is_linked(tmp_path / "nothing"), "an unknown carrier counts as connected"


def addresses(*own: str) -> list[LanAddress]:
    """Create addresses, each on its own interface: eth0, eth1, …"""
    found = [ip_interface(text) for text in own]
    return [LanAddress(f"eth{number}", str(each.ip), each.network) for number, each in enumerate(found)]


@pytest.mark.parametrize(
    ("own", "peers", "expected"),
    [
        # VirtualBox: every machine has 10.0.2.15, so that address reaches no peer.
        (["10.0.2.15/24", "192.168.56.11/24"], ["10.0.2.15", "192.168.56.12"], "192.168.56.11"),
        (["10.0.2.15/24", "192.168.56.11/24"], ["10.0.2.15"], "10.0.2.15"),
        # The NAT of another hypervisor: the default route leads to it, and not to the peer.
        (["10.0.2.15/24", "192.168.56.11/24"], ["172.16.5.4", "192.168.56.12"], "192.168.56.11"),
        # Both networks reach the peer, so every machine picks the first.
        (["192.168.1.7/24", "10.0.0.7/24"], ["10.0.0.8", "192.168.1.8"], "192.168.1.7"),
        (["192.168.1.7/24", "10.0.0.7/24"], ["fe80::8%eth1"], "10.0.0.7"),
    ],
)
def test_the_interface_that_shares_a_subnet_with_a_peer_is_chosen(
    own: list[str], peers: list[str], expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lan_addresses, "lan_addresses", lambda: addresses(*own))
    monkeypatch.setattr(lan_addresses, "_source_of_route", lambda towards: own[0].partition("/")[0])
    assert lan_attachment(Address(peer, 7373) for peer in peers).node_ip == expected


def test_an_elastic_ip_is_not_used_as_the_node_ip_even_if_listed_first(monkeypatch: pytest.MonkeyPatch) -> None:
    found = tuple(InterfaceAddress("eth0", ip_interface(text)) for text in ("192.168.56.5/32", "192.168.56.11/24"))
    monkeypatch.undo()
    monkeypatch.setattr(lan_addresses, "interface_addresses", lambda: found)
    monkeypatch.setattr(netlink, "interfaces", lambda: [netlink.Interface("eth0", index=2, flags=1, addresses=found)])
    assert [each.host for each in lan_addresses.lan_addresses()] == ["192.168.56.11"]
    assert lan_addresses.lan_attachment_of("192.168.56.11") == Attachment("eth0", "192.168.56.11")
    assert lan_addresses.lan_attachment_of("192.168.56.5") == Attachment()
    found = found[:1]
    assert lan_addresses.lan_attachment_of("192.168.56.5").interface == "eth0", "some clouds assign only a /32"
