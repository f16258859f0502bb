"""The checks before an upgrade. tests/system/deploy/test_upgrade_to_new_defaults.py runs them with a release."""

import socket
from dataclasses import replace

import pytest
import yaml

from kairos_app.cli.upgrade_checks.closing_ports import Use, interruptions, is_blocked
from kairos_app.cli.upgrade_checks.refusal import describe
from kairos_core import Inbound
from kairos_sdk.firewall.rules import OpenCard, PortFilter
from kairos_sdk.firewall.settings import OpenPorts, Policy, Reach
from kairos_sdk.host.listening_ports import Connection, tcp_connections

PORTS = PortFilter(
    interface="kairos0",
    inbound=Inbound(("6443/tcp", "2379-2380/tcp", "8472/udp"), ("10.42.0.0/16",), ("6443/tcp",)),
    endpoints=("192.168.1.110",),
    vpn_networks=("10.1.0.0/24",),
)


@pytest.mark.parametrize(
    ("server", "peer", "is_open", "expected"),
    [
        ("192.168.1.7:6443", "192.168.1.9", True, True),
        ("192.168.1.7:2380", "192.168.1.9", False, True),
        ("1.2.3.4:6443", "8.8.8.8", True, True),
        ("1.2.3.4:6443", "8.8.8.8", False, False),
        ("192.168.1.7:8472", "192.168.1.9", True, False),
        ("192.168.1.110:6443", "192.168.1.9", True, False),
        ("192.168.1.7:6443", "192.168.1.7", True, False),
        ("192.168.1.7:6443", "10.42.0.5", True, False),
        ("10.1.0.1:6443", "10.1.0.2", True, False),
    ],
)
def test_only_a_client_that_the_firewall_would_block_counts(server, peer, is_open, expected):
    address, port = server.split(":")
    connection = Connection(address=address, port=int(port), peer=peer, is_open=is_open)
    assert is_blocked(connection, PORTS, {"192.168.1.7": "eth0"}) is expected


def test_an_accepted_connection_is_listed():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        expected = Connection(address="127.0.0.1", port=server.getsockname()[1], peer="127.0.0.1", is_open=True)
        assert expected in list(tcp_connections())


def test_a_node_on_the_card_of_node_ip_is_not_blocked_but_a_client_on_the_internet_is():
    ports = replace(PORTS, open_cards=(OpenCard(reason="--node-ip", interface="eth1", ports=("6443/tcp",)),))
    own = {"10.0.0.2": "eth1", "1.2.3.4": "eth0"}
    assert not is_blocked(Connection(address="10.0.0.2", port=6443, peer="10.0.0.3", is_open=True), ports, own)
    assert is_blocked(Connection(address="1.2.3.4", port=6443, peer="8.8.8.8", is_open=True), ports, own)


def test_the_refusal_ends_with_a_line_that_keeps_the_ports_in_use_and_settles_the_others():
    uses = [
        Use("30080/tcp", Reach.INTERNET),
        Use("30080/tcp", Reach.INTERNET, "8.8.8.8"),
        Use("30053/udp", Reach.INTERNET),
        Use("6443/tcp", Reach.PRIVATE, "192.168.1.9"),
    ]
    refusal = describe(list(interruptions(uses, Policy(open_ports=OpenPorts(internet=("443",))))))
    assert "would close port 30080 to the internet (in use, as by 8.8.8.8), and" in refusal
    lists = yaml.safe_load(refusal.partition("upgrade again: ")[2])["p2p"]["open_ports"]
    assert lists == {"internet": [443, 30080], "private": [6443, "30053/udp"]}
    assert describe(list(interruptions(uses, Policy(open_ports=OpenPorts.checked(lists))))) == ""


def test_a_port_that_an_idle_machine_has_suggested_as_private_still_stops_one_with_visitors():
    uses = [Use("30080/tcp", Reach.INTERNET, "8.8.8.8")]
    assert list(interruptions(uses, Policy(open_ports=OpenPorts(private=("30080",)))))
    assert not list(interruptions(uses, Policy(open_ports=OpenPorts(private=("30000-32767",)))))


def test_the_longest_refusal_fits_into_the_line_that_an_older_version_shows():
    client = "2001:db8:1234:1234:1234:1234:1234:1234"
    sources = [(Reach.INTERNET, client), (Reach.PRIVATE, client), (Reach.INTERNET, "")]
    uses = [Use(f"{30000 + number}/udp", *sources[min(number // 3, 2)]) for number in range(100)]
    assert len(describe(list(interruptions(uses, Policy())))) <= 600
