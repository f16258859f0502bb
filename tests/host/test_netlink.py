"""The netlink layer against a real kernel. `ip` from iproute2 is the independent reader and writer."""

import asyncio
import ctypes
import errno
import os
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from ipaddress import ip_address, ip_interface, ip_network
from types import SimpleNamespace

import pytest

from kairos_core import InterfaceAddress, interface_addresses, netlink
from kairos_core.host import netlink_events, netlink_requests
from kairos_core.host.lan_addresses import lan_addresses
from kairos_core.host.lan_interfaces import is_lan_interface
from kairos_core.host.netlink_events import cached_reads
from kairos_sdk.firewall.guest_port import FirewallChanges, check_guest_port
from kairos_sdk.kernel.nft import run_nft

CLONE_NEWNET = 0x40000000


def ip(*commands: str) -> str:
    done = subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), check=True, capture_output=True, text=True)
    return " ".join(done.stdout.split())


@pytest.fixture
def namespace():
    """Move this thread into a new network namespace, where eth0 has 192.0.2.1/24."""
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as original:
        if libc.unshare(CLONE_NEWNET):
            pytest.skip("network namespaces need root")
        try:
            ip("link add eth0 type veth peer name eth1", "link set eth0 up", "link set eth1 up", "link set lo up")
            ip("address add 192.0.2.1/24 dev eth0")
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0


def test_the_loopback_address_is_listed_with_its_prefix_length():
    assert InterfaceAddress("lo", ip_interface("127.0.0.1/8")) in interface_addresses()


def test_only_an_address_with_a_full_length_prefix_counts_as_a_single_host():
    assert InterfaceAddress("eth0", ip_interface("192.168.56.5/32")).is_lone
    assert InterfaceAddress("eth0", ip_interface("fd00::5/128")).is_lone
    assert not InterfaceAddress("eth0", ip_interface("192.168.56.5/24")).is_lone


def test_no_addresses_are_listed_if_netlink_is_forbidden(monkeypatch):
    def forbidden(*_):
        raise PermissionError

    monkeypatch.setattr(socket, "socket", forbidden)
    assert interface_addresses() == ()


def test_importing_the_netlink_module_does_not_import_pyroute2():
    code = "import sys; from kairos_core import netlink; assert 'pyroute2' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_read_loads_only_the_messages_of_pyroute2_and_a_plugin_still_gets_all_of_it():
    code = """if True:
        import sys
        from kairos_core import netlink
        before = netlink.all_routes()
        assert not {"pyroute2", "sqlite3", "unittest"} & set(sys.modules)
        from pyroute2.netlink.generic.wireguard import WireGuard
        import pyroute2
        assert pyroute2.WireGuard is WireGuard and pyroute2.netlink.rtnl.rtmsg
        assert netlink.find_interface("lo").is_up
    """
    subprocess.run([sys.executable, "-c", code], check=True)


def test_a_process_with_threads_imports_pyroute2_in_the_usual_way():
    code = """if True:
        import asyncio, sys
        from kairos_core import netlink
        asyncio.run(asyncio.to_thread(netlink.all_routes))
        assert sys.modules["pyroute2"].WireGuard
    """
    subprocess.run([sys.executable, "-c", code], check=True)


async def test_netlink_reads_in_the_event_loop_leak_no_socket_or_thread():
    before = set(os.listdir("/proc/self/fd")), set(threading.enumerate())
    assert netlink.find_interface("lo").is_up
    assert netlink.routes(255)
    assert len(os.listdir("/proc/self/fd")) <= len(before[0])
    assert set(threading.enumerate()) <= before[1]


