"""A cluster that has only a token backs up, restores and moves its volumes. The machines run in virtual time."""

import asyncio
import json
import shutil

import pytest
import yaml
from kairos_volumes import orders
from kairos_volumes.token_orders import sign_value, verified

from kairos_core import Identity
from kairos_testing.agents import CONFIG, Agent, Network, install_engine
from kairos_testing.fleets import LabFleet
from kairos_testing.virtual.programs import RESTIC
from kairos_testing.volumes import add_fake_volume
from plugins.volumes.tests.records import identity
from tests.virtual_runs import run

DATA = "/var/lib/rancher/db"
FIRST_BACKUP = 400
"""Seconds after which a new volume has its first backup."""


class Cluster(LabFleet):
    """The master is node-1, and the claim `db` begins on the last node."""

    @classmethod
    async def form(cls, lab, count, **of_master):
        install_engine(lab)
        cluster = cls(lab, Agent(await lab.add("laptop")), Network.new(1))
        await cluster.start_bridge()
        await cluster.add_nodes(count, **of_master)
        cluster.file_on(cluster.nodes[-1]).parent.mkdir(parents=True)
        cluster.file_on(cluster.nodes[-1]).write_text("first")
        cluster.nodes[0].machine.path("/run/tmp").mkdir(exist_ok=True)
        await add_fake_volume(cluster.nodes[0].machine, "db", cluster.nodes[-1].name, DATA)
        await asyncio.sleep(5)
        return cluster

    async def start_bridge(self, **p2p):
        self.laptop.configure(self.network.cloud_config(**p2p))
        self.laptop.process = await self.laptop.machine.start(
            "kairos", "bridge", "--config", CONFIG, env=self.environment
        )
        await asyncio.sleep(10)

    async def add_nodes(self, count, **of_master):
        for number in range(count):
            agent = await self.add(f"node-{number + 1}", volumes={"restic": RESTIC}, **({} if number else of_master))
            await agent.start()
        await self.wait_until_ready()

    async def add_operator_key(self):
        done = await self.laptop.machine.run("kairos", "operator", "create", env=self.environment)
        key = yaml.safe_load(done.stdout)["p2p"]
        await self.laptop.stop()
        await self.start_bridge(**key)
        for agent in reversed(self.nodes):
            config = yaml.safe_load(agent.machine.path(CONFIG).read_text())
            await agent.stop()
            agent.configure("#cloud-config\n" + yaml.safe_dump({"p2p": config["p2p"] | key}))
            await agent.start()
        await self.wait_until_ready()
        await asyncio.sleep(30)

    def file_on(self, agent):
        return agent.machine.path(f"{DATA}/file")

    async def volume(self):
        [row] = json.loads(await self.kairos("volume", "list", "--json"))
        return row


async def lose_a_disk(lab):
    cluster = await Cluster.form(lab, 3)
    master, other, owner = cluster.nodes
    await asyncio.sleep(FIRST_BACKUP)
    await owner.machine.power_off()
    await asyncio.sleep(60)
    await cluster.kairos("volume", "restore", "db", "--to", other.name, "--yes")
    assert cluster.file_on(other).read_text() == "first"

    cluster.file_on(other).write_text("second")
    await cluster.kairos("volume", "move", "db", master.name, "--yes")
    assert cluster.file_on(master).read_text() == "second"

    await cluster.kairos("volume", "backup", "db")
    await cluster.kairos("volume", "export", "/run/export")
    for repository in cluster.laptop.machine.path("/run/export/default/db").iterdir():
        await cluster.kairos("volume", "password", f"/run/export/default/db/{repository.name}")
    await cluster.kairos("volume", "forget", "db", "--yes")
    await asyncio.sleep(30)
    assert not list(other.machine.path("/var/lib/kairos/volumes/holder/records").rglob("*.json"))
    cluster.file_on(master).write_text("third")
    await cluster.kairos("volume", "restore", "db", "--from", "/run/export", "--replace-existing", "--yes")
    assert cluster.file_on(master).read_text() == "second"


@pytest.mark.simulation
def test_a_volume_returns_after_a_dead_disk_and_can_be_moved_exported_and_forgotten():
    run(lose_a_disk)


