"""The memory reserve on a real kubelet. `./run bench greedy_pods` measures the delays."""

import asyncio

import pytest

from kairos_testing.kubernetes import selected_distribution
from kairos_testing.kubernetes.greedy_pods import MEMORY, small_worker

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(2400),
]


async def test_a_small_worker_and_its_other_pods_survive_pods_that_take_all_memory_and_cpu_time():
    async with small_worker(await asyncio.to_thread(selected_distribution)) as cluster:
        assert cluster.pods_limit() == MEMORY - (400 << 20)
        assert MEMORY // 2 <= await cluster.allocatable() <= cluster.pods_limit()
        outcome = await cluster.endure(150)
    assert outcome.leaks_ended
    assert (outcome.offline, outcome.killed) == (0, [])
