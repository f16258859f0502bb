"""Tests the elastic IP on real interfaces, with real ARP traffic between two network namespaces."""

import asyncio
import ctypes
import logging
import os
import subprocess
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from threading import Thread
from typing import Any

import pytest
from kairos_net_kubevip import KubeVip, KubeVipSettings

from kairos_core import Attachment, NetworkError

_CLONE_NEWNET = 0x40000000
EIP = "10.66.0.110"


async def attach(host: Any, **settings: Any) -> Attachment:
    async with KubeVip(KubeVipSettings(**settings)).attach(host) as attachment:
        return attachment


async def test_the_plugin_provides_nothing_if_no_elastic_ip_is_configured(host) -> None:
    assert await attach(host) == Attachment()
    assert await attach(host, eip=EIP, enable=False) == Attachment()
    assert host.published("kubevip") == {}


async def test_disabling_the_elastic_ip_removes_it_from_the_ledger(host) -> None:
    host.publish("kubevip", {"eip": EIP})
    await attach(host)
    assert host.published("kubevip") == {}


async def test_enabling_kubevip_without_an_address_logs_a_warning(host, caplog) -> None:
    caplog.set_level(logging.WARNING)
    assert await attach(host, enable=True) == Attachment()
    assert "kubevip.eip is empty" in caplog.text


class Machine:
    """A network namespace that acts as a machine."""

    def __init__(self, name: str) -> None:
        self.name = name
        run("ip", "netns", "add", name)

    def ip(self, *arguments: str) -> str:
        return run("ip", "-n", self.name, *arguments)

    def do(self, main: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        """Run a coroutine in a new thread inside this namespace."""
        result: Future[Any] = Future()

        def enter() -> None:
            try:
                handle = os.open(f"/run/netns/{self.name}", os.O_RDONLY)
                assert ctypes.CDLL(None, use_errno=True).setns(handle, _CLONE_NEWNET) == 0, ctypes.get_errno()
                os.close(handle)
                result.set_result(asyncio.run(main()))
            except BaseException as error:
                result.set_exception(error)

        Thread(target=enter, name=self.name).start()
        return result.result(30)


def run(*command: str) -> str:
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr.strip()}"
    return done.stdout


@pytest.fixture
def lan() -> Iterator[tuple[Machine, Machine]]:
    """Two machines on the same link, with the addresses 10.66.0.1 and 10.66.0.2 on their `eth0`."""
    names = [f"kvip{os.getpid()}{letter}" for letter in "ab"]
    try:
        first, second = (Machine(name) for name in names)
        first.ip("link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", second.name)
        for number, machine in enumerate((first, second), 1):
            machine.ip("link", "set", "lo", "up")
            machine.ip("addr", "add", f"10.66.0.{number}/24", "dev", "eth0")
            machine.ip("link", "set", "eth0", "up")
        yield first, second
    finally:
        for name in names:
            subprocess.run(["ip", "netns", "del", name], check=False, capture_output=True)


