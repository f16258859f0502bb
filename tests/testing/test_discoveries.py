"""`check_discovery` passes a correct discovery and catches each kind of bug."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import ClassVar

import pytest

from kairos_core import Address, Discovery, DiscoveryHost
from kairos_testing.discoveries import FakeDiscoveryHost, check_discovery, check_read_only_discovery, rendezvous_name


class Board(Discovery):
    """An in-memory discovery: a shared list of announcements that every node reads."""

    def __init__(self, board: list[DiscoveryHost], looking: list[DiscoveryHost]) -> None:
        self.board, self.looking = board, looking

    async def run(self, beacon: DiscoveryHost) -> None:
        with self.pinned(beacon):
            while True:
                self.tell()
                await self.news(beacon)

    @contextmanager
    def pinned(self, beacon: DiscoveryHost) -> Iterator[None]:
        self.board.append(beacon)
        self.looking.append(beacon)
        try:
            yield
        finally:
            self.board.remove(beacon)
            self.looking.remove(beacon)

    async def news(self, beacon: DiscoveryHost) -> None:
        await beacon.changed()

    def is_wanted(self, names: set[str], accept: frozenset[str]) -> bool:
        return bool(names & accept)

    def names(self, beacon: DiscoveryHost) -> set[str]:
        return set(beacon.names().announce)

    def tell(self) -> None:
        for looking in self.looking:
            for pinned in self.board:
                if self.is_wanted(self.names(pinned), looking.names().accept):
                    looking.found(Address("192.0.2.1", pinned.port))


class Blind(Board):
    def tell(self) -> None:
        pass


class Indiscreet(Board):
    def is_wanted(self, names: set[str], accept: frozenset[str]) -> bool:
        return True


class Stubborn(Board):
    """Keeps announcing its initial names."""

    first: ClassVar[dict[DiscoveryHost, set[str]]] = {}

    def names(self, beacon: DiscoveryHost) -> set[str]:
        return self.first.setdefault(beacon, super().names(beacon))


class Lingering(Board):
    @contextmanager
    def pinned(self, beacon: DiscoveryHost) -> Iterator[None]:
        self.board.append(beacon)
        self.looking.append(beacon)
        yield


class Littering(Board):
    """Leaves a task behind."""

    litter: ClassVar[list[asyncio.Task[None]]] = []

    async def run(self, beacon: DiscoveryHost) -> None:
        self.litter.append(asyncio.create_task(asyncio.sleep(600)))
        await super().run(beacon)


class Quitting(Board):
    async def news(self, beacon: DiscoveryHost) -> None:
        await asyncio.sleep(0)
        self.tell()
        if beacon.port == 7001:
            raise StopAsyncIteration
        await super().news(beacon)

    async def run(self, beacon: DiscoveryHost) -> None:
        try:
            await super().run(beacon)
        except StopAsyncIteration:
            return


def maker(kind: type[Board]) -> Callable[[], Discovery]:
    board: list[DiscoveryHost] = []
    looking: list[DiscoveryHost] = []
    return lambda: kind(board, looking)


async def test_a_correct_discovery_plugin_passes_the_conformance_check() -> None:
    await check_discovery(maker(Board), within=1)


@pytest.mark.parametrize(
    ("kind", "message"),
    [
        (Blind, "found no node"),
        (Indiscreet, "node of another network|to another network"),
        (Stubborn, "7005"),
        (Lingering, "still announced"),
        (Littering, "tasks are left behind"),
        (Quitting, r"run\(\) returned"),
    ],
)
async def test_the_conformance_check_catches_a_faulty_discovery_plugin(kind: type[Board], message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        await check_discovery(maker(kind), within=0.2)
    for task in Littering.litter:
        task.cancel()


async def test_the_fake_discovery_host_notifies_the_plugin_of_a_new_key_epoch() -> None:
    beacon = FakeDiscoveryHost("ours", 7001)
    waiting = asyncio.create_task(beacon.changed())
    await asyncio.sleep(0)
    assert not waiting.done()
    beacon.turn(2)
    await waiting
    assert beacon.names().announce == (rendezvous_name("ours", 2),)
    assert rendezvous_name("ours", 1) in beacon.names().accept
    assert len(rendezvous_name("ours", 2)) == 26


async def test_a_read_only_discovery_must_find_the_listed_addresses() -> None:
    listed = [Address("192.0.2.1", 7373)]
    await check_read_only_discovery(lambda: Board([], []), listed)
    with pytest.raises(AssertionError, match="found no node"):
        await check_read_only_discovery(lambda: Blind([], []), listed, within=0.01)
