"""The kernel reconciler in a network namespace. `ip`, `nft` and `sysctl` act as the other programs."""

import asyncio
import ctypes
import socket
import subprocess
from contextlib import closing
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network

import pytest

from kairos_core import Severity, netlink
from kairos_sdk.kernel import contention, reconciler
from kairos_sdk.kernel.contention import Contention
from kairos_sdk.kernel.events import NFTABLES, ROUTING, RoutingFilter, Subscription, transactions
from kairos_sdk.kernel.reconciler import KernelReconciler
from kairos_sdk.kernel.state import DesiredLink, DesiredState
from kairos_sdk.kernel.sysctls import has_ipv6, read_sysctl
from kairos_sdk.overlay.forwarding import want_loose_reverse_path

pytestmark = pytest.mark.system

CLONE_NEWNET = 0x40000000
SITE, SITE6, TABLE = ip_network("192.168.5.0/24"), ip_network("fd50::/64"), "inet example"
COMMANDS = f"table {TABLE} {{ chain input {{ type filter hook input priority 0; tcp dport 9 drop; }}; }}"
SNAPSHOT = """
ip -o link show vpn0 | cut -d' ' -f2,5; ip -br address show vpn0 scope global up | tr -s ' ' '\n' | grep /
ip route show table all | grep -Ev 'fe80|^(broadcast|multicast|anycast)' | sed -E 's/ (metric|linkdown|pref).*//' | sort
ip rule; ip -6 rule; nft list ruleset; cat /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv6/conf/all/forwarding
"""


def sh(command):
    return subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=command != SNAPSHOT).stdout


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 - the test must not rely on notifications
            await asyncio.sleep(0.02)


@pytest.fixture
def state(monkeypatch):
    """Move this thread into a new network namespace, and return a state for its interface vpn0. Polling is off."""
    monkeypatch.setattr(reconciler, "RESYNC", 3600)
    monkeypatch.setattr(reconciler, "RETRY", 3600)
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as original:
        if libc.unshare(CLONE_NEWNET):
            pytest.skip("network namespaces need root")
        try:
            sh("ip link set lo up; ip tuntap add vpn0 mode tun; ip link add eth0 up type veth peer name eth1")
            sh("ip link set eth1 up; ip address add 192.168.5.1/25 dev eth0; ip route add default via 192.168.5.2")
            sh("sysctl -w net.ipv4.ip_forward=0")
            addresses = ip_interface("10.1.0.2/24"), ip_interface("fd00::2/64")
            yield DesiredState(
                links=(DesiredLink(name="vpn0", index=socket.if_nametoindex("vpn0"), mtu=1420, addresses=addresses),),
                routes=(netlink.Route("vpn0", SITE), netlink.Route("vpn0", SITE6, table=7373)),
                rules=tuple(netlink.Rule(100, ip_network(each), table=7373) for each in ("10.1.0.2/32", "::/0")),
                tables={TABLE: COMMANDS},
                forwarded=(ip_network("0.0.0.0/0"), SITE6),
            )
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0


async def settled(state):
    kernel = KernelReconciler()
    kernel.want("test", state)
    await kernel.load_tables()
    assert list(kernel.examine()) == []
    return kernel


@pytest.mark.parametrize(
    "fault",
    [
        "ip link set vpn0 down",
        "ip link set vpn0 mtu 1000",
        "ip link set vpn0 down; ip link set vpn0 name other",
        "ip address flush dev vpn0",
        "ip -batch - <<E\naddress del 10.1.0.2/24 dev vpn0\naddress add 10.1.0.2/16 dev vpn0\nE",
        "ip route flush table all dev vpn0; ip -6 route flush table all dev vpn0",
        f"ip route replace blackhole {SITE}",
        f"ip route replace {SITE6} dev eth0 table 7373",
        "ip rule del priority 100; ip -6 rule del priority 100",
        "nft flush ruleset",
        f"nft flush chain {TABLE} input",
        f"nft insert rule {TABLE} input accept",
        f"nft 'add table {TABLE} {{ flags dormant; }}'",
        "sysctl -w net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0",
        "sysctl -w net.ipv4.conf.eth0.forwarding=0",
        "sysctl -w net.ipv6.conf.vpn0.disable_ipv6=1",
    ],
)
async def test_a_network_change_by_another_program_is_reverted_and_logged(state, fault, caplog):
    kernel, checked = await settled(state), asyncio.Event()
    async with kernel.running(checked.set):
        await checked.wait()
        before = sh(SNAPSHOT)
        assert "repaired" not in caplog.text
        sh(fault)
        assert sh(SNAPSHOT) != before
        await until(lambda: sh(SNAPSHOT) == before and "repaired" in caplog.text)
        assert list(kernel.examine()) == []


