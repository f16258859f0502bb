"""Two machines with one identity detect each other, and the copy gets a new identity if that is safe."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from kairos_core.agent import clone_detection
from kairos_core.agent.clone_detection import CloneDetection
from kairos_core.host.fingerprint import Fingerprint, FingerprintFile
from kairos_core.host.lan_addresses import LanAddress
from kairos_core.ledger.buckets import PEERS

ORIGINAL, OTHER = (Fingerprint("a system", frozenset({f"02:00:00:00:00:0{number}"})) for number in (1, 2))


class RunningEngine:
    """An engine and its service, which the init system has started."""

    def __init__(self) -> None:
        self.calls: list[str] = []

    async def service(self) -> RunningEngine:
        return self

    async def is_running(self) -> bool:
        return True

    async def start(self) -> None:
        self.calls.append("start")

    async def stop(self) -> None:
        self.calls.append("stop")


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clone_detection, "ANSWER_DELAY", 0.001)
    monkeypatch.setattr(clone_detection, "ANSWER_INTERVAL", 0.01)  # concurrent answers may overwrite each other
    monkeypatch.setattr(clone_detection, "lan_addresses", lambda: [LanAddress("eth0", "192.0.2.1")])


@pytest.fixture
async def start(world: Any, tmp_path: Path) -> AsyncIterator[Callable[..., Awaitable[tuple[Any, CloneDetection]]]]:
    """Return a function that starts a machine with the identity "one", whose saved fingerprint is ORIGINAL."""
    tasks = []
    FingerprintFile(tmp_path, ORIGINAL)

    async def add(marks: Fingerprint, *, engine: Any = None) -> tuple[Any, CloneDetection]:
        await asyncio.sleep(0.002)  # entries of one identity from the same millisecond tie, until either is renewed
        peer = await world.peer("one")

        def introduce() -> None:
            peer.write(PEERS, {"name": "node-1", "addresses": [str(peer.address)], **detection.marks})

        detection = CloneDetection(peer.driver, FingerprintFile(tmp_path, marks), introduce)
        detection.begin()
        introduce()
        tasks.append(asyncio.create_task(detection.run(engine)))
        return peer, detection

    yield add
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_cloned_machine_gives_up_the_identity_that_it_shares_with_the_original(start: Any, world: Any) -> None:
    one, original = await start(ORIGINAL)
    other, copy = await start(OTHER)
    other.driver.hail(one.address)
    await world.until(copy.is_copy.is_set)
    assert not copy.is_certain.is_set(), "it has done nothing under the identity"
    assert original.is_certain.is_set()
    assert not original.is_copy.is_set()
    assert "twin" not in original.marks, "a clone that gives up its identity is not reported"


async def test_a_copy_stops_kubernetes_and_learns_where_the_original_is(start: Any, world: Any) -> None:
    one, _ = await start(ORIGINAL)
    engine = RunningEngine()
    other, copy = await start(OTHER, engine=engine)
    other.driver.hail(one.address)
    await world.until(copy.is_copy.is_set)
    assert (engine.calls, copy.original) == (["stop"], [one.address])


async def test_kubernetes_on_a_moved_disk_starts_again_after_the_search(
    start: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clone_detection, "SEARCH_TIME", 0.05)
    engine = RunningEngine()
    _, detection = await start(OTHER, engine=engine)
    await world.until(detection.is_certain.is_set)
    assert engine.calls == ["stop", "start"]


async def test_overwritten_ledger_entries_are_restored_after_the_clone_goes_offline(
    start: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clone_detection, "CLONE_LIFETIME", 0.2)
    one, original = await start(ORIGINAL)
    one.write("vpn", {"port": 1})
    witness, other = await world.peer("witness"), await world.peer("one")
    other.write("vpn", {"port": 2})
    other.write(PEERS, {"name": "node-2", "addresses": [str(other.address)], "machine": OTHER.digest})
    await world.meet(other, witness)
    await other.sessions.close()
    reported: list[dict[str, Any]] = []  # recorded at each entry: polling could miss the clone
    one.driver.ledger.follow(lambda _, **__: reported.append(original.marks))
    await world.meet(one, witness)
    await world.until(lambda: any("twin" in marks for marks in reported))
    await world.until(lambda: "twin" not in original.marks and one.reads("vpn", str(one.id)) == {"port": 1})


async def test_a_machine_with_a_new_network_interface_keeps_its_identity_if_there_is_no_clone(
    start: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clone_detection, "SEARCH_TIME", 0.05)
    before, _ = await start(ORIGINAL)
    witness = await world.peer("witness")
    await world.meet(before, witness)
    changed, detection = await start(OTHER)
    witness.sessions.reconcile(changed.address)  # the witness returns the entry with the old fingerprint
    await world.until(detection.is_certain.is_set)
    assert not detection.is_copy.is_set()


async def test_receiving_its_own_ledger_entry_does_not_make_a_node_suspect_a_clone(start: Any, world: Any) -> None:
    one, detection = await start(ORIGINAL)
    witness = await world.peer("witness")
    await world.meet(one, witness)
    one.driver.hail(one.address)
    await world.until(lambda: one.drops.get("looped"))
    assert "twin" not in detection.marks
