"""Which masters are asked, and whose answer or error counts."""

import asyncio

import pytest

from kairos_core import ClusterInfo, Member, PeerId, TransportError
from kairos_sdk.errors import OperationError
from kairos_sdk.peers.masters import ask_a_master
from kairos_testing.jobs import FakeJobHost
from tests.virtual_clock import virtual_clock

FIRST, OFFLINE, LAST = (PeerId(bytes([number]) * 32) for number in (1, 2, 3))


@pytest.fixture
def host(tmp_path):
    host = FakeJobHost(tmp_path)
    host.others = [Member(FIRST, "first"), Member(OFFLINE, alive=False), Member(LAST, "last")]
    host.cluster = ClusterInfo(id="c", generation=0, masters=frozenset({FIRST, OFFLINE, LAST}))
    return host


def test_this_node_is_online_without_probes_and_a_removed_machine_is_not(host):
    host.is_alive = lambda peer: peer in (FIRST, LAST)
    host.others.pop()
    assert list(filter(host.is_online, (host.me.peer, FIRST, OFFLINE, LAST))) == [host.me.peer, FIRST]


@pytest.mark.parametrize(("refusing", "expected"), [(None, [FIRST]), (FIRST, [FIRST, LAST])])
async def test_the_next_online_master_is_asked_only_after_a_failure(host, refusing, expected):
    asked = []

    async def ask(master):
        asked.append(master)
        if master == refusing:
            raise TransportError("no route")
        return master

    assert await ask_a_master(host, ask, "count") == expected[-1]
    assert asked == expected


async def test_the_error_is_that_of_the_first_master(host):
    errors = {FIRST: TransportError("no route"), LAST: OperationError("not ready")}

    async def ask(master):
        raise errors[master]

    with pytest.raises(OperationError, match=r"^the master first does not count: no route$") as caught:
        await ask_a_master(host, ask, "count")
    assert caught.value.__cause__ is errors[FIRST]
    with pytest.raises(OperationError, match="no master is online"):
        await ask_a_master(host, ask, "count", masters=[])


async def test_a_bug_is_not_hidden_by_the_next_master(host):
    async def ask(master):
        return {LAST: 1}[master]

    with pytest.raises(KeyError):
        await ask_a_master(host, ask, "count")


@pytest.mark.parametrize(
    ("seconds", "timeout", "answering"),
    [
        pytest.param({FIRST: 3, LAST: 0}, 8, FIRST, id="within its share"),
        pytest.param({FIRST: 60, LAST: 1}, 8, LAST, id="it hangs"),
        pytest.param({FIRST: 7, LAST: 7}, 8, FIRST, id="all are slow"),
        pytest.param({FIRST: 60, LAST: 0}, None, FIRST, id="no timeout"),
    ],
)
async def test_a_slow_master_does_not_use_up_the_time_of_the_next(host, seconds, timeout, answering):
    before = asyncio.all_tasks()
    with virtual_clock():
        answer = await ask_a_master(host, lambda peer: asyncio.sleep(seconds[peer], peer), "count", timeout=timeout)
    assert answer == answering
    assert asyncio.all_tasks() == before


async def test_silent_masters_end_with_an_error(host):
    with virtual_clock(), pytest.raises(OperationError, match="first does not count: it has not answered in time"):
        await ask_a_master(host, lambda _: asyncio.sleep(9), "count", timeout=8)
