"""An upgrade to Kubernetes 1.35 is refused on cgroup v1, and succeeds after the user has followed its advice."""

import re

import pytest
import yaml

from kairos_testing.lab import Lab
from tests.system.rollouts.test_rollouts import kairos
from tests.system.rollouts.test_upgrade import MINOR, publish, start_cluster, starts, until_running, upgrade

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

NEEDS_V2 = "v1.35.0+k3s1"

# With this, the fake k3s 1.35 exits as the real one does, on every host. The lab's commands write to cgroup.procs.
CGROUP_V1 = "mount -t tmpfs tmpfs /sys/fs/cgroup; mkdir /sys/fs/cgroup/memory; touch /sys/fs/cgroup/memory/cgroup.procs"
CGROUP_V2 = f"{CGROUP_V1}; echo cpu cpuset memory pids >/sys/fs/cgroup/cgroup.controllers"


@pytest.mark.parametrize("first", [0, 1], ids=["all machines", "only the worker"])
async def test_the_advised_settings_let_a_refused_upgrade_succeed(forks, tmp_path, first):
    for version in (MINOR, NEEDS_V2):
        publish(tmp_path, version)
    async with Lab(forks=forks, containers=True) as lab:
        agents, laptop, _ = await start_cluster(lab, tmp_path)
        for number, agent in enumerate(agents):
            await agent.machine.run("sh", "-ec", CGROUP_V2 if number < first else CGROUP_V1)
            assert not agent.machine.path("/var/lib/kubelet/config.yaml").exists(), "it could allow cgroup v1"
        await upgrade(laptop, MINOR)
        await until_running(agents, MINOR)

        refusal = await upgrade(laptop, NEEDS_V2, code=1)

        assert re.search(rf"{agents[first].name}: .*it has cgroup v1", refusal), refusal
        assert [starts(agent)[-1] for agent in agents] == [MINOR, MINOR]
        flag, *blocks = re.search(r"use kairos apply to add (\S+) to (\S+)\.args and (\S+)\.args", refusal).groups()
        laptop.machine.path("/run/change.yaml").write_text(yaml.safe_dump({each: {"args": [flag]} for each in blocks}))
        await kairos(laptop, "apply", "/run/change.yaml", "--yes")
        if first:  # a worker refuses while all machines prepare, which halts the rollout
            await kairos(laptop, *re.search(r"then run: kairos ([\w ]+)\.", refusal)[1].split())
        else:
            await upgrade(laptop, NEEDS_V2)
        await until_running(agents, NEEDS_V2)
