"""Two machines with one identity notice each other, and the copy takes another one if that does no harm."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from kairos_core.agent import clone_detection as twins_module
from kairos_core.agent.clone_detection import CloneDetection
from kairos_core.host.fingerprint import Fingerprint, FingerprintFile
from kairos_core.host.lan_addresses import LanAddress
from kairos_core.ledger.buckets import PEERS

ORIGINAL, OTHER = (Fingerprint("a system", frozenset({f"02:00:00:00:00:0{number}"})) for number in (1, 2))


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(twins_module, "ANSWER_DELAY", 0.001)
    monkeypatch.setattr(twins_module, "ANSWER_INTERVAL", 0.01)  # both may answer at once, and overwrite each other
    monkeypatch.setattr(twins_module, "lan_addresses", lambda: [LanAddress("eth0", "192.0.2.1")])


@pytest.fixture
async def start(world: Any, tmp_path: Path) -> AsyncIterator[Callable[..., Awaitable[tuple[Any, CloneDetection]]]]:
    """Give a function that starts a machine with the identity "one", which was at home on ORIGINAL."""
    tasks = []
    FingerprintFile(tmp_path, ORIGINAL)

    async def add(marks: Fingerprint, *, has_kubernetes: bool = False) -> tuple[Any, CloneDetection]:
        await asyncio.sleep(0.002)  # entries of one identity from the same millisecond tie, until either is renewed
        peer = await world.peer("one")

        def introduce() -> None:
            peer.write(PEERS, {"name": "node-1", "addresses": [str(peer.address)], **twins.marks})

        async def kubernetes() -> bool:
            return has_kubernetes

        twins = CloneDetection(peer.driver, FingerprintFile(tmp_path, marks), introduce)
        twins.begin()
        introduce()
        tasks.append(asyncio.create_task(twins.run(kubernetes)))
        return peer, twins

    yield add
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_the_copy_gives_way_and_the_original_stays(start: Any, world: Any) -> None:
    one, original = await start(ORIGINAL)
    other, copy = await start(OTHER)
    other.driver.hail(one.address)
    await world.until(copy.is_copy.is_set)
    assert not copy.is_certain.is_set(), "it has done nothing under the identity"
    assert original.is_certain.is_set()
    assert not original.is_copy.is_set()
    assert "twin" not in original.marks, "nobody is told of a twin that gives way"


async def test_a_copy_that_has_kubernetes_keeps_it_and_both_tell_of_each_other(start: Any, world: Any) -> None:
    one, original = await start(ORIGINAL)
    other, copy = await start(OTHER, has_kubernetes=True)
    other.driver.hail(one.address)
    await world.until(lambda: "twin" in original.marks and "twin" in copy.marks)
    assert original.marks["twin"] == f"node-1 ({other.address.host})"
    assert copy.is_certain.is_set()
    assert not copy.is_copy.is_set()


async def test_what_a_twin_has_changed_is_put_right_when_it_is_silent(
    start: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(twins_module, "TWIN_LIFETIME", 0.2)
    one, original = await start(ORIGINAL)
    one.write("vpn", {"port": 1})
    witness, other = await world.peer("witness"), await world.peer("one")
    other.write("vpn", {"port": 2})
    other.write(PEERS, {"name": "node-2", "addresses": [str(other.address)], "machine": OTHER.digest})
    await world.meet(other, witness)
    await other.sessions.close()
    told: list[dict[str, Any]] = []  # at each entry, since a poll may miss all of the twin's lifetime
    one.driver.ledger.follow(lambda _, **__: told.append(original.marks))
    await world.meet(one, witness)
    await world.until(lambda: any("twin" in marks for marks in told))
    await world.until(lambda: "twin" not in original.marks and one.reads("vpn", str(one.id)) == {"port": 1})


async def test_a_machine_with_another_card_keeps_its_identity_where_nobody_else_has_it(
    start: Any, world: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(twins_module, "SEARCH_TIME", 0.05)
    before, _ = await start(ORIGINAL)
    witness = await world.peer("witness")
    await world.meet(before, witness)
    changed, twins = await start(OTHER)
    witness.sessions.reconcile(changed.address)  # what we said with the old card comes back
    await world.until(twins.is_certain.is_set)
    assert not twins.is_copy.is_set()


async def test_our_own_entries_that_come_back_are_no_twin(start: Any, world: Any) -> None:
    one, twins = await start(ORIGINAL)
    witness = await world.peer("witness")
    await world.meet(one, witness)
    one.driver.hail(one.address)
    await world.until(lambda: one.drops.get("looped"))
    assert "twin" not in twins.marks