async def test_kernel_notifications_about_pods_and_services_are_ignored(state):
    # vpn0 stays down: the kernel announces an interface that comes up again up to a second later.
    routing, tables, relevant = [], [], RoutingFilter(state).matches
    with closing(Subscription(ROUTING, routing.append)) as one, closing(Subscription(NFTABLES, tables.append)) as two:
        for command in (
            "ip link add veth1 up type veth peer name veth2; ip address add 10.42.0.1/24 dev veth1",
            "ip rule add priority 7 table 7; nft 'add table ip proxy; add chain ip proxy example'; ip link del veth1",
        ):
            sh(command)
            one.drain()
            two.drain()
            assert routing
            assert not any(map(relevant, routing))
    assert [any(any(transactions(each, name)) for each in tables) for name in ("proxy", "example")] == [True, False]


async def test_obsolete_kernel_state_is_deleted_without_touching_that_of_other_programs(state):
    sh(f"ip route add {SITE} via 192.168.5.2; ip rule add priority 100 table 7; nft add table ip other")
    kernel = await settled(DesiredState(links=state.links))
    before = sh(SNAPSHOT)
    kernel.want("more", replace(state, links=(), forwarded=()))
    await kernel.load_tables()
    assert kernel.route_failures("vpn0") == {SITE: "this machine has another route there"}
    assert [finding.verdict for finding in kernel.examine()] == [Severity.NOTE]
    kernel.want("more", DesiredState())
    await kernel.load_tables()
    assert (sh(SNAPSHOT), list(kernel.examine())) == (before, [])


async def test_a_gateway_route_is_restored_when_its_interface_comes_back_up(state):
    sh("ip route add 10.42.9.0/24 via 192.168.5.9 proto 76")
    route, pauses = netlink.Route("", ip_network("10.42.1.0/24"), gateway=ip_address("192.168.5.3"), protocol=76), []

    async def is_paused():
        return bool(pauses)

    kernel, checked = KernelReconciler(is_paused=is_paused), asyncio.Event()
    kernel.want("test", DesiredState(routes=(route,), protocols=(76,)))
    async with kernel.running(checked.set):
        await checked.wait()
        sh("ip link set eth0 down; ip link set eth0 up")
        await until(
            lambda: sh("ip route show proto 76").split() == ["10.42.1.0/24", "via", "192.168.5.3", "dev", "eth0"]
        )
        pauses.append(1)
        sh("ip route flush proto 76")
        await asyncio.sleep(0.2)
        assert sh("ip route show proto 76") == ""


def test_obsolete_addresses_and_routes_are_deleted_except_the_elastic_ip(state):
    sh("ip link set vpn0 up; ip address add 10.1.0.9/24 dev vpn0; ip address add 10.1.0.200/32 dev vpn0")
    sh("ip route add 10.7.0.0/24 dev vpn0 proto 75; ip route add 10.8.0.0/24 dev vpn0")
    kernel = KernelReconciler()
    kernel.want("link", DesiredState(links=state.links))
    kernel.want("routes", DesiredState.of_routes("vpn0", {SITE: ip_address("10.1.0.2")}))
    assert sorted(sh("ip -4 -br address show vpn0").split()[2:]) == ["10.1.0.2/24", "10.1.0.200/32"]
    assert netlink.owned_routes("vpn0") == {SITE: ip_address("10.1.0.2")}
    assert sh("ip route show 10.8.0.0/24")


