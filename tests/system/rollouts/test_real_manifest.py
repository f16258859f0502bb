"""A manifest with a claim is changed, undone, met by a master with an old disk, and unset.

The machines have only a token, and the commands run on a laptop.
"""

import asyncio
import json
import os

import pytest
import yaml

from kairos_testing.agents import Agent, Network, until
from kairos_testing.kubernetes import Kubectl, selected_distribution
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.sites import Laptop
from kairos_testing.volumes import fetch_restic
from tests.system.real_cluster import NO_VPN, TIMEOUT, are_ready, logs_on_failure, pods_on_failure
from tests.system.volumes.test_real_token_only import INTERVAL, shop

pytestmark = [
    pytest.mark.system,
    pytest.mark.kubernetes,
    pytest.mark.acceptance,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
    pytest.mark.skipif(os.geteuid() != 0, reason="systemd needs cgroups of its own, and so root"),
]

PATH = "/var/lib/rancher/k3s/server/manifests/shop.yaml"
SAVED = ("etc/rancher", "var/lib/kairos", "var/lib/rancher/k3s/server")
"""The parts of a disk that go back. The others have only images and the files of pods."""


def manifest(edition, *objects):
    banner = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "banner"}, "data": {"edition": edition}}
    items = [{**each, "metadata": {**each["metadata"], "namespace": "default"}} for each in (banner, *objects)]
    return [{"path": PATH, "content": yaml.safe_dump_all(items)}]


async def kairos(laptop, *words):
    done = await laptop.run("kairos", *words, check=False, timeout=TIMEOUT)
    print(f"$ kairos {' '.join(words)}\n{done.stderr}{done.stdout}")
    assert done.code == 0
    return done.stdout


async def apply(laptop, files, option="--yes"):
    laptop.machine.path("/run/change.yaml").write_text(json.dumps({"p2p": {"files": files}}))
    return await kairos(laptop, "apply", "/run/change.yaml", option)


async def until_edition(kubectl, edition):
    async def require():
        if (found := (await kubectl.get("configmap", "banner"))["data"]["edition"]) != edition:
            raise LabError(f"the banner has the edition {found}")

    await eventually(require, TIMEOUT)


async def until_held(agents):
    async def require():
        if not all(each.machine.path(f"{PATH}.skip").exists() for each in agents):
            raise LabError("k3s may still read the manifest")

    await eventually(require, TIMEOUT)


async def rows(kubectl):
    """Return the claim's UID and the volume's content. Kubernetes keeps a deleted claim while a pod uses it."""

    async def read():
        claim = (await kubectl.get("pvc", "shop"))["metadata"]
        assert "deletionTimestamp" not in claim
        if not (orders := await kubectl.run("exec", "deployment/shop", "--", "cat", "/data/orders")):
            raise LabError("the shop has written nothing yet")
        return claim["uid"], orders

    return await eventually(read, TIMEOUT)


async def copy_disk(machine, source, target):
    """Cut the power, and copy the disk or its image."""
    await machine.power_off()
    for part in SAVED:
        script = 'mkdir -p "$2" && find "$2" -mindepth 1 -delete && cp -a "$1/." "$2"'
        places = (machine.directory / each / part for each in (source, target))
        process = await asyncio.create_subprocess_exec("sh", "-c", script, "sh", *places)
        assert await process.wait() == 0


async def start_from_old_disk(old, others, kubeconfig):
    """Start only k3s, which needs no agent for that, and return when it has read its manifests."""
    await old.machine.run("systemctl", "disable", "kairos")
    await copy_disk(old.machine, "image", "disk")
    # A leader of etcd that remembers this member's longer log would make it exit.
    await asyncio.gather(*(each.machine.run("systemctl", "restart", "k3s", timeout=TIMEOUT) for each in others))
    await old.machine.power_on()
    canary = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "read"}}
    old.machine.path(PATH).with_name("the-last.yaml").write_text(json.dumps(canary))
    await eventually(lambda: Kubectl(old.machine, kubeconfig).get("namespace", "read"), TIMEOUT)


async def require_backup(laptop):
    backups = json.loads((await laptop.run("kairos", "volume", "list", "shop", "--json")).stdout)
    if not any(each["size"] and each["holders"] for each in backups):
        raise LabError(f"no backup has the file: {backups}")


async def test_the_rows_of_a_volume_survive_each_way_back_of_its_manifest(forks):
    distribution = await asyncio.to_thread(selected_distribution)
    if distribution.engine != "k3s":
        pytest.skip("only k3s deploys these manifests")
    async with Lab(3, forks=forks, containers=True, systemd=True) as lab, logs_on_failure(lab):
        old, *others = agents = [Agent(machine) for machine in lab.machines]
        network = Network.new(3, 2)
        laptop = Laptop(await lab.add("laptop"), network.token)
        config = network.cloud_config(
            **NO_VPN,
            sections=distribution.sections(),
            plugins={"engine": distribution.engine},
            volumes={"restic": str(await asyncio.to_thread(fetch_restic)), "interval": INTERVAL},
            files=manifest("own"),
        )
        for agent in agents:
            await distribution.install(agent.machine)
            agent.configure(config)
            await agent.machine.run("kairos", "install", timeout=TIMEOUT)
        await until(agents, are_ready, TIMEOUT, "three ready masters")
        kubectl = Kubectl(others[0].machine, distribution.admin_kubeconfig)

        async with pods_on_failure(kubectl):
            await until_edition(kubectl, "own")
            await kubectl.run("cordon", old.name)
            await apply(laptop, manifest("first"))
            await until_edition(kubectl, "first")
            await until_held(agents)
            await copy_disk(old.machine, "disk", "image")
            await old.machine.power_on()
            await until(agents, are_ready, TIMEOUT, "the saved master is ready")

            await apply(laptop, manifest("second", *shop()))
            written = await rows(kubectl)
            await eventually(lambda: require_backup(laptop), TIMEOUT)

            plan = await kairos(laptop, "rollout", "undo", "--yes")
            assert "keeps PersistentVolumeClaim shop, Deployment shop" in plan
            await until_edition(kubectl, "first")
            assert await rows(kubectl) == written

            await until_held(agents)
            await start_from_old_disk(old, others, distribution.admin_kubeconfig)
            assert "PersistentVolumeClaim" not in old.machine.path(PATH).read_text()
            assert await rows(kubectl) == written
            await old.machine.run("systemctl", "enable", "--now", "kairos")
            await until(agents, are_ready, TIMEOUT, "the old master is ready")
            await eventually(lambda: old.machine.run("grep", "PersistentVolumeClaim", PATH), TIMEOUT)
            await kairos(laptop, "rollout", "status", "settings", "--watch")

            assert "its objects stay" in await kairos(laptop, "apply", "--unset", f"p2p.files.{PATH}", "--yes")
            await asyncio.sleep(20)  # k3s looks at its manifests every 15 s
            assert all("edition: own" in each.machine.path(PATH).read_text() for each in agents)
            assert await rows(kubectl) == written

            plan = await apply(laptop, manifest("third"), "--dry-run")
            assert f"deletes 2 objects that the new {PATH} lacks: Deployment shop, PersistentVolumeClaim shop." in plan
            await require_backup(laptop)
