"""Commands that give up a master, on a real Kubernetes with three masters."""

import sys

import pytest

from kairos_testing.agents import Agent, until
from kairos_testing.kubernetes.kubectl import eventually
from tests.system.real_cluster import KEY, NO_VPN, TIMEOUT, are_ready, cluster_of, kairos

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

UNCHECKED_ROLE = """
import sys
from kairos_app.api.client import ApiClient
from kairos_app.cli.signing import Signer
signer = Signer.require(ApiClient(None), "set a role")
signer.send(signer.sign("role", signer.subject(sys.argv[1])["peer"], {"role": "none"}))
"""
UNCHECKED_LEAVE = "from kairos_app.api.client import ApiClient; ApiClient(None).post({}, 'leave')"
"""These two programs send their requests without a check of their own, as Kairos 0.5.0 does."""


async def test_no_command_takes_a_second_master_until_the_lost_one_is_removed(forks):
    async with cluster_of(forks, 3, masters=3, p2p=NO_VPN) as cluster:
        laptop = cluster.laptop
        first, needed, lost = cluster.masters
        await lost.machine.power_off()
        await eventually(lambda: cluster.workload.add_service("with-two"), TIMEOUT)
        await until(
            [first, needed, Agent(laptop)],
            lambda seen: all("the other 2 are ready" in each["verdict"]["message"] for each in seen),
            TIMEOUT,
            "two ready masters",
        )

        for machine, reason, *words in (
            (laptop, "no quorum", "kairos", "node", "remove", needed.name, "--yes"),
            (laptop, "not offline", "kairos", "node", "replace", needed.name, "--with", first.name, "--yes"),
            (laptop, "no quorum", "kairos", "role", "set", needed.name, "worker"),
            (laptop, "no quorum", "kairos", "role", "set", first.name, "none"),
            (laptop, "use --force", "kairos", "revoke", needed.name, "--yes"),
            (laptop, "no quorum", sys.executable, "-c", UNCHECKED_ROLE, needed.name),
            (needed.machine, "no quorum", "kairos", "leave", "--yes"),
            (needed.machine, "no quorum", "kairos", "uninstall", "--purge", "--yes"),
            (needed.machine, "no quorum", sys.executable, "-c", UNCHECKED_LEAVE),
        ):
            done = await machine.run(*words, env=KEY, check=False, timeout=TIMEOUT)
            assert done.code == 1, words
            assert reason in done.stderr, words
        nodes = (await cluster.kubectl.get("nodes"))["items"]
        assert [each["spec"].get("unschedulable") for each in nodes] == [None] * 3
        await cluster.workload.add_service("after-the-refusals")

        await kairos(laptop, "node", "remove", lost.name, "--yes")
        await until(
            [Agent(laptop)],
            lambda seen: sum(each["alive"] and each["engine"] == "ready" for each in seen[0]["machines"]) == 2,
            TIMEOUT,
            "the two remaining masters are ready",
        )
        await kairos(laptop, "role", "set", needed.name, "worker")
        await until([needed], lambda seen: seen[0]["me"]["role"] == "worker", TIMEOUT, "a worker")
        if cluster.distribution.engine == "k0s":  # its worker needs the image of Envoy, which `k0s reset` has deleted
            await eventually(lambda: needed.machine.run("test", "-e", "/var/log/k0sworker.log"), TIMEOUT)
            await cluster.distribution.install_images(needed.machine)
        await until([first, needed], are_ready, TIMEOUT, "ready nodes")  # no pod check: the lab's images were erased
        labels = (await cluster.kubectl.get("node", needed.name))["metadata"]["labels"]
        assert "node-role.kubernetes.io/control-plane" not in labels
        await cluster.workload.add_service("with-one")  # etcd has a quorum, so it has no other member
