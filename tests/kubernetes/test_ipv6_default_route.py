"""A node keeps the default route of its router's advertisements when Kubernetes turns IPv6 forwarding on."""

import pytest

from kairos_sdk.engine.dual_stack import keep_ipv6_default_route
from kairos_sdk.service.definition import Home
from kairos_sdk.service.installed_files import Disk

HOME = Home(state="/var/lib/kairos/engine", settings="/etc/engine")
DUAL = ("10.42.0.0/16", "fd42::/56")
ANY = "0" * 32
REJECT = f"{ANY} 00 {ANY} 00 {ANY} ffffffff 00000001 00000000 00200200 lo\n"
STATIC = f"{ANY} 00 {ANY} 00 fe80{'0' * 27}1 00000400 00000001 00000000 00000003 enp9s0\n"
ADVERTISED = STATIC.replace("00000003", "00450003")


def machine(root, forwarding, routes):
    """The interfaces have names that no test machine has, so that the names decide which of them are in a LAN."""
    interfaces = root / "proc/sys/net/ipv6/conf"
    for name, value in {"all": 1, "default": 1, "enp9s0.5": 1, "enp9s1": 0, "veth-pod": 1}.items():
        (interfaces / name).mkdir(parents=True)
        (interfaces / name / "accept_ra").write_text(f"{value}\n")
    (interfaces / "all/forwarding").write_text(f"{forwarding}\n")
    (root / "proc/net").mkdir()
    (root / "proc/net/ipv6_route").write_text(routes + REJECT)
    return Disk(HOME, root)


def accepting(root):
    return [each.parent.name for each in root.glob("proc/sys/net/ipv6/conf/*/accept_ra") if each.read_text() == "2"]


@pytest.mark.parametrize(
    ("forwarding", "routes"), [(0, ADVERTISED), (0, STATIC), (1, "")], ids=["host", "static", "lost"]
)
def test_lan_interfaces_accept_advertisements_now_and_after_a_reboot(tmp_path, forwarding, routes):
    disk = machine(tmp_path, forwarding, routes)
    [file] = keep_ipv6_default_route(disk, DUAL)
    assert accepting(tmp_path) == ["enp9s0.5"]
    assert file.content.splitlines()[1:] == ["net/ipv6/conf/enp9s0.5/accept_ra = 2"]
    (tmp_path / "proc/sys/net/ipv6/conf/all/forwarding").write_text("1\n")
    assert keep_ipv6_default_route(disk, DUAL) == (file,)


@pytest.mark.parametrize(("forwarding", "networks"), [(1, DUAL), (0, DUAL[:1])], ids=["router", "ipv4"])
def test_a_router_and_a_node_with_ipv4_pods_are_left_alone(tmp_path, forwarding, networks):
    assert keep_ipv6_default_route(machine(tmp_path, forwarding, STATIC), networks) == ()
    assert accepting(tmp_path) == []


def test_a_kernel_without_ipv6_needs_nothing(tmp_path):
    assert keep_ipv6_default_route(Disk(HOME, tmp_path), DUAL) == ()
