"""After the only master's turn, a drain waits until kube-proxy and the ingress controller watch the API again."""

from types import SimpleNamespace

import pytest
from kairos_fleet.rollout import watches
from kairos_fleet.rollout.watches import FACTOR, LONGEST_DELAY, Watches

from kairos_core import ClusterInfo, EngineState, PeerId, SecretStr
from kairos_core.kubernetes.connections import keep_connections
from kairos_sdk.kubernetes.client import KubernetesClient
from kairos_testing.jobs import FakeJobHost
from tests.kubernetes.without_tls import api_server

DNS = {"kind": "Pod", "metadata": {"namespace": "kube-system", "name": "dns", "labels": {"k8s-app": "kube-dns"}}}


class Master(FakeJobHost):
    """A master with its own clock."""

    now = 0.0
    engine_state = EngineState.READY

    def set_masters(self, count):
        masters = frozenset(PeerId(bytes([each]) * 32) for each in range(count))
        self.cluster = ClusterInfo(id="k", generation=1, masters=masters)

    async def sleep(self, seconds):
        self.now += seconds

    async def delay_after(self, *, change, idle=0):
        """Return how long a drain waits that comes `idle` seconds after a change of so many seconds."""
        followed = Watches(self)
        with followed.interrupted():
            self.now += change
        self.now += idle
        began = self.now
        await followed.wait_until_back()
        return self.now - began


@pytest.fixture
async def master(tmp_path, monkeypatch):
    with api_server(tmp_path) as kubeconfig:
        made = Master(tmp_path)
        made.kubeconfig = SecretStr(kubeconfig)
        made.api = KubernetesClient(kubeconfig, "test")
        made.set_masters(1)
        monkeypatch.setattr(watches, "time", SimpleNamespace(monotonic=lambda: made.now))
        monkeypatch.setattr(watches, "asyncio", made)
        async with keep_connections():
            await made.api.create(DNS)
            yield made


async def test_the_delay_grows_with_the_pause_of_the_api_up_to_a_limit(master):
    assert await master.delay_after(change=10) == 10 * FACTOR
    assert await master.delay_after(change=10, idle=5) == 10 * FACTOR - 5
    assert await master.delay_after(change=600) == LONGEST_DELAY
    assert await master.delay_after(change=600, idle=LONGEST_DELAY) == 0


async def test_a_change_that_goes_on_after_a_reboot_gets_the_longest_delay(master):
    master.engine_state = EngineState.STARTING
    assert await master.delay_after(change=1) == LONGEST_DELAY


async def test_three_masters_need_no_delay(master):
    master.set_masters(3)
    assert await master.delay_after(change=10) == 0


async def test_a_cluster_without_dns_needs_no_delay(master):
    await master.api.remove(await master.api.get("Pod", "kube-system", "dns"))
    assert await master.delay_after(change=10) == 0
