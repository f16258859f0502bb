import asyncio
import random

import pytest

from kairos_core.errors import TransportError
from kairos_testing.memory import MemoryNetwork, MemoryTransport
from kairos_testing.transports import TRANSPORT_CHECKS, RecordingHost, check_transport, running, within


def make_on(network: MemoryNetwork):
    return lambda: MemoryTransport(network)


@pytest.mark.parametrize("check", TRANSPORT_CHECKS, ids=lambda check: check.__name__)
async def test_the_memory_transport_passes_the_transport_checks(check):
    await check(make_on(MemoryNetwork(random.Random(1))))


async def test_the_memory_transport_passes_the_checks_with_delay_and_jitter():
    await check_transport(make_on(MemoryNetwork(random.Random(2), delay=0.001, jitter=0.003)))


async def test_datagram_loss_matches_its_rate_and_is_determined_by_the_seed():
    async def survivors() -> list[bytes]:
        network = MemoryNetwork(random.Random(3), loss=0.3)
        async with running(make_on(network), RecordingHost("left"), RecordingHost("right")) as (left, right):
            for n in range(1000):
                left.transport.send(n.to_bytes(2), right.address)
            await asyncio.sleep(0.01)
            return [right.host.datagrams.get_nowait()[0] for _ in range(right.host.datagrams.qsize())]

    first = await survivors()
    assert 640 < len(first) < 760
    assert await survivors() == first


async def test_cutting_a_simulated_path_drops_datagrams_and_breaks_streams():
    network = MemoryNetwork(random.Random(4))
    async with running(make_on(network), RecordingHost("left"), RecordingHost("right")) as (left, right):
        near, far = await left.open_stream(right)
        network.is_cut = lambda source, destination: True
        left.transport.send(b"lost", right.address)
        with pytest.raises(TransportError):
            await near.send(b"lost")
        with pytest.raises(TransportError):
            await within(far.receive())
        with pytest.raises(TransportError, match="no node is listening"):
            await left.transport.connect(right.address)
        network.is_cut = lambda source, destination: False
        left.transport.send(b"healed", right.address)
        assert (await within(right.host.datagrams.get()))[0] == b"healed"
        await left.open_stream(right)


async def test_the_conformance_check_catches_a_transport_that_accepts_non_members(monkeypatch):
    monkeypatch.setattr("kairos_testing.memory.refusal", lambda client, proofs, server: None)
    check = next(c for c in TRANSPORT_CHECKS if c.__name__ == "check_a_non_member_is_refused")
    with pytest.raises(AssertionError, match="expected a TransportError"):
        await check(make_on(MemoryNetwork(random.Random(5))))


async def test_the_conformance_check_catches_a_transport_that_reorders_messages(monkeypatch):
    from kairos_testing.memory import MemoryStream

    arrive = MemoryStream._arrive

    def arrive_shuffled(stream: MemoryStream) -> None:
        stream._coming.reverse()
        arrive(stream)

    monkeypatch.setattr(MemoryStream, "_arrive", arrive_shuffled)
    check = next(c for c in TRANSPORT_CHECKS if "in_order" in c.__name__)
    with pytest.raises(AssertionError):
        await check(make_on(MemoryNetwork(random.Random(6))))
