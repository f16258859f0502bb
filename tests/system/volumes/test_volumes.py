"""Backups of volumes with real agents, real restic and the fake k3s, and with faults of all kinds."""

import asyncio
import json
import os
import re
import shutil
import signal
import stat

import pytest

from kairos_testing.agents import until
from kairos_testing.fleets import LabFleet
from kairos_testing.kubernetes.kubectl import eventually
from kairos_testing.lab import Lab, LabError
from kairos_testing.volumes import add_fake_volume, fake_kubectl, fetch_restic

pytestmark = [pytest.mark.system, pytest.mark.timeout(900)]

TIMEOUT = 150.0
DATA, STATE = "/var/lib/rancher/data", "/var/lib/kairos/volumes"
SECRET = "a line that no holder may read"


class Cluster(LabFleet):
    """`nodes[0]` is the master. Each volume is the claim `default/NAME`, in the directory `DATA/NAME`."""

    @classmethod
    async def form(cls, lab, count, **settings):
        cluster = await cls.create(lab)
        cluster.settings = {"restic": str(await asyncio.to_thread(fetch_restic)), **settings}
        for number in range(count):
            await cluster.join(f"node-{number + 1}")
        await cluster.until_ready()
        return cluster

    async def join(self, name):
        agent = await self.add(name, volumes=self.settings)
        await agent.start()
        return agent

    async def until_ready(self):
        names = {agent.name for agent in self.nodes}

        def holds(seen):
            ready = [{m["name"] for m in each["machines"] if m["alive"] and m["engine"] == "ready"} for each in seen]
            return all(names <= each for each in ready)

        await until([*self.nodes, self.laptop], holds, TIMEOUT, "all nodes are ready")

    async def lose(self, agent):
        await agent.machine.power_off()
        self.nodes.remove(agent)

        def holds(seen):
            return not any(m["alive"] for each in seen for m in each["machines"] if m["name"] == agent.name)

        await until([*self.nodes, self.laptop], holds, TIMEOUT, f"the loss of {agent.name} is noticed")

    async def bring_back(self, agent):
        await agent.machine.power_on()
        await agent.start()
        self.nodes.append(agent)
        await self.until_ready()

    async def kubectl(self, *arguments):
        return await fake_kubectl(self.nodes[0].machine, *arguments)

    async def add_volume(self, name, agent, text=SECRET):
        directory_of(agent, name).mkdir(parents=True)
        (directory_of(agent, name) / "file").write_text(text)
        await add_fake_volume(self.nodes[0].machine, name, agent.name, f"{DATA}/{name}")
        await self.until_row(name, lambda row: row["node"] == agent.name and row["state"] != "stranded")
        return directory_of(agent, name)

    async def back_up(self, name):
        """Return the new backup, as `kairos volume list` describes it."""
        found = re.search(r"Backup (\w+)", await self.kairos("volume", "backup", name))[1]
        return next(each for each in await self.backups(name) if each["id"] == found)

    async def backups(self, name):
        return await self.listed(name)

    async def listed(self, *claim):
        """Return the rows of `kairos volume list`, without its warning about a machine that has just died."""
        done = await self.laptop.machine.run("kairos", "volume", "list", *claim, "--json", timeout=TIMEOUT)
        return json.loads(done.stdout)

    async def restore(self, *arguments, code=0):
        return await self.kairos("volume", "restore", *arguments, "--yes", code=code)

    async def roll_back(self, *arguments, code=0):
        return await self.restore(*arguments, "--replace-existing", code=code)

    async def follow(self, said, start):
        """Run the command of some advice that has the words `start` before it."""
        return await self.kairos(*re.search(f"{start}.*?: kairos (.*)", said)[1].split(), "--yes")

    async def until_row(self, name, holds):
        async def check():
            rows = await self.listed()
            if not any(row["claim"] == f"default/{name}" and holds(row) for row in rows):
                raise LabError(f"{name} is not as expected: {rows}")

        await eventually(check, TIMEOUT)

    async def until_problem(self, name, words):
        await self.until_row(name, lambda row: row["problem"] and words in row["problem"]["reason"])


def directory_of(agent, name):
    return agent.machine.path(f"{DATA}/{name}")


def held_files(agent):
    return list(agent.machine.path(f"{STATE}/holder/files").glob("*"))


def damage(path):
    path.write_bytes(bytes(path.stat().st_size))


