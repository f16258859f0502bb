"""Real kubeadm clusters with expired certificates, an interrupted join, or a full etcd."""

import asyncio
import base64
import json
import os

import pytest

from kairos_testing.agents import until
from kairos_testing.certificates import about_to_expire, days_left
from kairos_testing.kubernetes import fetch_kubernetes
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import LabError
from tests.system.kubernetes.test_kubernetes_certificates import age_certificates
from tests.system.real_cluster import NO_VPN, TIMEOUT, cluster_of, kairos

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(1800)]

KUBELET = "/var/lib/kubelet/pki"


@pytest.mark.parametrize(("nodes", "masters"), [(2, 1), (3, 3)], ids=["one-master", "three-masters"])
async def test_a_cluster_whose_certificates_expired_while_it_was_off_comes_back(forks, nodes, masters):
    async with cluster_of(forks, nodes, masters=masters, p2p=NO_VPN) as cluster:
        authority = cluster.masters[0].machine.path("/etc/kubernetes/pki/ca.crt")
        for master in cluster.masters:
            age_certificates(master, days=-20)
        for agent in cluster.agents:
            for file in agent.machine.path(KUBELET).glob("kubelet-client-2*.pem"):
                text = file.read_bytes()
                file.write_bytes(about_to_expire(text, authority, -20) + text[text.rindex(b"-----BEGIN") :])
        for agent in cluster.agents:
            await agent.machine.power_off()
        for agent in cluster.agents:
            await agent.machine.power_on()
            await agent.start()
        await cluster.connect()
        await cluster.until_working()
        for agent in cluster.agents:
            newest = max(agent.machine.path(KUBELET).glob("kubelet-client-2*.pem"))
            assert days_left(newest.read_bytes()) > 300


async def test_etcd_keeps_its_quorum_if_the_second_master_loses_power_at_the_end_of_its_join(forks):
    async with cluster_of(forks, 2, masters=2, elects=False) as cluster:
        (first, second), uid = cluster.masters, await cluster.uid()
        await second.machine.power_off()
        await second.machine.power_on()
        record = second.machine.path("/var/lib/kairos/engine_kubeadm/membership.json")
        record.write_text(json.dumps(json.loads(record.read_text()) | {"is_complete": False}))
        await second.start()
        await cluster.until_working()
        assert json.loads(record.read_text())["is_complete"]
        assert await cluster.etcd_members(first) == sorted([first.name, second.name])
        assert await cluster.uid() == uid


@pytest.mark.remedy("kairos cluster defragment")
async def test_a_full_etcd_is_reported_and_repaired(forks):
    settings = (await asyncio.to_thread(fetch_kubernetes)).settings()
    settings["cluster"]["etcd"]["local"]["extraArgs"].append({"name": "quota-backend-bytes", "value": str(16 << 20)})
    async with cluster_of(forks, 1, p2p=NO_VPN, kubeadm=settings) as cluster:

        async def rewrite_secret(verb: str) -> None:
            data = {"x": base64.b64encode(os.urandom(900_000)).decode()}
            secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "large"}, "data": data}
            cluster.laptop.path("/run/secret.json").write_text(json.dumps(secret))
            await cluster.kubectl.run(verb, "-f", "/run/secret.json")

        async def fill_history() -> None:
            for _ in range(60):
                await rewrite_secret("replace")

        await rewrite_secret("create")
        with pytest.raises(LabError, match="space exceeded"):
            await fill_history()
        await until(cluster.masters, lambda seen: "etcd is full" in str(seen), TIMEOUT, "a warning")
        assert "etcd accepts writes" in await kairos(cluster.laptop, "cluster", "defragment")
        await eventually(lambda: rewrite_secret("replace"), TIMEOUT)
        await until(cluster.masters, lambda seen: "etcd is full" not in str(seen), TIMEOUT, "no warning")
