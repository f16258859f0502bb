"""The only real Kubernetes of `./run test`: the smallest cluster whose pods talk through the VPN."""

import pytest

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import ForkServer
from tests.samples import require_sample
from tests.system.real_cluster import TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.timeout(1800)]


@pytest.mark.smoke("engine_kubeadm", "cluster_test")
async def test_two_machines_with_one_token_form_a_cluster_whose_pods_reach_each_other(forks: ForkServer) -> None:
    async with cluster_of(forks, 2, elects=False) as cluster:
        await eventually(lambda: cluster.kubectl.get("storageclass", "local-path"), TIMEOUT)
        output = await kairos(cluster.laptop, "cluster", "test", f"--image={BUSYBOX}", "--timeout=5m")
    require_sample("docs/how-to/deploy.md", output, position=1, in_any_order=True)  # any node may get the claim
