"""The list of reserved ports. The rules themselves run in tests/system/security/test_outside_access.py."""

import random

import pytest

from kairos_app.doctor.reserved_ports import configured_ports
from kairos_core import Inbound
from kairos_core.config import parse_config
from kairos_core.registry.registry import load_plugins
from kairos_sdk.firewall.reserved_ports import purposes_of, ssh_ports
from kairos_testing.agents import Network


def write(root, name, text):
    file = root / "etc/ssh" / name
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(text.encode())


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("#Port 2222\nGatewayPorts 1\n", [22]),
        ("Port 2222\r\n", [2222]),
        ('  port=22\nPORT "2200" # for the VPN\n', [22, 2200]),
        ("ListenAddress 10.0.0.1:2201\nListenAddress [fd00::1]:2202\nListenAddress fd00::23\n", [22, 2201, 2202]),
    ],
)
def test_the_ports_of_ssh_come_from_its_configuration(tmp_path, text, ports):
    assert ssh_ports(tmp_path) == [22]
    write(tmp_path, "sshd_config.d/own.conf", text)
    assert ssh_ports(tmp_path) == ports


def test_any_configuration_gives_valid_ports(tmp_path):
    words = ("Port", "ListenAddress", " ", "=", "\n", ":", "[", "]", "0", "22", "99999", "٢", '"', "#", "\0")
    generator = random.Random(1)
    for _ in range(300):
        write(tmp_path, "sshd_config", "".join(generator.choices(words, k=40)))
        assert all(0 < port < 65536 for port in ssh_ports(tmp_path))


def purposes(**p2p):
    plugins = load_plugins()
    config = parse_config([("kairos.yaml", Network.new(1).cloud_config(**p2p))], plugins.sections())
    return purposes_of(configured_ports(config, plugins, Inbound(("8472/udp",))))


def test_the_list_follows_the_settings_and_the_plugins():
    usual = purposes(dns=True, vpn={"port": 7000}, metrics={"enable": True})
    expected = {
        ("udp", 53): "DNS",
        ("tcp", 376): "pushed images",
        ("tcp", 6443): "Kubernetes",
        ("udp", 7000): "the VPN",
        ("tcp", 7373): "gossip",
        ("tcp", 7375): "metrics",
        ("udp", 8472): "Kubernetes",
    }
    assert expected.items() <= usual.items()
    other = purposes(transport={"port": 7400}, plugins={"jobs": []})
    assert other["udp", 7400] == "gossip"
    assert not other.keys() & {("udp", 53), ("tcp", 376), ("tcp", 7373), ("tcp", 7375)}


def test_the_port_of_a_socket_activated_sshd_is_reserved(tmp_path):
    file = tmp_path / "etc/systemd/system/ssh.socket.d/listen.conf"
    file.parent.mkdir(parents=True)
    file.write_text("[Socket]\nListenStream=\nListenStream=2222\nListenStream=[::]:2200\n#ListenStream=23\n")
    assert ssh_ports(tmp_path) == [22, 2200, 2222]
