"""A restore brings back the right data, and sets none aside unasked. Real agents and restic, and the fake k3s."""

import asyncio
import json
import os
import re
import shutil
import signal
import socket

import pytest

from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.volumes import add_fake_volume
from tests.system.volumes.test_volume_applications import workload
from tests.system.volumes.test_volumes import DATA, TIMEOUT, Cluster, directory_of, metadata_of, wait_for

pytestmark = [pytest.mark.system, pytest.mark.thorough, pytest.mark.timeout(900)]

CUSTOMERS = "a customer\n" * 50_000


async def new_disk(agent, name):
    """Mount a new ext4 file system at DATA, and return its image."""
    image = f"/var/lib/rancher/{name}.img"
    script = f"truncate -s 200M {image}; mkfs.ext4 -q {image}; mkdir -p {DATA}; mount -o loop {image} {DATA}"
    await agent.machine.run("sh", "-ec", script)
    return image


async def until_status(agent, *, is_well):
    async def check():
        summary = (await agent.status())["verdict"]
        if (summary["verdict"] == "ok") is not is_well:
            raise LabError(summary["message"])

    await eventually(check, TIMEOUT)


async def test_a_break_in_the_data_is_reported_until_the_operator_decides(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    master, owner = cluster.nodes
    await new_disk(owner, "first")
    volume = await cluster.add_volume("db", owner, CUSTOMERS)
    good = await cluster.back_up("db")

    await owner.machine.run("umount", DATA)
    await new_disk(owner, "second")
    volume.mkdir()
    (volume / "file").write_text(CUSTOMERS.upper())  # a new database of the same size
    assert "its disk or directory was replaced" in await cluster.kairos("volume", "backup", "db")
    await cluster.back_up("db")
    await owner.stop()
    await owner.start()
    await cluster.until_ready()
    await cluster.until_problem("db", "has a break in its data")
    await until_status(master, is_well=False)
    doubt = await cluster.roll_back("db", code=1)
    assert re.search(f"Before that, {good['id']} .*\n +The newest, ", doubt)
    assert "The replaced directory stays" in await cluster.restore("db", good["id"])
    assert (volume / "file").read_text() == CUSTOMERS
    await until_status(master, is_well=True)
    assert "break" not in await cluster.kairos("volume", "backup", "db")

    (volume / "file").write_text("cleaned up")
    assert "it has shrunk" in await cluster.kairos("volume", "backup", "db")
    assert "break" not in await cluster.kairos("volume", "backup", "db", "--accept")
    await until_status(master, is_well=True)
    await cluster.restore("db")

    taken = await cluster.backups("db")
    await cluster.kubectl("delete", "pvc", "db")
    await cluster.kubectl("delete", "pv", "db")
    await cluster.until_row("db", lambda row: row["state"] == "claim deleted")
    shutil.rmtree(volume)
    await cluster.add_volume("db", owner, "a new and empty database")
    assert "the claim was created again" in await cluster.kairos("volume", "backup", "db")
    assert len(await cluster.backups("db")) == len(taken) + 1, "the order for the earlier claim was carried out again"
    assert f"Before that, {taken[0]['id']}" in await cluster.restore("db", code=1)


async def test_an_incomplete_backup_fails_the_status_and_is_not_the_default(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    master, owner = cluster.nodes
    image = await new_disk(owner, "disk")
    volume = await cluster.add_volume("media", owner)
    await cluster.kubectl("annotate", "pvc", "media", "kairos.io/backup=live")
    (volume / "photos").mkdir()
    (volume / "photos/1.jpg").write_text("a photo")
    (volume / ".kairos-notes").write_text("a file of the user")
    complete = await cluster.back_up("media")

    await owner.machine.run("mount", "-t", "tmpfs", "more", f"{DATA}/media/photos")
    assert f"mounted at {DATA}/media/photos" in await cluster.kairos("volume", "backup", "media", code=1)
    script = f"umount -R {DATA}; debugfs -w -R 'clri /media/photos' {image}; mount -o loop {image} {DATA}"
    await owner.machine.run("sh", "-ec", script)
    assert "is incomplete" in await cluster.kairos("volume", "backup", "media", code=1)
    await cluster.until_problem("media", "has an incomplete backup")
    await until_status(master, is_well=False)
    assert "is incomplete" in await cluster.kairos("volume", "move", "media", master.name, "--yes", code=1)

    await cluster.lose(owner)
    doubt = await cluster.restore("media", code=1)
    assert f"Complete, {complete['id']}" in doubt
    await cluster.follow(doubt, r"Complete, .*\)")
    restored = directory_of(master, "media")
    assert [(restored / name).read_text() for name in ("photos/1.jpg", ".kairos-notes")] == [
        "a photo",
        "a file of the user",
    ]


async def test_newer_data_is_neither_left_behind_nor_set_aside_unasked(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 3)
    master, old, new = cluster.nodes
    volume = await cluster.add_volume("db", old, "orders")
    await cluster.back_up("db")

    before = (volume / "file").stat()
    (volume / "file").write_text("ORDERS")
    os.utime(volume / "file", ns=(before.st_atime_ns, before.st_mtime_ns))  # as after a write through mmap
    assert "has data that the backup lacks" in await cluster.restore("db", code=1)

    refusal = await cluster.restore("db", "--to", master.name, code=1)
    assert f"To take that data along: kairos volume move default/db {master.name}" in refusal

    shutil.copytree(volume, directory_of(new, "db"))  # its data disk goes into the other machine
    await cluster.lose(old)
    said = await cluster.kairos("node", "replace", old.name, "--with", new.name, "--yes", "--timeout", "150s", code=1)
    assert "with the files that were there" in await cluster.follow(said, "To use that data")
    assert (directory_of(new, "db") / "file").read_text() == "ORDERS"
    await cluster.until_row("db", lambda row: not row["problem"])
    assert (await cluster.back_up("db"))["size"] == len("ORDERS")


async def test_all_kinds_of_files_survive_moves_back_and_forth_and_a_copy(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    first, second = cluster.nodes
    volume = await cluster.add_volume("db", first)
    (volume / "lost+found").mkdir(0o700)
    (volume / os.fsdecode(b"caf\xe9 \n\x1b[2J")).write_text("an odd name")
    (volume / "becomes a file").mkdir()
    (volume / "becomes a file/inner").write_text("inner")
    os.link(volume / "file", volume / "hard link")
    os.mkfifo(volume / "pipe")
    (volume / "file").chmod(0o4711)
    before = metadata_of(volume)
    with socket.socket(socket.AF_UNIX) as listener:
        handle = os.open(volume / "lost+found", os.O_PATH)
        listener.bind(f"/proc/self/fd/{handle}/socket")
        os.close(handle)
    before["lost+found"] = metadata_of(volume)["lost+found"]

    await cluster.kairos("volume", "move", "db", second.name, "--yes")
    moved = directory_of(second, "db")
    assert metadata_of(moved) == before
    assert (moved / "file").samefile(moved / "hard link")
    shutil.rmtree(moved / "becomes a file")
    (moved / "becomes a file").write_text("a file")
    for target in (first, second):
        await cluster.kairos("volume", "move", "db", target.name, "--yes")
    assert (moved / "becomes a file").read_text() == "a file"

    oldest = (await cluster.backups("db"))[-1]["id"]
    refusal = await cluster.restore("db", oldest, "--into", "db", code=1)  # --into replaces no files unasked
    assert "has data that the backup lacks: the file becomes a file" in refusal
    directory_of(first, "look").mkdir()
    await add_fake_volume(first.machine, "look", first.name, f"{DATA}/look")
    await cluster.until_row("look", lambda row: row["node"] == first.name)
    await cluster.restore("db", oldest, "--into", "look")
    assert metadata_of(directory_of(first, "look")) == before
    assert (moved / "becomes a file").is_file()


async def test_a_pod_with_many_claims_gets_all_copies_and_takes_no_directory_of_another_volume(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 3)
    master, owner, other = cluster.nodes
    names = [f"part-{number}" for number in range(12)]
    for name in names:
        directory_of(owner, name).mkdir(parents=True)
        (directory_of(owner, name) / "file").write_text(name)
        await add_fake_volume(master.machine, name, owner.name, f"{DATA}/{name}")
    deployment = workload("many", "", names)
    master.machine.path("/run/tmp/many.json").write_text(json.dumps(deployment))
    await cluster.kubectl("create", "-f", "/run/tmp/many.json")
    await cluster.until_row(names[-1], lambda row: row["group"])
    for _ in range(2):
        printed = await cluster.kairos("volume", "backup", names[0])
        stored = re.findall(rf"Backup (\w+) .* is stored on {master.name}, {other.name}\.", printed)
        assert (len(stored), len(set(stored)), "missing" in printed) == (len(names), 1, False), printed

    await add_fake_volume(master.machine, "namesake", other.name, f"{DATA}/{names[-1]}")
    await cluster.until_row("namesake", lambda row: row["node"] == other.name)
    said = await cluster.kairos(
        "volume", "move", names[0], other.name, "--replace-existing", "--force", "--yes", code=1
    )
    assert "there the PersistentVolume namesake has" in said


COUNTER = """
import mmap, os, signal, sys, time
memory, number = mmap.mmap(os.open("/opt/file", os.O_RDWR), 0), 0
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
while True:
    memory[:8] = b"%08d" % (number := number + 1)
    time.sleep(0.02)
"""


async def test_no_write_through_mmap_is_lost(forks) -> None:
    async with Lab(forks=forks, containers=True) as lab:
        cluster = await Cluster.form(lab, 2)
        target, owner = cluster.nodes
        await new_disk(owner, "own")  # so that the target's syncfs does not reach it, as on separate machines
        file = await cluster.add_volume("db", owner, "0" * 8) / "file"
        is_v1 = owner.machine.path("/sys/fs/cgroup/freezer").exists()
        group = f"/sys/fs/cgroup/{'freezer/' * is_v1}kubepods/pod{'0' * 32}"
        script = f'mkdir -p {group}; echo 0 >{group}/cgroup.procs; mount --bind {DATA}/db /opt; exec python -c "$0"'

        async def start_pod():
            last = file.read_text()
            pod = await owner.machine.start("unshare", "-m", "sh", "-ec", script, COUNTER)
            await wait_for(lambda: file.read_text() != last, "the pod writes")
            return pod

        async def stop(pod):
            await pod.kill(signal.SIGTERM)
            return file.read_text()

        pod = await start_pod()
        await cluster.back_up("db")
        written = await stop(pod)
        await cluster.back_up("db")
        await cluster.restore("db")  # it would stop if the backup differed
        assert file.read_text() == written

        async def require_withdrawn():
            if "kairos.io/placeholder" not in await cluster.kubectl("get", "pv", "-o", "json"):
                raise LabError("the volume is still there")

        pod = await start_pod()
        move = asyncio.create_task(cluster.kairos("volume", "move", "db", target.name, "--yes"))
        await eventually(require_withdrawn, TIMEOUT)
        written = await stop(pod)  # the fake k3s has no kubelet that would
        await move
        assert (directory_of(target, "db") / "file").read_text() == written
