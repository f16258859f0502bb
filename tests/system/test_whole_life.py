"""Seeds of the lifecycle test. `./run lifecycle` plays more."""

import asyncio

import pytest

from kairos_testing.lifecycle import generate, play
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from kairos_testing.lifecycle.kubeadm import Kubeadm

pytestmark = pytest.mark.system


@pytest.mark.timeout(900)
async def test_a_short_life_keeps_the_invariants(forks):
    result = await play(1, generate(1, 4), FakeK3s(), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(2400)
@pytest.mark.parametrize("seed", [1, 2, 3, 4])
async def test_a_long_life_keeps_the_invariants(forks, seed):
    result = await play(seed, generate(seed, 12), FakeK3s(), forks)
    assert not result.failure, result.describe()


@pytest.mark.thorough
@pytest.mark.timeout(3600)
async def test_a_short_life_of_real_kubernetes_keeps_the_invariants(forks):
    result = await play(1, generate(1, 4), await asyncio.to_thread(Kubeadm), forks)
    assert not result.failure, result.describe()