@pytest.mark.parametrize("fault", ["ip link set vpn0 mtu 1300", "nft flush ruleset"])
async def test_repairs_slow_down_if_another_program_keeps_undoing_them(state, fault, monkeypatch):
    monkeypatch.setattr(contention, "TOLERATED", 1)
    kernel, clock = await settled(state), asyncio.get_running_loop().time
    async with kernel.running():
        before, times = sh(SNAPSHOT), []
        for _ in range(3):
            times.append(clock())
            sh(fault)
            await until(lambda: sh(SNAPSHOT) == before)
        assert clock() - times[1] >= 1
        (finding,) = kernel.examine()
    assert finding.message.startswith("another program keeps changing the ")


def test_the_delay_between_repeated_repairs_grows_up_to_a_limit():
    conflict, pauses = Contention(), []
    for now in range(100, 109):
        conflict.note("the route", now)
        pauses.append(max(0, conflict.paused_until - now))
    assert pauses == [0, 0, 0, 0, 1, 2, 4, 5, 5]
    assert (conflict.conflicts(110), conflict.conflicts(140)) == (["the route"], [])


async def test_ipv6_is_skipped_while_it_is_disabled_on_the_machine(state):
    sh("sysctl -w net.ipv6.conf.all.disable_ipv6=1")
    unreachable = netlink.Route("", ip_network("::/0"), table=7373, kind=netlink.UNREACHABLE)
    kernel = await settled(replace(state, routes=(*state.routes, unreachable), tables={}))
    assert (has_ipv6(), sh("ip -6 address"), list(netlink.owned_routes("vpn0"))) == (False, "", [SITE])
    async with kernel.running():
        sh("sysctl -w net.ipv6.conf.all.disable_ipv6=0")
        await until(lambda: "fd00::2" in sh("ip -6 address"))


@pytest.mark.parametrize(("is_router", "before", "after"), [(0, "1", "2"), (0, "0", "0"), (1, "1", "1")])
def test_ipv6_forwarding_does_not_change_whether_router_advertisements_are_accepted(state, is_router, before, after):
    sh(f"sysctl -w net.ipv6.conf.all.forwarding={is_router} net.ipv6.conf.eth0.accept_ra={before}")
    KernelReconciler().want("test", DesiredState(forwarded=(SITE6,)))
    assert (read_sysctl("net/ipv6/conf/eth0/accept_ra"), read_sysctl("net/ipv6/conf/all/forwarding")) == (after, "1")


@pytest.mark.parametrize(("everywhere", "own", "after"), [(0, 0, 0), (1, 0, 2), (0, 1, 2), (2, 1, 1), (1, 2, 2)])
def test_a_strict_reverse_path_filter_is_changed_to_loose(state, everywhere, own, after):
    sh(f"sysctl -w net.ipv4.conf.all.rp_filter={everywhere} net.ipv4.conf.vpn0.rp_filter={own}")
    assert want_loose_reverse_path(KernelReconciler(), "vpn0") == ""
    assert read_sysctl("net/ipv4/conf/vpn0/rp_filter") == str(after)


async def test_an_nftables_table_or_sysctl_that_the_kernel_rejects_is_reported(state):
    kernel = KernelReconciler()
    async with kernel.running():
        kernel.want("test", DesiredState(tables={TABLE: "nonsense"}, sysctls={"net/ipv4/conf/vpn0/rp_filter": "x"}))
        await kernel.load_tables()
        table, sysctl = (finding.message for finding in kernel.examine())
    assert table.startswith(f"cannot update the nftables table {TABLE}: nft failed (syntax error")
    assert sysctl == "cannot set the sysctl net.ipv4.conf.vpn0.rp_filter=x: Invalid argument"
    assert want_loose_reverse_path(kernel, "vpn0") == "vpn0"
