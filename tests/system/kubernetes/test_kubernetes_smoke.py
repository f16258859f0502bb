"""The only real Kubernetes of `./run test`: the smallest cluster whose pods talk through the VPN."""

import json

import pytest

from kairos_testing.kubernetes.images import BUSYBOX
from kairos_testing.lab import ForkServer
from tests.system.real_cluster import cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.timeout(1800)]


@pytest.mark.smoke("engine_kubeadm", "cluster_test")
async def test_two_machines_with_one_token_form_a_cluster_whose_pods_reach_each_other(forks: ForkServer) -> None:
    async with cluster_of(forks, 2, elects=False) as cluster:
        output = await kairos(cluster.laptop, "cluster", "test", f"--image={BUSYBOX}", "--timeout=5m", "--json")
    report = json.loads(output)
    assert report["failures"] == []
    assert report["nodes"].keys() == {agent.name for agent in cluster.agents}
    for checks in report["nodes"].values():
        not_passed = {check for check, result in checks.items() if result != "passed"}
        assert not_passed <= {"storage", "ingress"}, "only these need add-ons"
