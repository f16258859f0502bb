"""Going back deletes no object and no backup, in clusters of real agents with the fake k3s, in virtual time."""

import asyncio
import json

import pytest

from kairos_testing.agents import CONFIG
from tests.simulation.test_machine_files import MANIFEST, Cluster, files, read
from tests.virtual_runs import run

pytestmark = [pytest.mark.simulation, pytest.mark.timeout(600)]

DAY = 86400
NAS = "/var/lib/rancher/nas"  # on the disk, so that it survives a power cut


def manifest(*claims):
    return "---\n".join(f"kind: PersistentVolumeClaim\nmetadata: {{name: {name}}}\n" for name in claims)


async def claims(node):
    await asyncio.sleep(20)
    listed = await node.machine.run("k3s", "kubectl", "get", "--raw", "/api/v1/persistentvolumeclaims")
    return {each["metadata"]["name"]: each["metadata"]["uid"] for each in json.loads(listed.stdout)["items"]}


async def change_a_manifest(lab):
    cluster = await Cluster.form(lab, 1)
    master = cluster.master
    config = master.machine.path(CONFIG)
    config.write_text(
        f"{config.read_text()}\np2p.files: {json.dumps(files({MANIFEST: manifest('a')})['p2p']['files'])}\n"
    )
    await master.restart_agent()
    await cluster.until_ready()
    assert (await claims(master)).keys() == {"a"}

    plan = await cluster.apply(files({MANIFEST: manifest("b")}), "--dry-run")
    assert f"deletes 1 object that the new {MANIFEST} lacks: PersistentVolumeClaim a." in plan
    assert "take a backup" in plan
    await cluster.apply(files({MANIFEST: manifest("a", "b")}))
    await cluster.apply(files({MANIFEST: manifest("a", "b", "c")}))
    before = await claims(master)
    assert before.keys() == {"a", "b", "c"}

    assert "keeps PersistentVolumeClaim c" in await cluster.kairos("rollout", "undo", "--yes")
    assert await claims(master) == before

    await cluster.apply({"k3s": {"args": ["--kubelet-arg=max-pods=200"]}})
    failing = files({MANIFEST: manifest("d")}) | {"k3s": {"args": ["--no-such-flag"]}}
    assert 'k3s.args: ["--kubelet-arg=max-pods=200", "--no-such-flag"]' in await cluster.apply(failing, code=1)
    assert "has gone back" in await cluster.apply(failing, "--unset", "k3s.args", code=1)
    assert await claims(master) == before

    assert "its objects stay" in await cluster.kairos("apply", "--unset", "p2p.files", "--yes")
    await master.power_off()
    await master.power_on()
    await cluster.until_ready()
    assert read(master, MANIFEST) == manifest("a")
    assert await claims(master) == before

    assert "lacks: PersistentVolumeClaim b." in await cluster.apply(files({MANIFEST: manifest("a", "c")}))
    assert await claims(master) == {name: before[name] for name in "ac"}


def test_a_manifest_loses_objects_only_by_a_plan_that_names_them():
    run(change_a_manifest)


async def start_a_master_with_an_older_text(lab):
    cluster = await Cluster.form(lab, 3)
    await cluster.apply(files({MANIFEST: manifest("a")}), "--role=master")
    await cluster.kairos("cluster", "grow", "--masters=3", "--yes")
    await cluster.until_ready()
    behind, ahead = cluster.workers
    await cluster.apply(files({MANIFEST: manifest("a", "b")}), "--node", ahead.name)
    before = await claims(ahead)
    assert before.keys() == {"a", "b"}

    await behind.power_off()
    await behind.power_on()
    await cluster.until_ready()
    assert read(behind, MANIFEST) == manifest("a")
    assert await claims(ahead) == before


def test_a_master_that_starts_with_an_older_manifest_deletes_nothing():
    run(start_a_master_with_an_older_text)