@pytest.mark.system
class TestOnALan:
    def test_a_free_elastic_ip_becomes_the_api_server_endpoint(self, lan, host) -> None:
        attachment = lan[0].do(lambda: attach(host, eip=EIP))
        assert (attachment.interface, attachment.node_ip, attachment.endpoint) == ("eth0", "10.66.0.1", EIP)
        assert [manifest.name for manifest in attachment.manifests] == [
            "kubevipmanifest.yaml",
            "kubevip.yaml",
        ]
        assert "value: eth0" in attachment.manifests[1].content
        assert host.published("kubevip") == {host.identity.peer_id: {"eip": EIP, "interface": "eth0"}}

    def test_masters_with_different_interface_names_get_the_same_daemonset_manifest(self, lan, host, other) -> None:
        lan[1].ip("link", "set", "eth0", "down")
        lan[1].ip("link", "set", "eth0", "name", "ens18", "up")
        for number, machine in enumerate(lan, 1):
            machine.ip("route", "add", "default", "via", f"10.66.0.{3 - number}")
        first = lan[0].do(lambda: attach(host, eip=EIP))
        second = lan[1].do(lambda: attach(other, eip=EIP))
        assert (first.interface, second.interface) == ("eth0", "ens18")
        assert first.manifests == second.manifests
        assert "vip_interface" not in second.manifests[1].content
        own = lan[1].do(lambda: attach(other, eip=EIP, static_pod=True)).manifests[0]
        assert "value: ens18" in own.content

    def test_the_error_for_an_elastic_ip_in_use_shows_the_hosts_mac(self, lan, host) -> None:
        lan[1].ip("addr", "add", f"{EIP}/32", "dev", "eth0")
        mac = lan[1].ip("-br", "link", "show", "eth0").split()[2]
        with pytest.raises(NetworkError, match=rf"{EIP} is in use: .*{mac} answers on 'eth0'.*[Cc]hoose a free"):
            lan[0].do(lambda: attach(host, eip=EIP))
        assert host.published("kubevip") == {}

    def test_an_elastic_ip_already_used_by_this_cluster_is_not_a_conflict(self, lan, host, other) -> None:
        lan[0].do(lambda: attach(host, eip=EIP))
        lan[1].ip("addr", "add", f"{EIP}/32", "dev", "eth0")  # kube-vip holds it, on the other master
        assert lan[0].do(lambda: attach(host, eip=EIP)).endpoint == EIP  # after a restart
        assert lan[0].do(lambda: attach(other, eip=EIP)).endpoint == EIP  # a master that joins

    def test_changing_the_elastic_ip_to_an_address_in_use_is_refused(self, lan, host) -> None:
        lan[0].do(lambda: attach(host, eip=EIP))
        with pytest.raises(NetworkError, match=r"10\.66\.0\.2 is in use"):
            lan[0].do(lambda: attach(host, eip="10.66.0.2"))

    def test_concurrent_arp_probes_of_two_nodes_are_not_a_conflict(self, lan, host, other) -> None:
        other.ledger = {}  # the two have not met yet
        results: list[Any] = []
        threads = [
            Thread(target=lambda m=machine, h=who: results.append(m.do(lambda: attach(h, eip=EIP))))
            for machine, who in zip(lan, (host, other), strict=True)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert [result.endpoint for result in results] == [EIP, EIP]

    def test_the_arp_probe_takes_about_a_second(self, lan, host) -> None:
        started = time.monotonic()
        lan[0].do(lambda: attach(host, eip=EIP))
        assert time.monotonic() - started < 2

    def test_the_machines_own_address_is_rejected_as_elastic_ip(self, lan, host) -> None:
        with pytest.raises(
            NetworkError, match=r"10\.66\.0\.1 is already the address of this machine's interface 'eth0'"
        ):
            lan[0].do(lambda: attach(host, eip="10.66.0.1"))

    def test_an_elastic_ip_held_by_this_master_is_not_used_as_the_node_ip(self, lan, host) -> None:
        host.publish("kubevip", {"eip": EIP})
        lan[0].ip("addr", "add", f"{EIP}/32", "dev", "eth0")
        assert lan[0].do(lambda: attach(host, eip=EIP)).node_ip == "10.66.0.1"

    def test_an_elastic_ip_listed_first_by_the_kernel_is_not_used_as_the_node_ip(self, lan, host) -> None:
        lan[0].ip("addr", "flush", "dev", "eth0")
        for address in (f"{EIP}/32", "10.66.0.1/24"):
            lan[0].ip("addr", "add", address, "dev", "eth0")
        attachment = lan[0].do(lambda: attach(host, eip=EIP))
        assert (attachment.interface, attachment.node_ip) == ("eth0", "10.66.0.1")

    def test_the_interface_in_the_elastic_ips_subnet_is_preferred(self, lan, host) -> None:
        for name, address in (("docker0", "10.66.0.50/24"), ("eth1", "172.20.0.1/24")):
            lan[0].ip("link", "add", name, "type", "bridge")
            lan[0].ip("addr", "add", address, "dev", name)
            lan[0].ip("link", "set", name, "up")
        lan[0].ip("route", "add", "default", "via", "172.20.0.254", "dev", "eth1")
        assert lan[0].do(lambda: attach(host, eip=EIP)).interface == "eth0"
        elsewhere = lan[0].do(lambda: attach(host, eip="192.168.77.7"))
        assert (elsewhere.interface, elsewhere.node_ip) == ("eth1", "172.20.0.1")

    def test_kube_vip_chooses_the_interface_if_no_subnet_or_default_route_matches(self, lan, host) -> None:
        attachment = lan[0].do(lambda: attach(host, eip="192.168.77.7"))
        assert (attachment.interface, attachment.node_ip) == (None, None)
        assert "vip_interface" not in attachment.manifests[1].content

    def test_a_configured_interface_must_exist_and_have_an_address(self, lan, host) -> None:
        with pytest.raises(NetworkError, match=r"kubevip\.interface is 'ens18', but this machine has only eth0, lo"):
            lan[0].do(lambda: attach(host, eip=EIP, interface="ens18"))
        lan[0].ip("link", "add", "eth1", "type", "bridge")
        with pytest.raises(NetworkError, match=r"'eth1' of kubevip\.interface has no IPv4 address"):
            lan[0].do(lambda: attach(host, eip=EIP, interface="eth1"))

    def test_the_error_for_a_down_interface_suggests_a_fix(self, lan, host) -> None:
        lan[0].ip("link", "set", "eth0", "down")
        with pytest.raises(NetworkError, match="Check that the interface is up"):
            lan[0].do(lambda: attach(host, eip=EIP, interface="eth0"))

    def test_with_an_ipv6_elastic_ip_the_node_ip_is_a_global_ipv6_address(self, lan, host) -> None:
        lan[0].ip("addr", "add", "fd66::1/64", "dev", "eth0", "nodad")
        attachment = lan[0].do(lambda: attach(host, eip="fd66::110"))
        assert (attachment.interface, attachment.node_ip) == ("eth0", "fd66::1")
        assert "value: '128'" in attachment.manifests[1].content

    def test_another_cluster_with_the_same_token_needs_its_own_elastic_ip(self, lan, host, other, caplog) -> None:
        host.publish("peers", {"network_id": "north"})
        other.publish("peers", {"network_id": "south"})
        lan[1].do(lambda: attach(other, eip=EIP))
        lan[1].ip("addr", "add", f"{EIP}/32", "dev", "eth0")
        with pytest.raises(NetworkError, match="is in use"):
            lan[0].do(lambda: attach(host, eip=EIP))
        lan[0].do(lambda: attach(host, eip="10.66.0.111"))
        assert "has kubevip.eip" not in caplog.text

    def test_nodes_with_different_elastic_ips_log_a_warning(self, lan, host, other, caplog) -> None:
        caplog.set_level(logging.WARNING)
        lan[0].do(lambda: attach(other, eip="10.66.0.111"))
        lan[0].do(lambda: attach(host, eip=EIP))
        assert f"node {other.identity.peer_id.short} has kubevip.eip '10.66.0.111'" in caplog.text
