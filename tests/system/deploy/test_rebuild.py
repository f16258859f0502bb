"""The commands of "Keep a complete copy outside the cluster" bring back PostgreSQL after the loss of everything."""

import asyncio
import json
import re
from types import SimpleNamespace

import pytest
import yaml
from kairos_images.catalog import REGISTRY

from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.lab import LabError
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from kairos_testing.ssh_site import TIMEOUT
from kairos_testing.volumes import fetch_restic, import_host_image
from tests.system.deploy.total_loss import (
    ACCESS_KEY,
    commands_below,
    keep_a_copy,
    lose_everything,
    recovery_phrase,
    type_in,
    until_said,
)
from tests.system.volumes.test_volume_applications import audit, ready_pod, start_postgresql

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(3600)]


async def read(site, command):
    return json.loads((await site.sh(command)).stdout)


async def provide_downloads(site):
    """Provide what the machines would download."""
    restic = {"p2p": {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}}}
    await site.install_kubernetes()
    for machine in site.machines:
        machine.path("/etc/kairos/restic.yaml").write_text(yaml.safe_dump(restic))
        await import_host_image(machine)


async def cluster_at(site):
    """Return the cluster, as the functions for PostgreSQL need it."""
    nodes = await read(site, "kubectl get nodes --selector=node-role.kubernetes.io/control-plane -o json")
    [name] = [each["metadata"]["name"] for each in nodes["items"]]
    master = next(each for each in site.machines if each.name == name)
    return SimpleNamespace(kubectl=Kubectl(master, "/etc/kubernetes/admin.conf"))


async def set_up(site, server):
    """Deploy a cluster with PostgreSQL and a copy. Return the recovery phrase, and the transactions in the copy."""
    await provide_downloads(site)
    deployed = await site.sh(f"kairos deploy {' '.join(each.name for each in site.machines)}")
    cluster = await cluster_at(site)
    await start_postgresql(cluster, site.machines[-1].name)
    await site.sh(f"kubectl create deployment shop --image={REGISTRY}/shop:1 --replicas=0")
    transactions = await audit(cluster, await ready_pod(cluster, "pg"))
    await site.sh("kairos volume backup pg-data")
    await keep_a_copy(site, server)
    return recovery_phrase(deployed), transactions


async def rebuild(site, server, phrase):
    """Follow the page. Return the ID of the backup that is restored."""
    recover, init, deploy, restore, connect = commands_below("Rebuild the cluster", site, server)
    await type_in(site, recover, "Recovery phrase", phrase)
    backup = re.search(r"The newest backup of the cluster .* is (\w+)", await type_in(site, init, *ACCESS_KEY))[1]
    await type_in(site, deploy)
    await site.sh("kairos backup create")  # the empty cluster has one after some minutes, which must not reach the copy

    assert f"This restores the backup {backup}" in await type_in(site, f"{restore} --dry-run --yes", *ACCESS_KEY)
    assert not (await read(site, "kubectl get deployments,pv -o json"))["items"]

    screen = await type_in(site, restore, *ACCESS_KEY, "Restore the cluster?", "y", "Restore default/pg-", "y")
    assert "kairos image push shop:1    # Deployment default/shop" in screen
    assert "The pods of Deployment default/pg are ready" in screen
    assert connect in screen
    await type_in(site, connect)
    return backup


async def check_that_a_second_restore_changes_nothing(site, cluster, place):
    pod = await ready_pod(cluster, "pg")
    await site.sh("kubectl create namespace later")
    assert "its objects stay as they are" in await type_in(site, f"kairos restore {place} --yes")
    await site.sh("kubectl get namespace later")
    assert (await ready_pod(cluster, "pg"))["metadata"]["uid"] == pod["metadata"]["uid"]


async def check_that_only_the_new_machines_are_left(site):
    async def look():
        nodes = (await site.sh("kubectl get nodes --no-headers")).stdout
        if [line.split()[:2] for line in nodes.splitlines()] != [[each.name, "Ready"] for each in site.machines]:
            raise LabError(nodes)

    await eventually(look, TIMEOUT)
    await until_said(site, "kairos status --verbose", "2 of 2 have a recent backup")  # without a command
    await until_said(site, "kairos doctor", "Found no problems")


async def check_that_the_copy_continues(site, cluster, place, old_backup):
    transactions = await audit(cluster, await ready_pod(cluster, "pg"))
    of_volumes = re.search(r"Backup (\w+)", (await site.sh("kairos volume backup pg-data")).stdout)[1]
    of_objects = (await read(site, "kairos backup create --json"))["id"]
    await until_said(site, f"kairos restore {place} --dry-run", f"--backup {of_objects}")
    await until_said(site, f"echo n | kairos volume restore pg-data --from {place}", f"the backup {of_volumes}")

    screen = await type_in(site, f"kairos restore {place} --backup {old_backup} --dry-run")
    assert f"This restores the backup {old_backup}" in screen
    await type_in(site, f"kairos volume restore pg-data {of_volumes} --from {place} --replace-existing --yes")
    assert await audit(cluster, await ready_pod(cluster, "pg")) >= transactions


@pytest.mark.parametrize(
    ("lost", "new"),
    [(["pi-1"], ["pi-1"]), (["pi-1", "pi-2", "pi-3"], ["nuc-1", "nuc-2"])],
    ids=["one-reinstalled-machine", "fewer-machines-with-other-names"],
)
async def test_the_recovery_phrase_and_the_bucket_bring_back_postgresql(site, lost, new):
    for name in lost:
        await site.add(name)
    server = await SeaweedFS.start(await site.lab.add("provider"))
    phrase, transactions = await set_up(site, server)

    site = await lose_everything(site, new, provide_downloads)
    backup = await rebuild(site, server, phrase)

    cluster = await cluster_at(site)
    assert await audit(cluster, await ready_pod(cluster, "pg")) >= transactions > 0
    await site.sh("kubectl exec deploy/pg -- true")
    site.env |= dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), credentials(), strict=True))
    place = f"s3://{BUCKET}/home --endpoint {server.endpoint}"
    await check_that_a_second_restore_changes_nothing(site, cluster, place)
    await check_that_only_the_new_machines_are_left(site)
    await check_that_the_copy_continues(site, cluster, place, backup)