@pytest.mark.system
@pytest.mark.usefixtures("namespace")
class TestInNamespace:
    def test_an_interface_is_created_configured_and_deleted(self):
        netlink.create_interface("br0", "bridge")
        netlink.configure_interface("br0", mtu=1400, alias="kairos /state", up=True)
        for address in ("10.1.0.2/24", "10.1.0.2/24", "10.2.0.2/24"):
            netlink.add_address("br0", ip_interface(address))
        netlink.delete_address("br0", ip_interface("10.2.0.2/24"))
        found = netlink.find_interface("br0")
        assert (found.mtu, found.alias, found.is_up, found.is_multicast) == (1400, "kairos /state", True, True)
        assert [str(each.own) for each in found.addresses if each.has_global_scope] == ["10.1.0.2/24"]
        assert "mtu 1400" in ip("link show br0")
        netlink.delete_interface("br0")
        assert netlink.find_interface("br0") is None
        with pytest.raises(OSError, match=os.strerror(errno.ENODEV)):
            netlink.add_address("br0", ip_interface("10.1.0.2/24"))

    def test_deprecated_addresses_do_not_count_as_stable(self):
        ip("address add 192.0.2.2/24 dev eth0", "address add 10.0.0.1 peer 10.0.0.2 dev eth0")
        ip("address add fd00::1/64 dev eth0 nodad", "address add fd00::2/64 dev eth0 nodad preferred_lft 0")
        stable = {str(each.own.ip) for each in interface_addresses() if each.has_global_scope and each.is_stable}
        assert stable == {"192.0.2.1", "192.0.2.2", "10.0.0.1", "fd00::1"}

    def test_a_renamed_interface_is_reported_under_its_new_name(self):
        assert InterfaceAddress("eth0", ip_interface("192.0.2.1/24")) in interface_addresses()
        ip("link set eth0 down", "link set eth0 name lan0")
        assert InterfaceAddress("lan0", ip_interface("192.0.2.1/24")) in interface_addresses()

    def test_an_interface_is_not_parsed_again_if_only_its_traffic_counters_changed(self, monkeypatch):
        before = netlink.find_interface("lo")
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.sendto(b"counted", ("127.0.0.1", 9))
        decode, decoded = netlink._interface, []
        monkeypatch.setattr(netlink, "_interface", lambda message: decoded.append(message["index"]) or decode(message))
        assert netlink.find_interface("lo") == before
        assert before.index not in decoded

    def test_default_routes_of_the_main_table_are_sorted_by_metric(self):
        ip(
            "route add default via 192.0.2.7 metric 700",
            "route add default metric 50 nexthop via 192.0.2.5 nexthop via 192.0.2.6",
            "route add 0.0.0.0/0 metric 60 via inet6 fe80::1 dev eth0",
            "route add unreachable default metric 1",
            "route add default via 192.0.2.9 table 1000",
        )
        found = [(each.interface, str(each.gateway)) for each in netlink.default_routes(4)]
        assert found == [("eth0", "192.0.2.5"), ("eth0", "fe80::1"), ("eth0", "192.0.2.7")]
        assert [each.gateway for each in netlink.routes(1000)] == [ip_address("192.0.2.9")]
        assert netlink.default_routes(6) == []

    def test_adding_or_deleting_a_rule_twice_is_harmless(self):
        rule = netlink.Rule(100, ip_network("10.1.0.0/24"), table=7373, mark=75, input_interface="lo")
        for _ in range(2):
            netlink.add_rule(rule)
        assert ip("rule show priority 100") == "100: from 10.1.0.0/24 fwmark 0x4b iif lo lookup 7373 proto 75"
        assert netlink.owned_rules() == [rule]
        for _ in range(2):
            netlink.delete_rule(rule)
        assert ip("rule show priority 100") == ""

    def test_only_resolved_neighbors_are_listed(self):
        ip("neighbor add 192.0.2.8 lladdr 02:00:00:00:00:08 dev eth0", "neighbor add 192.0.2.9 nud failed dev eth0")
        expected = netlink.Neighbor("eth0", ip_address("192.0.2.8"), "02:00:00:00:00:08")
        assert netlink.neighbors(socket.AF_INET) == [expected]

    @pytest.mark.parametrize(
        ("links", "change"), [(False, "address add 192.0.2.{}/24 dev eth0"), (True, "link set eth0 mtu 14{}")]
    )
    async def test_a_burst_of_network_changes_wakes_the_netlink_monitor_once(self, links, change):
        ip("link set eth0 down", "link set eth1 down")  # otherwise IPv6 autoconfiguration causes notifications
        with closing(netlink.Monitor(links=links)) as monitor:
            ip(*(change.format(number) for number in range(10, 15)))
            async with asyncio.timeout(30):
                await monitor.wait(60)
            began = asyncio.get_running_loop().time()
            await monitor.wait(0.3)
            assert asyncio.get_running_loop().time() - began >= 0.29

    @pytest.mark.parametrize(
        "change", ["address add 10.9.0.1/24 dev eth0", "link set lo mtu 1400", "route add blackhole 10.9.0.0/24"]
    )
    def test_the_netlink_cache_reads_again_only_after_a_network_change(self, change):
        ip("link set eth0 down", "link set eth1 down", "link set lo up")
        readings = iter(range(10))
        with closing(netlink.Cache(lambda: next(readings))) as cache:
            assert [cache.get(), cache.get()] == [0, 0]
            ip(change)
            assert [cache.get(), cache.get()] == [1, 1]

    async def test_a_firewall_counts_as_changed_only_after_a_change_of_its_rules(self):
        with closing(FirewallChanges()) as changes:
            await asyncio.to_thread(check_guest_port, 51820)
            assert not changes.has_changed()
            await run_nft("add table inet example")
            assert changes.has_changed()

    def test_neighbors_are_filtered_by_interface(self):
        ip("link add vx0 up type vxlan id 1 dstport 8472", "neighbor add 192.0.2.8 lladdr 02:00:00:00:00:08 dev eth0")
        ip("neighbor add 10.42.1.0 lladdr 02:00:00:00:00:09 dev vx0")
        subprocess.run(["bridge", "fdb", "add", "02:00:00:00:00:09", "dev", "vx0", "dst", "192.0.2.9"], check=True)
        for family, address in ((socket.AF_INET, "10.42.1.0"), (socket.AF_BRIDGE, "192.0.2.9")):
            assert netlink.neighbors(family, "vx0") == [
                netlink.Neighbor("vx0", ip_address(address), "02:00:00:00:00:09")
            ]


