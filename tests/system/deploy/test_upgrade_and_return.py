"""A real cluster of release 0.3.0 is upgraded, uses the new version, and goes back, while its database runs."""

import asyncio
import json
import re
import shutil

import pytest
import yaml

from kairos_testing.kubernetes.kubectl import Kubectl, eventually
from kairos_testing.lab import LabError
from kairos_testing.seaweedfs import BUCKET, SeaweedFS, credentials
from kairos_testing.volumes import (
    AUDIT,
    BANK,
    application,
    claim_object,
    fetch_restic,
    import_host_image,
    volume_object,
)
from tests.system.conftest import build_released_archive
from tests.system.deploy.conftest import TIMEOUT

pytestmark = [pytest.mark.system, pytest.mark.kubernetes, pytest.mark.thorough, pytest.mark.timeout(3000)]

RELEASE = "672f4b32"
PYTHON = "/usr/bin/python3"
DATA = "/var/lib/data/db"
ROWS = 2000


async def install_on_laptop(site, archive):
    """Make the archive's `kairos` the user's command. Return the archive's path on the laptop."""
    directory = archive.parent.name
    if not site.file(directory).exists():
        shutil.copytree(archive.parent, site.file(directory))
        await site.laptop.run("chown", "-R", "admin", f"{site.home}/{directory}")
        await site.sh(f"tar -xzf {directory}/{archive.name} -C {directory}")
    await site.sh(f"ln -sf ~/{directory}/kairos/bin/kairos bin/kairos")
    return f"{site.home}/{directory}/{archive.name}"


async def deploy_database(site):
    """Deploy two machines, and a database on the worker. Return a kubectl."""
    restic = {"p2p": {"volumes": {"restic": str(await asyncio.to_thread(fetch_restic))}}}
    for number in (1, 2):
        await site.add(f"node-{number}")
    await site.install_kubernetes()
    for machine in site.machines:
        machine.path("/etc/kairos/restic.yaml").write_text(yaml.safe_dump(restic))
    await site.sh("kairos deploy pi@10.0.0.11 pi@10.0.0.12")
    [master] = [each for each in site.machines if each.path("/etc/kubernetes/admin.conf").exists()]
    [worker] = [each for each in site.machines if each is not master]
    await asyncio.gather(*map(import_host_image, site.machines))
    worker.path(DATA).mkdir(parents=True)
    kubectl = Kubectl(master, "/etc/kubernetes/admin.conf")
    await kubectl.apply(
        volume_object("db", worker.name, DATA),
        claim_object("db", storageClassName=""),
        application("db", [PYTHON, "-c", BANK, "/data/db", str(ROWS)]),
    )
    return kubectl


async def audit(kubectl):
    """Check the database, and return the ID of its container."""

    async def run():
        pods = (await kubectl.get("pods", "--selector=app=db"))["items"]
        if [each["status"]["phase"] for each in pods] != ["Running"]:
            raise LabError(f"the database does not run: {await kubectl.run('get', 'pods,pv,pvc')}")
        printed = await kubectl.run("exec", pods[0]["metadata"]["name"], "--", PYTHON, "-c", AUDIT, "/data/db")
        assert printed.split()[:2] == ["ok", "0"]
        return pods[0]["status"]["containerStatuses"][0]["containerID"]

    return await eventually(run, TIMEOUT)


async def back_up(site):
    """Back up the database and the cluster, and return both IDs."""
    volume = await eventually(lambda: site.sh("kairos volume backup db"), 120)
    cluster = await site.sh("kairos backup create --json")
    return re.match(r"Backup (\w+)", volume.stdout)[1], json.loads(cluster.stdout)["id"]


async def require_usable(site, kubectl, backups):
    """Check that the backups of the other version open, and that the cluster is healthy."""
    volume, cluster = backups
    await site.sh(f"kairos backup test {cluster}")
    options = "--replace-existing" if "--replace-existing" in (await site.sh("kairos volume restore -h")).stdout else ""
    await site.sh(f"kairos volume restore db {volume} --yes {options}")
    await audit(kubectl)
    await eventually(lambda: site.sh("kairos status"), 180)


def builds(site):
    return {each.path("/opt/kairos/current").readlink().name for each in site.machines}


async def test_a_cluster_of_the_last_release_is_upgraded_and_goes_back(site, libraries, tmp_path):
    old = await asyncio.to_thread(build_released_archive, RELEASE, tmp_path / "release", libraries)
    new = site.archive
    new_on_laptop = await install_on_laptop(site, new)
    await install_on_laptop(site, old)
    kubectl = await deploy_database(site)
    assert builds(site) == {old.parent.name}
    container = await audit(kubectl)
    old_backups = await back_up(site)

    await site.sh(f"kairos upgrade agent {new_on_laptop} --yes")
    assert builds(site) == {new.parent.name}
    assert await audit(kubectl) == container
    await install_on_laptop(site, new)
    await require_usable(site, kubectl, old_backups)

    server = await SeaweedFS.start(await site.lab.add("provider"))
    site.env["AWS_ACCESS_KEY_ID"], site.env["AWS_SECRET_ACCESS_KEY"] = credentials()
    await site.sh(f"kairos backup mirror s3://{BUCKET}/home --endpoint {server.endpoint} --yes")
    new_backups = await back_up(site)
    container = await audit(kubectl)

    refused = await site.sh("kairos rollout undo agent --yes", check=False)
    print(refused.stdout, refused.stderr)
    assert refused.code == 1
    assert "p2p.offsite is an unknown key" in refused.stderr
    assert "kairos apply --unset" in refused.stderr
    assert builds(site) == {new.parent.name}
    await site.sh("kairos apply --unset p2p.offsite --yes")
    await site.sh("kairos rollout resume agent")
    assert builds(site) == {old.parent.name}
    assert await audit(kubectl) == container
    await install_on_laptop(site, old)
    await require_usable(site, kubectl, new_backups)