async def change_the_retention(lab):
    cluster = await Cluster.form(lab, 1)

    async def backups():
        listing = json.loads(await cluster.kairos("backup", "list", "--json"))
        return {each["id"] for each in listing if each["copies"]}

    config = cluster.master.machine.path(CONFIG)
    config.write_text(f"{config.read_text()}\np2p.retention: {{hourly: 1, daily: 1, weekly: 0}}\n")
    await cluster.apply({"p2p": {"retention": {"daily": 90}}})
    for _ in range(3):
        await lab.pass_time(DAY, jump=DAY)
        await asyncio.sleep(70)
    before = await backups()
    assert len(before) >= 4

    assert "p2p.retention.daily stays" in await cluster.kairos("rollout", "undo", "--yes")
    assert "The reset keeps p2p.retention.daily" in await cluster.kairos("apply", "--reset", "--yes")
    assert "p2p.retention.daily: 90" in await cluster.kairos("apply")

    before = await backups()
    plan = await cluster.kairos("apply", "--unset", "p2p.retention", "--yes")
    assert f"That deletes {len(before) - 1} of the cluster's {len(before)} backups" in plan
    await cluster.kairos("backup", "create")
    assert not before & await backups()


def test_the_retention_goes_down_only_by_a_plan_that_counts_the_backups():
    run(change_the_retention)


async def start_the_writer_from_an_old_disk(lab):
    cluster = await Cluster.form(lab, 1)
    master = cluster.master
    config = master.machine.path(CONFIG)
    config.write_text(f"{config.read_text()}\np2p.retention: {{daily: 1, weekly: 0}}\n")
    master.machine.path(NAS).mkdir(parents=True)
    await cluster.kairos("backup", "mirror", NAS, "--node", master.name, "--config", CONFIG, "--yes")
    state = master.machine.directory / "disk/var/lib/kairos"
    older = [state / "kairos-apply.yaml", *state.glob("fleet/*/highest-retention.json")]
    saved = {file: file.read_bytes() for file in older}

    async def copied_after_a_day():
        await lab.pass_time(DAY, jump=DAY)
        await asyncio.sleep(70)
        return set(master.machine.path(NAS).glob("**/datastore/*.age"))

    await cluster.apply({"p2p": {"retention": {"daily": 90}}})
    for _ in range(4):
        before = await copied_after_a_day()
    await master.power_off()
    for file, content in saved.items():
        file.write_bytes(content)
    await master.power_on()
    await cluster.until_ready()
    after = await copied_after_a_day()
    assert set(sorted(before)[-4:-1]) < after

    await cluster.apply({"p2p": {"retention": {"daily": 91}}})
    await cluster.apply({"p2p": {"retention": {"daily": 1}}})
    assert not set(sorted(before)[:-1]) & await copied_after_a_day()


def test_the_outside_copy_keeps_its_retention_until_the_user_lowers_it():
    run(start_the_writer_from_an_old_disk)


async def take_the_arguments_back(lab):
    cluster = await Cluster.form(lab, 1)
    flag = "--etcd-snapshot-retention=30"
    await cluster.kairos("backup", "create")
    earlier = json.loads(await cluster.kairos("backup", "list", "--json"))[0]["id"]
    await cluster.apply({"k3s": {"args": [flag, "--kubelet-arg=max-pods=200"]}})

    for command in (("rollout", "undo"), ("apply", "--reset"), ("restore", earlier, "--force")):
        assert flag in await cluster.kairos(*command, "--yes")
        await cluster.until_ready()
        applied = await cluster.kairos("apply")
        assert flag in applied
        assert "max-pods" not in applied

    assert "deletes its snapshots" in await cluster.kairos("apply", "--unset", "k3s.args", "--dry-run")
    assert "depend on the role" in await cluster.apply({"p2p": {"retention": {"daily": 90}}}, "--role=master", code=1)


def test_the_retention_of_k3s_goes_down_only_by_a_plan_that_names_it():
    run(take_the_arguments_back)