@pytest.mark.system
class TestCachedReads:
    @pytest.fixture(autouse=True)
    def requests(self, namespace, monkeypatch):
        """Cache the reads at the time `self.now`, and return a list with an item for each request to the kernel."""
        ip("link set eth0 down", "link set eth1 down")  # otherwise IPv6 autoconfiguration causes notifications
        opened = []
        open_socket = netlink_requests.netlink_socket
        self.now = 1000.0
        monkeypatch.setattr(netlink_requests, "netlink_socket", lambda kind: opened.append(kind) or open_socket(kind))
        monkeypatch.setattr(netlink_events, "time", SimpleNamespace(monotonic=lambda: self.now))
        with cached_reads():
            yield opened

    def test_an_unchanged_network_is_not_read_again(self, requests):
        def read():
            return lan_addresses(), netlink.interfaces(), netlink.routes(), is_lan_interface("eth0")

        before = read()
        requests.clear()
        netlink.interfaces().clear()
        assert read() == before
        assert not requests

    def test_a_change_is_seen_at_once_also_after_an_overflow(self):
        assert netlink.routes() == []
        ip(*(f"route add blackhole 10.{number // 256}.{number % 256}.0/24" for number in range(1000)))
        assert len(netlink.routes()) == 1000
        ip("route del blackhole 10.0.0.0/24")
        assert len(netlink.routes()) == 999

    def test_a_change_without_a_notification_is_seen_later(self):
        for alias, pause in (("first", netlink_events.SETTLE), ("second", netlink_events.MAX_AGE)):
            assert netlink.find_interface("eth0").alias != alias
            ip(f"link set eth0 alias {alias}")
            self.now += pause
            assert netlink.find_interface("eth0").alias == alias

    def test_an_own_change_is_seen_at_once_without_a_notification(self):
        assert netlink.find_interface("eth0").alias == ""
        netlink.configure_interface("eth0", alias="ours")
        assert netlink.find_interface("eth0").alias == "ours"

    def test_a_thread_in_another_namespace_does_not_get_the_cached_result(self):
        def read_elsewhere():
            assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
            return netlink.find_interface("eth0")

        assert netlink.find_interface("eth0")
        with ThreadPoolExecutor(1) as pool:
            assert pool.submit(copy_context().run, read_elsewhere).result() is None
