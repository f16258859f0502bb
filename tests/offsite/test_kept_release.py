"""A cluster without internet gives its Kubernetes to later machines and to the outside copy. In virtual time."""

import asyncio
import shutil
import sys

import pytest

from kairos_sdk.engine.release_directory import BROUGHT_RELEASE, ReleaseDirectory
from kairos_testing.agents import Agent
from kairos_testing.lifecycle.conditions.offline import IMPORTS, SOURCE, OfflineK3s
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.offsite.mirrored import FETCH, Mirrored
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

OLD, PATCH, LATEST = "v1.34.1+k3s1", "v1.34.2+k3s1", "v1.34.3+k3s1"
DAY = 86400


async def start(lab):
    cluster = await Mirrored.form(lab, 0)
    cluster.laptop.configure(cluster.network.cloud_config(sections={"k3s": {"install": {"version": OLD}}}))
    (lab.programs / "k3s").unlink()
    return cluster


async def add(cluster, *, is_given=False, can_download=False, source=SOURCE):
    """Start a machine whose file pins OLD."""
    node = Agent(await cluster.lab.add(f"node-{len(cluster.lab.machines)}"))
    install = {"version": OLD, "url": "file:///mirror"}
    if can_download:
        FakeK3s().release(OLD, node.machine.path(f"/mirror/{OLD}"))
    if is_given:
        await OfflineK3s().install(node.machine, OLD)
        node.machine.path(f"{SOURCE}/image-shop.tar").write_text("shop")
        node.machine.path(source).parent.mkdir(parents=True, exist_ok=True)
        node.machine.path(SOURCE).rename(node.machine.path(source))
        install["source"] = source
    node.configure(cluster.network.cloud_config(sections={"k3s": {"install": install}}))
    await node.start()
    cluster.nodes.append(node)
    await cluster.wait_until_ready()
    return node


def stick(cluster, version, *, has_images=True):
    directory = OfflineK3s().release(version, cluster.laptop.machine.path(f"/media/{version}"))
    for archive in () if has_images else directory.glob("*.tar.zst"):
        archive.unlink()
    return "upgrade", "kubernetes", version, "--from", f"/media/{version}", "--yes"


def imported(node):
    return {each.read_text().strip() for each in node.machine.path(IMPORTS).glob("*.tar*")}


def stored_images(node):
    files = node.machine.path("/var/lib/kairos").glob("fleet/*/blobs/*")
    return {text.decode().split()[-1] for each in files if (text := each.read_bytes()).startswith(b"images of")}


def copied(cluster):
    written = (each.name for each in cluster.s3.changes() if each.sha256)
    return [name for name in written if "/setup/" in name and name.endswith(".age")]


async def deployed_machines(lab):
    cluster = await start(lab)
    master, worker = [await add(cluster, is_given=True, source=BROUGHT_RELEASE) for _ in range(2)]
    await asyncio.sleep(120)

    def copies(node):
        places = (node.machine.path(each) for each in ("/opt", "/var/lib"))
        files = (each for place in places for each in place.rglob("*") if each.is_file() and "arm64" not in each.name)
        return len({each.stat().st_ino for each in files if each.read_bytes().startswith(b"images of")})

    assert imported(worker) == {f"images of {OLD}", "shop"}
    found = copies(master), copies(worker)
    assert found == (2, 1), found


def test_a_worker_has_one_copy_of_the_release_that_deploy_has_brought_and_a_master_a_spare_one():
    run(deployed_machines, seed=1)


async def later_machines(lab):
    cluster = await start(lab)
    master = await add(cluster, is_given=True)
    second = await add(cluster)
    assert imported(second) == {f"images of {OLD}", "shop"}

    await cluster.mirror(*cluster.place)
    await cluster.mirror()
    assert len(copied(cluster)) == 3, "the program and two archives, each once"

    refusal = await cluster.kairos(*stick(cluster, PATCH, has_images=False), code=1)
    assert "add --no-images" in refusal
    await cluster.kairos(*stick(cluster, PATCH, has_images=False), "--no-images")
    await cluster.kairos(*stick(cluster, PATCH))  # the version runs already, but its images are missing
    assert all(f"images of {PATCH}" in imported(each) for each in cluster.nodes)

    await cluster.kairos("rollout", "undo", "--yes")
    assert imported(await add(cluster)) == {f"images of {OLD}", "shop"}

    for version in (PATCH, LATEST):
        await cluster.kairos(*stick(cluster, version))
    assert imported(await add(cluster)) == {f"images of {LATEST}", "shop"}
    await lab.pass_time(2 * DAY, jump=3600)
    assert stored_images(master) == {PATCH, LATEST}


@pytest.mark.thorough
def test_later_machines_get_the_release_that_runs_now_and_only_two_are_kept():
    run(later_machines, seed=1)


async def lost_master(lab):
    cluster = await start(lab)
    master = await add(cluster, is_given=True)
    worker = await add(cluster, is_given=True)
    await cluster.kairos(*stick(cluster, PATCH))
    await cluster.mirror(*cluster.place)
    laptop = cluster.laptop.machine
    environment = {**cluster.environment, "XDG_CACHE_HOME": "/run/cache"}
    file = (await laptop.run(sys.executable, "-c", FETCH, *cluster.place, env=environment)).stdout
    assert (PATCH in file, OLD in file) == (True, False)
    [saved] = map(ReleaseDirectory, laptop.path("/run/cache/kairos/rebuilds").iterdir())
    assert all(map(saved.is_intact, saved.listed))
    assert {name.partition("/")[2].replace("arm64", "amd64").replace("k3s-amd64", "k3s") for name in saved.listed} == {
        "k3s",
        "k3s-airgap-images-amd64.tar.zst",
        "image-shop.tar",
    }

    backup = await cluster.back_up()
    shutil.rmtree(worker.machine.path(SOURCE))  # it was a USB stick
    await master.machine.power_off()
    spare = Agent(await lab.add("spare"))
    spare.configure(cluster.network.cloud_config(sections={"k3s": {"install": {"url": "file:///mirror"}}}))
    await spare.start()
    await asyncio.sleep(60)
    await cluster.kairos("restore", backup, "--to", "spare", "--yes")
    assert imported(spare) == {f"images of {PATCH}", "shop"}


def test_the_outside_copy_and_a_worker_have_the_release_for_a_lost_master():
    run(lost_master, seed=1)


async def with_internet(lab):
    cluster = await start(lab)
    await add(cluster, can_download=True)
    await cluster.kairos(*stick(cluster, PATCH, has_images=False))
    await cluster.mirror(*cluster.place)
    assert copied(cluster) == []
    assert "fleet-release" not in await cluster.kairos("ledger", "get")


def test_a_cluster_with_internet_keeps_nothing():
    run(with_internet, seed=1)
