import asyncio
import functools
import json
import selectors
import socket
from dataclasses import replace

import pytest
from kairos_discovery_dht.discovery import DhtDiscovery, DhtSettings
from kairos_discovery_dht.driver import DhtDriver
from kairos_discovery_dht.policy import OWN

from kairos_core import Address, NetworkError
from kairos_testing.discoveries import HOST, FakeDiscoveryHost, Wire, check_discovery

SERVER = f"{HOST}:6881"


def make(*bootstrap: str) -> DhtDiscovery:
    return DhtDiscovery(DhtSettings(bootstrap=bootstrap), haste=20)


async def running(discovery, beacon) -> asyncio.Task[None]:
    task = asyncio.create_task(discovery.run(beacon))
    await asyncio.sleep(0.05)  # until its own tasks run
    return task


async def ended(*tasks) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


class SkippingSelector(selectors.DefaultSelector):
    """Counts the seconds that it is asked to wait, and returns at once."""

    skipped = 0.0

    def select(self, timeout=None):
        self.skipped += timeout or 0
        return super().select(0)


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop whose clock advances only while all tasks wait, so that a busy CPU makes no reply late."""

    def __init__(self):
        self.clock = SkippingSelector()
        super().__init__(self.clock)

    def time(self):
        return self.clock.skipped

    async def getaddrinfo(self, host, port, *, type):
        """Resolve without a thread, which the clock would not wait for."""
        return socket.getaddrinfo(host, port, type=type, flags=socket.AI_NUMERICHOST)


def in_virtual_time(test):
    """Run an asynchronous test on a VirtualTimeLoop."""

    @functools.wraps(test)
    def run(**fixtures):
        with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
            runner.run(test(**fixtures))

    return run


@in_virtual_time
async def test_dht_discovery_passes_the_discovery_contract_tests():
    wire = Wire()
    server = await running(make(SERVER), FakeDiscoveryHost("of somebody else", 6881, wire=wire))
    await check_discovery(lambda: make(SERVER), wire=wire)
    await ended(server)


async def test_a_disabled_dht_is_reported_and_sends_nothing(caplog):
    caplog.set_level("INFO")
    wire = Wire()
    discovery = make()
    task = await running(discovery, FakeDiscoveryHost("ours", 7001, wire=wire))
    await asyncio.sleep(0.1)
    assert (wire.sent, wire._lanes) == (0, {})
    assert [record.message for record in caplog.records if "is disabled" in record.message]
    [finding] = discovery.examine()
    assert (finding.verdict, "is disabled" in finding.message) == ("ok", True)
    await ended(task)


@in_virtual_time
async def test_doctor_reports_an_unresponsive_bootstrap_node():
    discovery = make(SERVER)
    assert not discovery.examine(), "there are no findings before the discovery runs"
    task = await running(discovery, FakeDiscoveryHost("ours", 7001, wire=Wire()))
    await asyncio.sleep(0.05)
    [finding] = discovery.examine()
    assert (finding.verdict, SERVER in finding.message) == ("note", True)
    await ended(task)


@in_virtual_time
async def test_responding_dht_nodes_are_saved_across_restarts(tmp_path):
    class Saving(FakeDiscoveryHost):
        state_directory = tmp_path

    wire = Wire()
    both = (SERVER, f"{HOST}:6882")
    servers = [await running(make(*both), FakeDiscoveryHost("dht", port, wire=wire)) for port in (6881, 6882)]
    await asyncio.sleep(0.2)
    for _ in range(2):
        one, two = Saving("ours", 7001, wire=wire), FakeDiscoveryHost("ours", 7002, wire=wire)
        tasks = [await running(make(SERVER), beacon) for beacon in (one, two)]
        await one.until_found(two)
        await ended(*tasks)
        saved = json.loads((tmp_path / "dht-nodes").read_text())
        assert sorted(address for _, address in saved["nodes"]) == sorted(both)
    await ended(*servers)


@in_virtual_time
async def test_a_running_node_does_not_keep_writing_its_dht_nodes(tmp_path, monkeypatch):
    class Saving(FakeDiscoveryHost):
        state_directory = tmp_path

    monkeypatch.setattr("kairos_discovery_dht.driver.SAVE", 0.01)
    wire = Wire()
    file = tmp_path / "dht-nodes"
    server = await running(make(SERVER), FakeDiscoveryHost("dht", 6881, wire=wire))
    task = await running(make(SERVER), Saving("ours", 7001, wire=wire))
    async with asyncio.timeout(10):
        while not file.exists():  # noqa: ASYNC110 - a file has no event
            await asyncio.sleep(0.01)
    file.unlink()
    await asyncio.sleep(0.2)
    assert not file.exists()
    await ended(task, server)


async def test_dht_discovery_raises_a_network_error_if_it_gets_no_socket():
    with pytest.raises(NetworkError):
        await make(SERVER).run(FakeDiscoveryHost("ours", 7001))


async def test_a_bootstrap_host_name_resolves_to_all_its_addresses(monkeypatch):
    async def known(host, port, *, type):
        """A fake resolver, so that the test sends no DNS query."""
        if host != "dht.example":
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(type, type, 17, "", (each, port)) for each in ("198.51.100.7", "2001:db8::7")]

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", known)
    driver = DhtDriver(
        ("nowhere.example:1", "dht.example:6881"), FakeDiscoveryHost("ours", 7001, wire=Wire()), OWN, 1.0
    )
    task = asyncio.create_task(driver.run())
    async with asyncio.timeout(10):
        while not driver._rendezvous.bootstrap:  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.01)
    assert driver._rendezvous.bootstrap == (Address("198.51.100.7", 6881), Address("2001:db8::7", 6881))
    await ended(task)


@in_virtual_time
async def test_a_site_without_internet_logs_each_bootstrap_host_once(caplog):
    caplog.set_level("INFO")
    driver = DhtDriver(("a.invalid:1", "b.invalid:1"), FakeDiscoveryHost("ours", 7001, wire=Wire()), OWN, 1.0)
    task = asyncio.create_task(driver.run())
    await asyncio.sleep(1800)
    await ended(task)
    assert caplog.text.count("cannot resolve") == 2


@in_virtual_time
async def test_doctor_names_a_lost_uplink_until_the_dht_answers_again():
    wire = Wire()
    driver = DhtDriver([SERVER], FakeDiscoveryHost("ours", 7001, wire=wire), replace(OWN, is_public=True), haste=20)
    task = asyncio.create_task(driver.run())
    for _ in range(2):
        server = await running(make(SERVER), FakeDiscoveryHost("of somebody else", 6881, wire=wire))
        await asyncio.sleep(30)
        assert {each.verdict for each in driver.findings} == {"ok"}
        await ended(server)
        await asyncio.sleep(30)
        [finding] = driver.findings
        assert (finding.code, "uplink" in finding.message) == ("udp-blocked", True)
    await ended(task)