async def get_an_operator_key(lab):
    cluster = await Cluster.form(lab, 2)
    owner = cluster.nodes[1]
    await cluster.kairos("volume", "backup", "db")
    await cluster.kairos("volume", "disable")
    await asyncio.sleep(10)
    assert (await cluster.volume())["problem"]["code"] == "volume-backups-off"

    await cluster.add_operator_key()
    before = await cluster.volume()
    assert before["problem"]["code"] == "volume-backups-off"
    cluster.file_on(owner).write_text("second")
    await cluster.kairos("volume", "restore", "db", "--replace-existing", "--yes")
    assert cluster.file_on(owner).read_text() == "first"

    await cluster.kairos("volume", "enable", "--yes")
    await asyncio.sleep(FIRST_BACKUP)
    after = await cluster.volume()
    assert after["problem"] is None
    assert after["backup"]["id"] != before["backup"]["id"]

    seed = "from kairos_app.api.client import ApiClient; print(ApiClient().get('backup-key')['seed'])"
    token_key = Identity(bytes.fromhex((await owner.machine.run("python", "-c", seed)).stdout))
    key = orders.key((await owner.status())["network_id"], "enable")
    await owner.machine.run("kairos", "ledger", "set", "values", key, json.dumps(sign_value(token_key, key, False)))
    await asyncio.sleep(30)
    assert (await cluster.volume())["problem"] is None, "the token gives no more orders"


@pytest.mark.simulation
def test_a_later_operator_key_keeps_the_backups_and_the_choice_to_turn_them_off():
    run(get_an_operator_key)


async def restore_the_cluster_after_a_move(lab):
    cluster = await Cluster.form(lab, 3)
    master, target, _ = cluster.nodes
    await cluster.kairos("backup", "create")
    before = json.loads(await cluster.kairos("backup", "list", "--json"))
    await cluster.kairos("volume", "move", "db", target.name, "--yes")
    await asyncio.sleep(60)
    newest, *earlier = json.loads(await cluster.kairos("backup", "list", "--json"))
    assert len(earlier) == len(before)

    key = orders.key((await master.status())["network_id"], "restore", "default/db")
    await cluster.kairos("ledger", "delete", "values", key)  # so only the backup knows of the move
    await cluster.kairos("restore", newest["id"], "--yes")
    await cluster.wait_until_ready()
    assert (await cluster.volume())["node"] == target.name


@pytest.mark.simulation
def test_a_restore_of_the_cluster_right_after_a_move_keeps_the_volume_on_its_new_node():
    run(restore_the_cluster_after_a_move)


async def get_a_second_machine(lab):
    cluster = await Cluster.form(lab, 1)
    await asyncio.sleep(FIRST_BACKUP)
    status = await cluster.kairos("status")
    assert "Backup copies: none; the backups are only on the master's own disk" in status
    assert "Volume copies: none of default/db" in status

    await (await cluster.add("node-2", volumes={"restic": RESTIC})).start()
    await cluster.wait_until_ready()
    await asyncio.sleep(4000)
    assert "copies" not in await cluster.kairos("status")


@pytest.mark.simulation
def test_the_status_says_when_the_backups_are_only_on_their_own_disk():
    run(get_a_second_machine)


async def lose_the_only_machine(lab, is_in_the_file):
    cluster = await Cluster.form(lab, 1, **({"offsite": {"destination": "/var/lib/nas"}} if is_in_the_file else {}))
    [lost] = cluster.nodes
    lost.machine.path("/var/lib/nas").mkdir()
    if not is_in_the_file:
        await cluster.kairos("backup", "mirror", "/var/lib/nas", "--volumes", "--yes", "--config", CONFIG)
    await asyncio.sleep(2 * FIRST_BACKUP)
    assert "copies" not in await cluster.kairos("status")
    shutil.copytree(lost.machine.path("/var/lib/nas"), cluster.laptop.machine.path("/run/nas"))
    await lost.machine.power_off()
    await cluster.laptop.stop()
    await cluster.start_bridge()
    assert "default/db" in await cluster.kairos("backup", "list", "/run/nas")

    cluster.nodes.clear()
    new = await cluster.add("new", volumes={"restic": RESTIC})
    await new.start()
    await cluster.wait_until_ready()
    await cluster.kairos("restore", "/run/nas", "--yes")
    assert cluster.file_on(new).read_text() == "first"


@pytest.mark.simulation
@pytest.mark.parametrize("is_in_the_file", [True, False])
def test_a_new_machine_with_the_same_token_gets_the_volume_from_the_outside_copy(is_in_the_file):
    run(lose_the_only_machine, is_in_the_file)


def test_an_order_counts_only_with_the_signature_of_the_token_and_under_its_own_key():
    value = sign_value(identity(1), "volumes/forget/a", 1.5)
    values = {"a": value, "b": value}
    assert verified(identity(1).peer_id, "volumes/forget/", values) == {"a": 1.5}
    assert verified(identity(2).peer_id, "volumes/forget/", values) == {}


@pytest.mark.parametrize(
    "value", [1.5, None, [], {"text": "1"}, {"text": "1", "signature": "x"}, {"text": "\ud800", "signature": "00"}]
)
def test_another_value_under_the_key_of_an_order_is_ignored(value):
    assert verified(identity(1).peer_id, "volumes/", {"enable": value}) == {}
