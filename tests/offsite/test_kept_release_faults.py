"""A cluster without internet keeps its release for several CPUs, and despite faults. In virtual time."""

import asyncio
import hashlib
import os
import shutil
import sys

import pytest
from kairos_fleet.definition.kept_release import CHECK_PAUSE, RETRY

from kairos_sdk.engine.release_directory import ReleaseDirectory
from kairos_testing.agents import CONFIG, Agent, until
from kairos_testing.fleets import KEY_FILE
from kairos_testing.lifecycle.conditions.offline import SOURCE, OfflineK3s
from kairos_testing.lifecycle.fake_k3s import FakeK3s
from tests.offsite.mirrored import FETCH
from tests.offsite.test_kept_release import LATEST, OLD, PATCH, add, imported, start
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

APPROVE = """
import asyncio, sys, types
from pathlib import Path
from kairos_deploy.kept_release import approve_files
asyncio.run(approve_files(types.SimpleNamespace(api=None), "kairos", {"arm64": [*Path(sys.argv[1]).glob("*arm64*")]}))
"""
"""What `kairos deploy` does after it has copied k3s to a machine with a new kind of CPU."""


def release(version, directory):
    """Write a release whose files for arm64 differ from those for amd64."""
    OfflineK3s().release(version, directory)
    lines = []
    for file in directory.glob("k3s*arm64*"):
        file.write_bytes(file.read_bytes() + b"# arm64\n")
        lines.append(f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n")
    (directory / "sha256sum-arm64.txt").write_text("".join(lines))


async def boot(cluster, prepare, **install):
    node = Agent(await cluster.lab.add(f"node-{len(cluster.lab.machines)}"))
    prepare(node.machine)
    install |= {"version": OLD, "url": "file:///mirror"}
    node.configure(cluster.network.cloud_config(sections={"k3s": {"install": install}}))
    await node.start()
    cluster.nodes.append(node)
    return node


async def until_ready(node):
    await until([node], lambda seen: seen[0]["me"]["engine"] == "ready", 120, "Kubernetes is ready")


async def join(cluster, prepare, **install):
    node = await boot(cluster, prepare, **install)
    await until_ready(node)
    return node


async def add_arm(cluster):
    return await join(cluster, lambda machine: machine.set_cpu("aarch64"))


async def deploy_arm(cluster, version):
    def prepare(machine):
        machine.set_cpu("aarch64")
        release(version, machine.path(SOURCE))

    node = await join(cluster, prepare, source=SOURCE)
    release(version, cluster.laptop.machine.path("/media/given"))
    await cluster.laptop.machine.run(sys.executable, "-c", APPROVE, "/media/given", env=cluster.environment)
    await asyncio.sleep(30)
    return node


async def upgrade(cluster, version):
    release(version, cluster.laptop.machine.path(f"/media/{version}"))
    await cluster.kairos("upgrade", "kubernetes", "--from", f"/media/{version}", "--yes")


def has_arm_release(node, version):
    program = node.machine.path("/usr/local/bin/k3s").read_text()
    return version in program and program.endswith("# arm64\n") and f"images of {version}\n# arm64" in imported(node)


async def new_cpu_after_an_upgrade(lab):
    cluster = await start(lab)
    await add(cluster, is_given=True)
    await upgrade(cluster, PATCH)
    first = await deploy_arm(cluster, PATCH)
    await first.machine.power_off()  # so only the master has its files
    assert has_arm_release(await add_arm(cluster), PATCH)


def test_only_the_first_machine_with_a_cpu_that_the_last_upgrade_lacked_needs_files():
    run(new_cpu_after_an_upgrade, seed=1)


async def two_cpus(lab):
    cluster = await start(lab)
    cluster.laptop.configure(cluster.laptop.machine.path(CONFIG).read_text() + "    url: file:///mirror\n")
    master = await add(cluster, is_given=True)
    workers = [await deploy_arm(cluster, OLD), await add_arm(cluster)]
    assert all(has_arm_release(each, OLD) for each in workers)
    await upgrade(cluster, LATEST)
    assert all(has_arm_release(each, LATEST) for each in workers)
    assert f"images of {LATEST}" in imported(master)
    await cluster.mirror(*cluster.place)

    for each in (*cluster.nodes, cluster.laptop):
        await each.machine.power_off()
    cluster.laptop = Agent(await lab.add("new-laptop"))
    laptop = cluster.laptop.machine
    laptop.path(KEY_FILE).write_text(cluster.network.operator_key)
    file = (await laptop.run(sys.executable, "-c", FETCH, *cluster.place, env=cluster.environment)).stdout
    cluster.laptop.configure(file)
    await cluster.start_bridge()
    [saved] = laptop.path("/root/.cache/kairos/rebuilds").iterdir()
    assert {f"{LATEST}/k3s", f"{LATEST}/k3s-arm64"} <= set(ReleaseDirectory(saved).listed)

    master, later = cluster.nodes = [Agent(await lab.add(name)) for name in ("new-master", "new-worker")]
    master.machine.set_cpu("aarch64")
    shutil.copytree(saved / LATEST, master.machine.path(SOURCE))
    master.configure(f"{file}    source: {SOURCE}\n")
    await master.start()
    await until_ready(master)
    await cluster.kairos("restore", *cluster.place, "--yes")
    later.configure(file)
    await later.start()
    await until_ready(later)
    assert has_arm_release(master, LATEST)
    assert imported(later) == {f"images of {LATEST}", "shop"}


@pytest.mark.thorough
def test_two_cpus_get_their_own_files_through_an_upgrade_and_a_rebuild():
    run(two_cpus, seed=1)


def stored_file(node, content):
    [file] = (
        each for each in node.machine.path("/var/lib/kairos").glob("fleet/*/blobs/*") if each.read_bytes() == content
    )
    return file


async def damaged_files(lab):
    cluster = await start(lab)
    master = await add(cluster, is_given=True)
    await asyncio.sleep(10)
    stored_file(master, b"shop").write_bytes(b"ship")
    assert imported(await add(cluster)) == {f"images of {OLD}", "shop"}

    original = master.machine.path(f"{SOURCE}/image-shop.tar")
    before = original.stat()
    original.write_bytes(b"chop")
    os.utime(original, ns=(before.st_atime_ns, before.st_mtime_ns))
    await lab.skip(CHECK_PAUSE)
    await cluster.nodes.pop().machine.power_off()
    stored_file(master, f"images of {OLD}\n".encode()).unlink()
    has_k3s = await join(cluster, lambda machine: FakeK3s().release(OLD, machine.path("/usr/local/bin")))
    assert imported(has_k3s) == {f"images of {OLD}", "shop"}


def test_a_damaged_copy_is_repaired_for_a_new_machine_and_a_damaged_original_does_not_spread():
    run(damaged_files, seed=1)


async def full_disk_and_no_holder(lab):
    cluster = await start(lab)
    master = await add(cluster, is_given=True)
    await asyncio.sleep(10)
    [store] = master.machine.path("/var/lib/kairos").glob("fleet/*/blobs")
    disk = master.machine.file_system("/var/lib/kairos/fleet")
    await master.stop()
    shutil.rmtree(store)
    await disk.fill()

    worker = await boot(cluster, lambda machine: None)
    await asyncio.sleep(20)
    await master.start()
    await asyncio.sleep(40)
    assert (await worker.status())["me"]["engine"] != "ready"
    has_k3s = await join(cluster, lambda machine: FakeK3s().release(OLD, machine.path("/usr/local/bin")))
    assert imported(has_k3s) == set()
    await disk.free()
    await lab.skip(RETRY)
    await until_ready(worker)
    await lab.skip(RETRY)  # its attempt may have come just before that of the master
    await asyncio.sleep(10)
    assert imported(worker) == imported(has_k3s) == {f"images of {OLD}", "shop"}


@pytest.mark.thorough
def test_a_new_machine_waits_while_the_only_holder_is_off_and_then_has_a_full_disk():
    run(full_disk_and_no_holder, seed=1)


async def holder_that_has_never_had_room(lab):
    cluster = await start(lab)
    master = Agent(await lab.add("master"))
    await OfflineK3s().install(master.machine, OLD)
    master.configure(cluster.network.cloud_config(sections={"k3s": {"install": {"version": OLD, "source": SOURCE}}}))
    disk = master.machine.file_system("/var/lib/kairos/fleet")
    await disk.fill()
    await master.start()
    cluster.nodes.append(master)
    await until_ready(master)

    has_k3s = await join(cluster, lambda machine: FakeK3s().release(OLD, machine.path("/usr/local/bin")))
    assert imported(has_k3s) == set()
    await disk.free()
    await lab.skip(RETRY)
    await asyncio.sleep(30)
    assert imported(has_k3s) == {f"images of {OLD}"}


@pytest.mark.thorough
def test_a_machine_with_its_own_k3s_gets_the_images_when_a_master_first_offers_them():
    run(holder_that_has_never_had_room, seed=1)