def metadata_of(top):
    def describe(path):
        found, names = path.lstat(), os.listxattr(path, follow_symlinks=False)
        attributes = {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
        return found.st_uid, found.st_gid, stat.filemode(found.st_mode), found.st_mtime_ns, attributes

    return {name: describe(top / name) for name in (".", *os.listdir(top))}


async def wait_for(holds, what):
    async def check():
        if not holds():
            raise LabError(f"still waiting until {what}")

    await eventually(check, TIMEOUT)


@pytest.mark.smoke("volumes")
async def test_a_volume_comes_back_from_a_machine_that_cannot_read_it(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2)
    holder, owner = cluster.nodes
    volume, outside = await cluster.add_volume("db", owner), directory_of(owner, "outside")
    outside.mkdir()
    (outside / "file").write_text("outside")
    (volume / "link").symlink_to(f"{DATA}/outside")
    (volume / "sub").mkdir()
    (volume / "sub/file").write_text("inside")
    with (volume / "sparse").open("wb") as file:
        file.truncate(20_000_000)
    for path, mode in ((volume, 0o2750), (volume / "file", 0o604)):
        os.chown(path, *((-1, -1) if lab.rootless else (1234, 5678)))
        path.chmod(mode)
        os.setxattr(path, "user.colour", b"blue")
    before = metadata_of(volume)

    backup = await cluster.back_up("db")
    assert (backup["holders"], backup["live"]) == ([holder.name], "")
    assert backup["size"] == 20_000_000 + len(SECRET) + len("inside")
    assert held_files(holder)
    assert not [path for path in held_files(holder) if re.search(f"{SECRET}|sparse".encode(), path.read_bytes())]
    await cluster.until_row("db", lambda row: row["state"] == "ok")  # so no cluster needs `volume enable`

    stored = {path: path.stat().st_ino for path in held_files(holder)}
    again = await cluster.back_up("db")
    assert {path: path.stat().st_ino for path in held_files(holder)} == stored, "an unchanged volume has new files"
    assert again["time"] > backup["time"]
    assert (again["size"], again["kind"]) == (backup["size"], "consistent")

    (volume / "file").write_text("newer")
    shutil.rmtree(volume / "sub")
    (volume / "sub").symlink_to(f"{DATA}/outside")
    refusal = await cluster.restore("db", code=1)
    assert "has data that the backup lacks: the file file" in refusal
    assert (volume / "file").read_text() == "newer"
    replaced = re.search("until you delete it: (.*)", await cluster.follow(refusal, "To go on without"))[1]
    assert metadata_of(volume) == before
    assert [(volume / name).read_text() for name in ("file", "sub/file")] == [SECRET, "inside"]
    assert (volume / "sparse").stat().st_blocks < 100
    assert [path.read_text() for path in outside.iterdir()] == ["outside"]
    assert owner.machine.path(f"{replaced}/file").read_text() == "newer"


@pytest.mark.thorough
@pytest.mark.remedy("kairos volume enable", "kubectl annotate")
async def test_disabled_backups_resume_after_a_question_and_the_status_names_each_unprotected_volume(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 2, interval=10, quota_mb=2)
    master, worker = cluster.nodes
    await cluster.kairos("volume", "disable")
    for name in ("db", "cache", "large"):
        await cluster.add_volume(name, worker)
    (directory_of(worker, "large") / "file").write_bytes(os.urandom(3_000_000))
    await cluster.kubectl("annotate", "pvc", "cache", "kairos.io/backup=no")
    await add_fake_volume(master.machine, "cloud", worker.name, "", local=None, csi={"driver": "example.com"})
    await cluster.until_problem("db", "backups of volumes are off")
    await asyncio.sleep(11)
    assert not held_files(master)
    assert "nothing was changed" in await answer(cluster, "n", "volume enable")

    await cluster.kairos("volume", "enable", "--yes")
    await cluster.until_problem("large", "too large")
    await cluster.until_row("db", lambda row: row["backup"])
    first = (await cluster.backups("db"))[0]
    await cluster.until_row("db", lambda row: row["backup"]["time"] > first["time"])
    assert await cluster.backups("cache") == []
    await check_named(master, {"large": "too large", "cloud": "CSI driver example.com"})

    await cluster.kubectl("annotate", "pvc", "large", "kairos.io/backup=no")
    await cluster.until_row("large", lambda row: not row["problem"])
    await cluster.lose(worker)
    await cluster.add_volume("alone", master)
    await cluster.until_problem("alone", f"only on its own machine, because {worker.name} is offline")
    assert (await cluster.backups("alone"))[0]["holders"] == [master.name]


async def answer(cluster, reply, words):
    script = f"yes {reply} | KAIROS_OPERATOR_KEY=/etc/kairos/operator.key kairos {words}"
    done = await cluster.laptop.machine.run("sh", "-c", script, check=False, timeout=TIMEOUT)
    return done.stdout + done.stderr


async def check_named(agent, reasons):
    """Wait until the status, the doctor and the metrics name each of these volumes, with its reason."""

    async def check():
        reader, writer = await asyncio.open_unix_connection(agent.machine.path("/run/kairos/api.sock"))
        writer.write(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        metrics = (await reader.read()).decode()
        writer.close()
        status = await agent.machine.run("kairos", "status", "--verbose", check=False)
        doctor = await agent.machine.run("kairos", "doctor", check=False)
        for name, reason in reasons.items():
            if f"default/{name}" not in status.stdout:
                raise LabError(f"the status lacks {name}: {status.stdout}")
            for text in (" ".join(doctor.stdout.split()), metrics):
                if not re.search(f"default/{name} has no backup.*{reason}", text):
                    raise LabError(f"{name} is not explained: {text}")

    await eventually(check, TIMEOUT)


@pytest.mark.thorough
@pytest.mark.remedy("kairos volume backup")
async def test_backups_survive_full_disks_and_bad_holders(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 3, quota_mb=5)
    master, owner, other = cluster.nodes
    volume = await cluster.add_volume("db", owner)

    async def fill(agent, directory):
        await agent.machine.run("mkdir", "-p", directory)
        await agent.machine.run("mount", "-t", "tmpfs", "-o", "size=4k", "full", directory)
        agent.machine.path(f"{directory}/ballast").write_bytes(bytes(4096))

    await fill(owner, f"{STATE}/owner")
    assert re.search("almost full|No space left", await cluster.kairos("volume", "backup", "db", code=1))
    await owner.machine.run("umount", f"{STATE}/owner")
    await fill(other, f"{STATE}/holder")
    assert re.search("A copy is missing. node-3: .*disk", await cluster.kairos("volume", "backup", "db"))
    await other.machine.run("umount", f"{STATE}/holder")
    first = await cluster.back_up("db")
    assert first["holders"] == [master.name, other.name]

    await fill(other, DATA)
    assert re.search("is unchanged.* no room", await cluster.restore("db", "--to", other.name, code=1))
    await other.machine.run("umount", DATA)

    await cluster.lose(other)
    (volume / "file").write_text("second")
    assert "A copy is missing" in await cluster.kairos("volume", "backup", "db")
    await cluster.until_problem("db", "Only one other machine is online")
    await cluster.bring_back(other)

    (volume / "file").write_bytes(os.urandom(6_000_000))
    assert "p2p.volumes.quota_mb" in await cluster.kairos("volume", "backup", "db", code=1)
    await cluster.until_problem("db", "p2p.volumes.quota_mb")

    for path in held_files(master):  # it still lists the backups, and sends wrong bytes
        damage(path)
    await cluster.roll_back("db", first["id"])
    assert (volume / "file").read_text() == SECRET

    (volume / "file").write_text("third")
    for path in held_files(other):
        damage(path)
    assert re.search("is unchanged.* does not match", await cluster.roll_back("db", first["id"], code=1))
    assert (volume / "file").read_text() == "third"
    assert not list(volume.parent.glob(".kairos-*"))
    await eventually(lambda: cluster.back_up("db"), TIMEOUT)  # it starts a new repository
    await cluster.until_row("db", lambda row: not row["problem"])
    await cluster.restore("db")
    assert (volume / "file").read_text() == "third"


@pytest.mark.thorough
@pytest.mark.remedy("kairos volume export")  # a workaround: the finding stays
async def test_a_single_machine_keeps_old_backups_through_a_prune_and_a_deleted_claim(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 1)
    [node] = cluster.nodes
    volume = await cluster.add_volume("db", node)
    first = await cluster.back_up("db")
    assert first["holders"] == [node.name]
    await cluster.until_problem("db", "only on its own machine")
    assert first["id"] in await cluster.kairos("volume", "export", "/run/tmp/export")

    def listed_packs():
        [history] = node.machine.path(f"{STATE}/owner").glob("*/history.json")
        digest = json.loads(json.loads(history.read_text())["last"]["text"])["files"][0]
        return set(re.findall(r"data/\w+", node.machine.path(f"{STATE}/holder/files/{digest}").read_text()))

    packs = listed_packs()
    (volume / "file").write_bytes(large := os.urandom(34_000_000))
    await cluster.back_up("db")
    pruned = await cluster.back_up("db")
    assert packs.isdisjoint(listed_packs()), "the node has deleted all data of the first backup"
    await cluster.restore("db", pruned["id"])
    assert (volume / "file").read_bytes() == large

    await cluster.kubectl("delete", "pvc", "db")
    await cluster.kubectl("delete", "pv", "db")
    await cluster.until_row("db", lambda row: row["state"] == "claim deleted")
    assert "create it again" in await cluster.restore("db", code=1)
    shutil.rmtree(volume)
    await cluster.add_volume("db", node, "empty")
    assert "from an earlier claim" in await cluster.restore("db", code=1)
    await node.machine.run("mount", "-t", "tmpfs", "disk", f"{DATA}/db")
    (volume / "file").write_text("on its own disk")
    replaced = re.search("until you delete it: (.*)", await cluster.roll_back("db", first["id"]))[1]
    assert (volume / "file").read_text() == SECRET
    assert node.machine.path(f"{replaced}/file").read_text() == "on its own disk"

    assert (await cluster.back_up("db"))["size"] == len(SECRET)
    await node.machine.run("umount", f"{DATA}/db")
    (volume / "file").unlink()
    assert f"no longer mounted at {DATA}/db" in await cluster.kairos("volume", "backup", "db", code=1)
    await cluster.until_problem("db", "no longer mounted")
    await cluster.until_row("db", lambda row: row["problem"]["commands"][-1] == "kairos volume restore default/db")
    await cluster.restore("db")
    assert (await cluster.back_up("db"))["size"] == len(SECRET)

    await cluster.kairos("volume", "forget", "db", "--yes")
    await wait_for(lambda: not list(node.machine.path(f"{STATE}/holder/records").iterdir()), "all is forgotten")
    assert [await cluster.back_up("db")] == await cluster.backups("db")


@pytest.mark.thorough
async def test_a_pod_thaws_when_its_agent_hangs_or_is_killed(forks) -> None:
    async with Lab(forks=forks, containers=True) as lab:
        cluster = await Cluster.form(lab, 1, freeze_limit=3)
        [node] = cluster.nodes
        volume = await cluster.add_volume("db", node)
        with (volume / "slow").open("wb") as file:
            file.truncate(200_000_000)  # reading it gives this test time to see the freeze
        is_v1 = node.machine.path("/sys/fs/cgroup/freezer").exists()
        group = f"/sys/fs/cgroup/{'freezer/' * is_v1}kubepods/pod{'0' * 32}"
        state = node.machine.path(f"{group}/{'freezer.state' if is_v1 else 'cgroup.freeze'}")
        script = f"mkdir -p {group}; echo 0 >{group}/cgroup.procs; mount --bind {DATA}/db /opt"
        await node.machine.start("unshare", "-m", "sh", "-ec", f"{script}; while sleep .05; do touch /opt/slow; done")
        await wait_for(state.exists, "the pod runs")

        async def until_frozen(wanted):
            async with asyncio.timeout(TIMEOUT):
                while (state.read_text().strip() in ("FROZEN", "1")) is not wanted:  # noqa: ASYNC110
                    await asyncio.sleep(0.005)

        backup, pid = asyncio.create_task(cluster.back_up("db")), await node.process.pid()
        await until_frozen(True)
        os.kill(pid, signal.SIGSTOP)
        await until_frozen(False)
        os.kill(pid, signal.SIGCONT)
        assert "freeze_limit" in (await backup)["live"]
        await cluster.until_problem("db", "may be inconsistent")

        await node.stop()
        node.configure(cluster.network.cloud_config(role="master", volumes=cluster.settings | {"freeze_limit": 600}))
        await node.start()
        await cluster.until_ready()
        backup = asyncio.create_task(cluster.kairos("volume", "backup", "db"))
        await until_frozen(True)
        await node.stop(signal.SIGKILL)
        await until_frozen(False)
        backup.cancel()
        await node.start()  # it repeats the order
        await cluster.until_row("db", lambda row: row["backup"]["frozen_ms"] and not row["backup"]["live"])


@pytest.mark.thorough
@pytest.mark.remedy("kairos volume restore")
async def test_each_command_that_gives_up_a_machine_brings_its_volumes_back(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 4)
    master, returning, removed, last = cluster.nodes
    for name, agent in (("a", returning), ("b", removed), ("c", master)):
        await cluster.add_volume(name, agent, name)
        await cluster.back_up(name)

    await cluster.lose(returning)
    await cluster.restore("a", "--to", removed.name)
    (directory_of(removed, "a") / "file").write_text("newer")
    newer = await cluster.back_up("a")
    await cluster.bring_back(returning)
    await wait_for(lambda: not list(returning.machine.path(f"{STATE}/owner").iterdir()), "it gives up the volume")
    await cluster.until_row("a", lambda row: (row["node"], row["backup"]["id"]) == (removed.name, newer["id"]))
    assert (directory_of(returning, "a") / "file").read_text() == "a"

    await cluster.lose(removed)
    successor = await cluster.join("node-5")
    await cluster.until_ready()
    said = await cluster.kairos("node", "replace", removed.name, "--with", successor.name, "--yes", "--timeout", "150s")
    for name, text in (("a", "newer"), ("b", "b")):
        assert f"The newest backup of default/{name} is " in said
        assert f"default/{name} is stranded" in said
        assert (directory_of(successor, name) / "file").read_text() == text

    await successor.machine.power_off()
    cluster.nodes.remove(successor)
    await cluster.until_problem("b", "is offline")
    said = await cluster.kairos("node", "remove", removed.name, "--yes", "--timeout", "150s")
    for name, text in (("a", "newer"), ("b", "b")):
        target = re.search(rf"default/{name} is restored on (\S+)\.", said)[1]
        [agent] = [each for each in cluster.nodes if each.name == target]
        assert (directory_of(agent, name) / "file").read_text() == text

    await cluster.kairos("backup", "create")
    await wait_for_copies(cluster)
    await cluster.lose(master)
    said = await answer(cluster, "y", f"restore --to {last.name}")
    assert "default/c is stranded" in said
    files = [directory_of(each, "c") / "file" for each in cluster.nodes]
    assert [file.read_text() for file in files if file.exists()] == ["c"], said


async def wait_for_copies(cluster):
    async def check():
        if len(json.loads(await cluster.kairos("backup", "list", "--json"))[0]["copies"]) < 2:
            raise LabError("the backup of the cluster has no copy yet")

    await eventually(check, TIMEOUT)


@pytest.mark.thorough
async def test_the_work_continues_after_a_command_with_no_wait(lab: Lab) -> None:
    cluster = await Cluster.form(lab, 3)
    master, owner, target = cluster.nodes
    volume = await cluster.add_volume("db", owner)
    first = await cluster.back_up("db")
    assert "is ordered" in await cluster.kairos("volume", "backup", "db", "--no-wait")
    await cluster.until_row("db", lambda row: row["backup"]["id"] != first["id"])

    (volume / "file").write_text("newer")
    await cluster.restore("db", "--no-wait")
    await cluster.until_row("db", lambda row: "has data that the backup lacks" in row["failure"])
    assert "The last restore or move of default/db has changed nothing" in await cluster.kairos("volume", "list")

    await cluster.kairos("volume", "move", "db", target.name, "-y", "--no-wait")
    await cluster.until_row("db", lambda row: (row["node"], row["failure"], row["state"]) == (target.name, "", "ok"))
    assert (directory_of(target, "db") / "file").read_text() == "newer"

    assert "is requested" in await cluster.kairos("node", "remove", owner.name, "-y", "--no-wait")
    assert "is removed" in await cluster.kairos("node", "remove", owner.name, "--timeout=150s")
    cluster.nodes.remove(owner)

    await cluster.kairos("rotate", "-y", "--no-wait")
    assert "The masters are starting" in await cluster.kairos("cluster", "move-master", target.name, "-y", "--no-wait")
    assert f"runs on {target.name}" in await cluster.kairos("cluster", "move-master", target.name, "--timeout=3m")
    assert "The rollout is complete" in await cluster.kairos("restart", "--timeout", "3m", master.name, "-y")
