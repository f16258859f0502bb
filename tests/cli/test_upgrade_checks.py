"""The checks before an upgrade. tests/system/deploy/test_upgrade_to_new_defaults.py runs them with a release."""

import socket

import pytest
import yaml

from kairos_app.cli.upgrade_checks.closing_ports import is_blocked
from kairos_app.cli.upgrade_checks.refusal import describe
from kairos_app.cli.upgrade_checks.upgraded_node import Interruption
from kairos_core import Inbound
from kairos_sdk.firewall.rules import PortFilter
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
    assert is_blocked(connection, PORTS, ["192.168.1.7"]) is expected


def test_an_accepted_connection_is_listed():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        expected = Connection(address="127.0.0.1", port=server.getsockname()[1], peer="127.0.0.1", is_open=True)
        assert expected in list(tcp_connections())


def test_the_refusal_ends_with_one_line_of_settings_for_all_interruptions():
    refusal = describe(
        [Interruption("close a", "p2p.apps.private", False), Interruption("close b", "p2p.vpn.firewall", False)]
    )
    assert "would close a, and close b." in refusal
    settings = yaml.safe_load(refusal.partition("upgrade again: ")[2])
    assert settings == {"p2p": {"apps": {"private": False}, "vpn": {"firewall": False}}}
    assert describe([]) == ""
